package drbd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/pgproxy/pgproxy/internal/notify"
)

// Socket is where the Service of a host listens.
const Socket = "/run/pgproxy-disk.sock"

const (
	inspectTimeout = 5 * time.Second
	// stepTimeout is long: `drbdadm primary` waits for a host that has just died, and tries four times.
	stepTimeout = time.Minute
	// fenceTimeout is for a question that this process answers from memory.
	fenceTimeout = 2 * time.Second
	// awaitTimeout ends the wait of a client that may have gone.
	awaitTimeout = time.Minute
)

// Limits on the clients of the socket. A Keeper has a few requests open, each of less than 100 bytes.
const (
	maxRequest        = 4 << 10 // bytes
	maxClients        = 64      // further ones are refused
	requestsPerSecond = 200     // further ones wait in the kernel's backlog
)

// request is one line that a client sends, and answer the line that it gets.
type request struct {
	Look   bool   `json:"look,omitempty"`
	Action Action `json:"action,omitempty"`
	// Alone: a majority has recorded that the other disk gets nothing. With Promote only.
	Alone bool `json:"alone,omitempty"`
	// Fence is the resource about whose other host DRBD's handler asks.
	Fence string `json:"fence,omitempty"`
	// Unfence is the resource whose disks are both up to date again, as DRBD's handler reports.
	Unfence string `json:"unfence,omitempty"`
	Await   bool   `json:"await,omitempty"` // the answer comes at the next Unfence
	// Shutdown asks whether the host is shutting down.
	Shutdown bool `json:"shutdown,omitempty"`
}

type response struct {
	Look  *Look  `json:"look,omitempty"`
	Alone bool   `json:"alone,omitempty"` // of Fence: this host may go on without the other one
	Error string `json:"error,omitempty"`
	Later bool   `json:"later,omitempty"` // the step was refused by the state of the hosts, which may change

	Shutdown bool `json:"shutdown,omitempty"` // of Shutdown: the host is shutting down
}

// Service carries out steps for the pgproxy of this host. It runs as root, and does nothing by itself.
type Service struct {
	device *Device
	cfg    Config
	log    *slog.Logger

	unfenced notify.Notifier
	settings settingsWatch

	mu struct {
		sync.Mutex
		running map[Action]time.Time // steps that have not ended, and since when
		alone   bool                 // a Promote without the other disk is one of them
	}
}

// NewService returns a service for one disk.
func NewService(cfg Config, run Run, log *slog.Logger) *Service {
	s := &Service{device: NewDevice(cfg, run), cfg: cfg, log: log}
	s.mu.running = make(map[Action]time.Time)
	return s
}

// Run answers the clients of a listener until ctx ends. Who may connect is for the mode of its socket to say.
func (s *Service) Run(ctx context.Context, in net.Listener) error {
	defer context.AfterFunc(ctx, func() { in.Close() })()
	var clients sync.WaitGroup
	defer clients.Wait()
	slots := make(chan struct{}, maxClients)
	pace := rate.NewLimiter(requestsPerSecond, requestsPerSecond)
	for {
		_ = pace.Wait(ctx) // it fails only when ctx ends
		conn, err := in.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		select {
		case slots <- struct{}{}:
		default:
			_ = json.NewEncoder(conn).Encode(response{Error: fmt.Sprintf("pgproxy disk has %d requests open already", maxClients), Later: true})
			conn.Close()
			continue
		}
		clients.Go(func() {
			defer func() { <-slots }()
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			s.serve(ctx, conn)
		})
	}
}

func (s *Service) serve(ctx context.Context, conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(fenceTimeout))
	var q request
	a := response{}
	limited := &io.LimitedReader{R: conn, N: maxRequest}
	switch err := json.NewDecoder(limited).Decode(&q); {
	case err == nil:
		a = s.handle(ctx, q)
	case limited.N == 0:
		a.Error = fmt.Sprintf("read request: longer than %d bytes", maxRequest)
	default:
		a.Error = fmt.Sprintf("read request: %v", err)
	}
	_ = json.NewEncoder(conn).Encode(a) // a client that has gone asks again
}

func (s *Service) handle(ctx context.Context, q request) (a response) {
	var err error
	switch {
	case q.Fence != "":
		a.Alone = s.MayGoAlone(q.Fence)
		s.log.Info("DRBD asks whether this host may go on without the other", "resource", q.Fence, "may", a.Alone)
	case q.Unfence == s.cfg.Resource:
		s.log.Info("DRBD reports that both disks are up to date", "resource", q.Unfence)
		s.unfenced.Notify()
	case q.Unfence != "":
		err = fmt.Errorf("pgproxy keeps the resource %s, not %s", s.cfg.Resource, q.Unfence)
	case q.Await:
		select {
		case <-s.unfenced.Next():
		case <-time.After(awaitTimeout):
		case <-ctx.Done():
		}
	case q.Look:
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		var l Look
		if l, err = s.Look(ctx); err == nil {
			a.Look = &l
		}
	case q.Shutdown:
		a.Shutdown = s.shuttingDown(ctx)
	default:
		err = s.Do(ctx, q.Action, q.Alone)
	}
	if err != nil {
		a.Error, a.Later = err.Error(), exitedWith(err, codeRefused)
	}
	return a
}

// Look returns the state of the disk, and checks the settings that DRBD runs with.
func (s *Service) Look(ctx context.Context) (Look, error) {
	l, err := s.device.Look(ctx)
	if err == nil && l.Configured {
		l.Unsafe, l.Unchecked = s.settings.check(ctx, s.device, l.isV9)
	}
	return l, err
}

// shuttingDown reports whether systemd is shutting the host down. It returns false on a host without systemd. The question is the
// Service's because other users than root reach systemd only through D-Bus, which may have stopped already.
func (s *Service) shuttingDown(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	state, _ := s.device.run(ctx, "systemctl", "is-system-running") // every state but "running" is an error
	return slices.Contains(strings.Split(state, "\n"), "stopping")
}

// Do carries out a step, unless the same one has not ended yet: that may be for as long as the disk is frozen, and the way
// out of that is another step.
func (s *Service) Do(ctx context.Context, action Action, alone bool) error {
	s.mu.Lock()
	if since, busy := s.mu.running[action]; busy {
		s.mu.Unlock()
		return fmt.Errorf("%s is under way since %v", action, time.Since(since).Round(time.Second))
	}
	s.mu.running[action] = time.Now()
	if action == Promote {
		s.mu.alone = alone
	}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.running, action)
		if action == Promote {
			s.mu.alone = false
		}
	}()
	ctx, cancel := context.WithTimeoutCause(ctx, stepTimeout, errors.New("no end after a minute"))
	defer cancel()
	began := time.Now()
	err := s.device.Do(ctx, action)
	s.log.Info("step", "action", action, "alone", alone, "took", time.Since(began).Round(time.Millisecond), "err", err)
	return err
}

// MayGoAlone answers DRBD's handler. It is called for a secondary that is to become primary without the other host, and for a primary
// that has lost it. Only the first gets a yes, and only while the order for it is carried out. The other one stays frozen
// until a Resume: so the handler never has to wait for the leader, and DRBD, which asks once, is not left without an answer.
func (s *Service) MayGoAlone(resource string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return resource == s.cfg.Resource && s.mu.alone
}
