package main

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"text/template"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// The name of a system is the name of its program, with a suffix for a variant.
const (
	direct       = "direct"
	pgbouncer    = "pgbouncer"
	pgbouncerS   = "pgbouncer-session"
	pgpool       = "pgpool"
	odyssey      = "odyssey"
	haproxy      = "haproxy"
	pgproxy      = "pgproxy"
	defaultOne   = "pgproxy-one"
	defaultThree = "pgproxy-three"
	userThree    = "pgproxy-three-user"
	offThree     = "pgproxy-three-off"
	pgproxyS     = "pgproxy-session"
	pgproxyP     = "pgproxy-primary"
	pgproxy1     = "pgproxy-1loop"
	pgproxyE     = "pgproxy-epoll"
	preparing    = "pgproxy-prepare"
	untilWrite   = "pgproxy-until-write"
	frameworks   = "pgproxy-frameworks"
	equalPools   = "pgproxy-equal"
	oneStandby   = "pgproxy-standby"
	threeServers = "pgproxy-balanced"
)

// otherSuffix ends the name of a system that has the configuration of the one without the suffix, but runs the build of
// the flag -other.
const otherSuffix = "-other"

// commands maps each program to the command that runs it in the foreground, from the system's directory.
var commands = map[string]string{
	pgbouncer: "pgbouncer pgbouncer.ini",
	pgpool:    "pgpool -n -f pgpool.conf -a hba -F /dev/null",
	odyssey:   "odyssey odyssey.conf",
	haproxy:   "haproxy -db -f haproxy.cfg",
	pgproxy:   "./pgproxy run -c pgproxy.yaml",
}

// A system is a proxy under test, or a direct connection to the primary. The configuration templates use its
// exported fields.
type system struct {
	name    string
	Mode    string // pool mode: "transaction", "session", or empty if not applicable
	Size    int    // pool size per server
	Balance string // pgproxy's balance.mode; empty means the default
	Loops   int    // pgproxy's listen.loops, or the number of Odyssey's worker threads
	Driver  string // pgproxy's listen.driver; empty means the default
	Clients int    // maximum number of clients

	Defaults    bool   // true if pgproxy keeps its defaults instead of Size, Loops and Clients
	Consistency string // pgproxy's balance.consistency; empty means the default

	Prepare    bool // true if pool.prepare applies to all clients
	Constants  bool // true if it also applies to simple queries
	UntilWrite bool // true for balance.transactions: until_write
	OneStandby bool // true if only the first standby has a weight

	oneServer bool // true if the system knows only the primary
	counted   bool // true if the proxy runs under cachegrind
	cpus      int  // pgproxy's GOMAXPROCS; 0 means the default
	TLS       encryption

	// The remaining fields are set when the system starts.
	Dir      string // directory with the system's files; empty if it is not running
	Port     int    // listening port on 127.0.0.1
	Servers  []*pgtest.Server
	Verifier string    // SCRAM verifier of the application role
	cmd      *exec.Cmd // proxy process; nil for the direct connection
	warm     bool      // true once pgbench has run through the system
}

// systems returns all systems in the order of the tables. size is the pool size in transaction mode.
func systems(size, clients, loops int) []*system {
	all := []*system{
		{name: direct},
		{name: pgbouncer, Mode: "transaction", Size: size},
		{name: pgbouncerS, Mode: "session", Size: clients},
		{name: pgpool},
		{name: odyssey, Mode: "transaction", Size: size},
		{name: haproxy},
		{name: defaultOne, Mode: "session", Defaults: true, oneServer: true},
		{name: defaultThree, Mode: "session", Defaults: true},
		{name: userThree, Mode: "session", Defaults: true, Balance: "statement", Consistency: "user"},
		{name: offThree, Mode: "session", Defaults: true, Balance: "off"},
		{name: pgproxy, Mode: "transaction", Size: size, Balance: "statement"},
		{name: pgproxyS, Mode: "session", Size: 50, Balance: "statement"},
		{name: pgproxyP, Mode: "transaction", Size: size, Balance: "off"}, // primary only, like PgBouncer
		{name: preparing, Mode: "transaction", Size: size, Balance: "off", Prepare: true},
		{name: untilWrite, Mode: "transaction", Size: size, Balance: "statement", UntilWrite: true, Consistency: "user"}, // a series would leave the standbys
		{name: frameworks, Mode: "transaction", Size: size, Balance: "off", Prepare: true, Constants: true, UntilWrite: true},
		{name: oneStandby, Mode: "transaction", Size: size, Balance: "statement", Prepare: true, UntilWrite: true, OneStandby: true},
		{name: threeServers, Mode: "transaction", Size: size, Balance: "statement", Prepare: true, UntilWrite: true},
		// The three pools together have as many connections as PgBouncer's one, rounded up.
		{name: equalPools, Mode: "transaction", Size: (size + 2) / 3, Balance: "statement"},
		{name: pgproxy1, Mode: "transaction", Size: size, Balance: "statement", Loops: 1},
		{name: pgproxyE, Mode: "transaction", Size: size, Balance: "statement", Driver: "epoll"},
	}
	var withOthers []*system
	for _, s := range all {
		s.Clients, s.Loops = clients, cmp.Or(s.Loops, loops)
		withOthers = append(withOthers, s)
		if s.program() == pgproxy {
			other := *s
			other.name += otherSuffix
			withOthers = append(withOthers, &other)
		}
	}
	return withOthers
}

