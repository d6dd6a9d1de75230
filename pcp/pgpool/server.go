package pgpool

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/pcp"
)

// These constants limit the resources that a client can use.
const (
	maxConnections = 64              // unauthenticated connections
	maxOperators   = 256             // authenticated connections
	loginTimeout   = 5 * time.Second // time allowed for the login
	idleTimeout    = 2 * time.Minute // time allowed between two requests
	writeTimeout   = 10 * time.Second
)

// reopenDelay is the delay between attempts to open the listener. pgproxy keeps running without it.
const reopenDelay = 5 * time.Second

// Deps connects the server to the rest of the member.
type Deps struct {
	Member string // name of this member
	Port   string // TCP port for PostgreSQL clients; empty if there is none
	// Operator returns a client of this member's operator API that acts under the given name.
	Operator func(name string) *pcp.Client
	Logger   *slog.Logger
	// Refused is called for each failed password check. It may be nil.
	Refused func()
}

// Server serves pgpool-II's pcp_* tools.
type Server struct {
	cfg     pcp.PgpoolConfig
	deps    Deps
	log     *slog.Logger
	refused logthrottle.Throttle
	guesses halfopen.Guesses
}

// New returns a server. It does not open the listener.
func New(cfg pcp.PgpoolConfig, deps Deps) *Server {
	return &Server{cfg: cfg, deps: deps, log: deps.Logger.With("part", "pgpool")}
}

// Run serves clients until ctx is canceled.
func (s *Server) Run(ctx context.Context) error {
	last := ""
	for {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", strings.Replace(s.cfg.Listen, "*:", ":", 1))
		if err == nil {
			last = ""
			s.log.Info("listening for pgpool-II's pcp_* tools", "address", l.Addr().String())
			err = s.serve(ctx, l)
		}
		if ctx.Err() != nil {
			return nil
		}
		if err.Error() != last {
			last = err.Error()
			s.log.Error("listener for pgpool-II's pcp_* tools failed, retrying", "error", err)
		}
		sleep.For(ctx, reopenDelay)
	}
}

// serve accepts connections until l fails or ctx is canceled, and then closes l.
func (s *Server) serve(ctx context.Context, l net.Listener) error {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	l = halfopen.Listen(l, halfopen.Limits{Max: maxConnections, Timeout: loginTimeout, MaxAdmitted: maxOperators})
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	defer l.Close()
	for {
		conn, err := l.Accept()
		if err != nil {
			return fmt.Errorf("accept connection: %w", err)
		}
		connections.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			s.serveConn(ctx, conn.(*halfopen.Conn))
		})
	}
}

// serveConn authenticates a client and handles its requests until it disconnects.
func (s *Server) serveConn(ctx context.Context, conn *halfopen.Conn) {
	name, err := s.login(ctx, conn)
	if err != nil {
		if !errors.Is(err, io.EOF) && s.refused.Count("") > 0 {
			s.log.Warn("operator connection rejected", "peer", conn.RemoteAddr().String(), "error", err)
		}
		_ = write(conn, pcp.PgpoolError("FATAL", err.Error())) // the client may already have disconnected
		return
	}
	o := operator{Deps: s.deps, client: s.deps.Operator(name), version: s.cfg.Version}
	for {
		_ = conn.SetReadDeadline(time.Now().Add(idleTimeout))
		kind, payload, err := readMessage(conn)
		if err != nil || kind == 'X' {
			return
		}
		answer, err := o.handle(ctx, kind, payload)
		if err != nil {
			answer = pcp.PgpoolError("ERROR", err.Error())
		}
		if write(conn, answer) != nil {
			return
		}
	}
}

// login authenticates the client and returns its user name.
func (s *Server) login(ctx context.Context, conn *halfopen.Conn) (name string, err error) {
	salt := make([]byte, 4)
	_, _ = rand.Read(salt) // crypto/rand.Read never returns an error
	if _, err := expect(conn, 'M'); err != nil {
		return "", err
	}
	if _, err := conn.Write(rawMessage('m', string(salt))); err != nil {
		return "", err
	}
	proof, err := expect(conn, 'R')
	if err != nil {
		return "", err
	}
	fields := strings.Split(proof, "\x00")
	var unreadable error
	right, err := s.guesses.Try(ctx, halfopen.AddrOf(conn.RemoteAddr()), func() bool {
		var users Users
		users, unreadable = ReadUsers(s.cfg.UsersFile)
		return len(fields) == 3 && users.verify(fields[0], string(salt), fields[1])
	})
	if unreadable != nil {
		s.log.Error("cannot read pcp.pgpool.users_file, so all logins of the pcp_* tools fail", "error", unreadable)
		return "", errors.New("cannot read pcp.pgpool.users_file; see the pgproxy log")
	}
	if !right {
		if s.deps.Refused != nil {
			s.deps.Refused()
		}
		return "", cmp.Or(err, errors.New("wrong user name or password"))
	}
	if !conn.TryAdmit() {
		return "", errors.New("too many operator connections are open already: close some, or try again later")
	}
	_, err = conn.Write(message('r', "AuthenticationOK"))
	return fields[0], err
}

// expect reads one message and returns an error if its type is not want.
func expect(r io.Reader, want byte) (payload string, err error) {
	kind, payload, err := readMessage(r)
	if err == nil && kind != want {
		return "", fmt.Errorf("unexpected message of type %q before the login", kind)
	}
	return payload, err
}

func write(conn net.Conn, answer []byte) error {
	_ = conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := conn.Write(answer)
	return err
}