// forCrowds puts the systems that keep pgproxy's defaults into transaction mode, because the servers cannot have a
// connection for each client of a crowd.
func forCrowds(all []*system) []*system {
	for _, s := range all {
		if s.Defaults {
			s.Mode = "transaction"
		}
	}
	return all
}

func systemNames() (names []string) {
	for _, s := range systems(0, 0, 0) {
		names = append(names, s.name)
	}
	return names
}

func (s *system) program() string {
	program, _, _ := strings.Cut(s.name, "-")
	return program
}

// dsn returns a connection string for the application role, without TLS. params can override any part of it.
func (s *system) dsn(params string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable %s",
		s.Port, pgtest.AppDatabase, pgtest.AppUser, pgtest.Password(pgtest.AppUser), params)
}

//go:embed files
var files embed.FS

var (
	functions = template.FuncMap{"password": pgtest.Password}
	templates = template.Must(template.New("").Funcs(functions).ParseFS(files, "files/*"))
)

// prepare is a shell script that copies the binary $2 into the directory $1, and makes the servers' user the owner
// of the directory.
const prepare = `set -e
cp "$2" "$1/pgproxy"
cd "$1"
chown -R --reference=../h1/data .`

// configure creates the directory of s. Every system gets the same set of files.
func (b *testbed) configure(ctx context.Context, s *system) error {
	// An earlier case may have left a data directory.
	if err := errors.Join(os.RemoveAll(s.Dir), os.MkdirAll(s.Dir, 0o700)); err != nil {
		return err
	}
	for _, file := range templates.Templates() {
		var content bytes.Buffer
		if err := file.Execute(&content, s); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(s.Dir, file.Name()), content.Bytes(), 0o600); err != nil {
			return err
		}
	}
	if err := s.TLS.createCertificate(ctx, s.Dir); err != nil {
		return err
	}
	program := b.pgproxy
	if strings.HasSuffix(s.name, otherSuffix) {
		program = b.other
	}
	out, err := exec.CommandContext(ctx, "sh", "-c", prepare, "sh", s.Dir, program).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// start starts a system and waits until it can run a query.
func (b *testbed) start(ctx context.Context, s *system) error {
	s.Dir, s.Servers, s.Verifier = filepath.Join(b.Dir(), s.name), b.Servers, b.verifier
	if s.oneServer {
		s.Servers = s.Servers[:1]
	}
	if s.name == direct {
		s.Port = b.Primary().Port
		return b.configure(ctx, s)
	}
	port, err := pgtest.ReservePort()
	if err != nil {
		return err
	}
	defer port.Release() // By then the proxy is listening on the port.
	s.Port = port.Number
	if err := b.configure(ctx, s); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(s.Dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	command := strings.Fields(commands[s.program()])
	if s.counted {
		command = append(strings.Fields(cachegrind), command...)
	}
	cmd := exec.Command(command[0], command[1:]...)
	// Run the proxy in its own session, like a service. Linux divides CPU time among sessions (see "The
	// autogroup feature" in sched(7)), and the clients are in another session. This also keeps Ctrl-C from
	// reaching the proxy.
	cmd.SysProcAttr = b.Primary().Command(ctx, "postgres").SysProcAttr
	cmd.SysProcAttr.Setsid, cmd.SysProcAttr.Pdeathsig = true, syscall.SIGKILL
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.Dir, log, log
	if s.cpus > 0 {
		cmd.Env = append(cmd.Environ(), fmt.Sprint("GOMAXPROCS=", s.cpus))
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.cmd = cmd
	return s.awaitReady(ctx)
}

// awaitReady repeats a query until it succeeds, for at most 30 seconds.
func (s *system) awaitReady(ctx context.Context) error {
	return await.Poll(ctx, "a query succeeds", func(ctx context.Context) error {
		conn, err := pgconn.Connect(ctx, s.dsn(""))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.Exec(ctx, "SELECT count(*) FROM pgbench_branches").Close()
	}, await.Limit(30*time.Second))
}

// logTail returns the end of the proxy's log.
func (s *system) logTail() []byte {
	tail, _ := os.ReadFile(filepath.Join(s.Dir, "log")) // The direct connection has no log file.
	return bytes.TrimSpace(tail[max(0, len(tail)-2000):])
}

// stop kills the system. It has no state that needs a clean shutdown.
func (s *system) stop() {
	if s.cmd != nil {
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL) // The proxy may have died already.
		_ = s.cmd.Wait()                                      // The process was killed, so Wait returns an error.
	}
	s.cmd, s.Dir, s.warm = nil, "", false
}
