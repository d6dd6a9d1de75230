package main

import (
	"bytes"
	"context"
	"embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"text/template"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// Names of the systems: the program, and what is special.
const (
	direct     = "direct"
	pgbouncer  = "pgbouncer"
	pgbouncerS = "pgbouncer-session"
	pgpool     = "pgpool"
	haproxy    = "haproxy"
	pgproxy    = "pgproxy"
	pgproxyS   = "pgproxy-session"
	pgproxyP   = "pgproxy-primary"
	pgproxy1   = "pgproxy-1loop" // for a target only
	pgproxyE   = "pgproxy-epoll"
	other      = "pgproxy-other"
)

// commands start a program in the foreground, in the directory with its files.
var commands = map[string]string{
	pgbouncer: "pgbouncer -q pgbouncer.ini",
	pgpool:    "pgpool -n -f pgpool.conf -a hba -F /dev/null",
	haproxy:   "haproxy -db -f haproxy.cfg",
	pgproxy:   "./pgproxy run -c pgproxy.yaml",
}

// system is a proxy, or the primary itself. The files are made from what is exported.
type system struct {
	name    string
	Mode    string // of the pool: transaction or session; empty: there is none
	Size    int    // of the pool, for each server
	Balance string // balance.mode
	Loops   int    // event loops; 0: as delivered
	Driver  string // listen.driver; empty: as delivered
	Clients int    // at most

	// From its start on:
	Dir      string // with its files; empty: it does not run
	Port     int    // on 127.0.0.1
	Servers  []*pgtest.Server
	Verifier string    // of the ordinary role's password
	cmd      *exec.Cmd // nil: the primary itself
}

// systems are all in the order of the tables. size is that of the pools that clients share.
func systems(size, clients int) []*system {
	all := []*system{
		{name: direct},
		{name: pgbouncer, Mode: "transaction", Size: size},
		{name: pgbouncerS, Mode: "session", Size: clients},
		{name: pgpool},
		{name: haproxy},
		{name: pgproxy, Mode: "transaction", Size: size, Balance: "statement"},
		{name: pgproxyS, Mode: "session", Size: 50, Balance: "statement"},
		{name: pgproxyP, Mode: "transaction", Size: size, Balance: "off"}, // all goes to the primary, as with PgBouncer
		{name: pgproxy1, Mode: "transaction", Size: size, Balance: "statement", Loops: 1},
		{name: pgproxyE, Mode: "transaction", Size: size, Balance: "statement", Driver: "epoll"},
		{name: other, Mode: "transaction", Size: size, Balance: "statement"},
	}
	for _, s := range all {
		s.Clients = clients
	}
	return all
}

func systemNames() (names []string) {
	for _, s := range systems(0, 0) {
		names = append(names, s.name)
	}
	return names
}

func (s *system) program() string {
	program, _, _ := strings.Cut(s.name, "-")
	return program
}

// dsn is how the ordinary role connects, without TLS. Further parameters override that.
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

// prepare completes the directory $1 by the program $2 and a certificate, and gives all to the servers' user.
const prepare = `set -e
cp "$2" "$1/pgproxy"
cd "$1"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=h -keyout server.key -out server.crt
chown -R --reference=../h1/data .`

// configure makes the system's directory. That has the same files for all.
func (b *testbed) configure(ctx context.Context, s *system) error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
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
	program := b.pgproxy
	if s.name == other {
		program = b.other
	}
	out, err := exec.CommandContext(ctx, "sh", "-c", prepare, "sh", s.Dir, program).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// start starts a system and waits until it answers a query.
func (b *testbed) start(ctx context.Context, s *system) error {
	s.Dir, s.Servers, s.Verifier = filepath.Join(b.Dir(), s.name), b.Servers, b.verifier
	if s.name == direct {
		s.Port = b.Primary().Port
		return b.configure(ctx, s)
	}
	port, err := pgtest.ReservePort()
	if err != nil {
		return err
	}
	defer port.Release() // it is taken then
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
	cmd := exec.Command(command[0], command[1:]...)
	// The leader of a session, as a service is: Linux shares the processors out among sessions (sched(7), "The
	// autogroup feature"), and the clients have one, too. A Ctrl-C reaches only us.
	cmd.SysProcAttr = b.Primary().Command(ctx, "postgres").SysProcAttr
	cmd.SysProcAttr.Setsid = true
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.Dir, log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	s.cmd = cmd
	return s.awaitReady(ctx)
}

// awaitReady repeats a query until it is answered.
func (s *system) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		conn, err := pgconn.Connect(ctx, s.dsn(""))
		if err == nil {
			err = conn.Exec(ctx, "SELECT count(*) FROM pgbench_branches").Close()
			conn.Close(ctx)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// logTail is the end of what a proxy has written.
func (s *system) logTail() []byte {
	tail, _ := os.ReadFile(filepath.Join(s.Dir, "log")) // the primary itself has none here
	return bytes.TrimSpace(tail[max(0, len(tail)-2000):])
}

// pause stops a pgproxy until resume. Six of them look at 18 servers a second, which would be a good part of what the
// machine does; other systems have hardly anything to do without clients.
func (s *system) pause() {
	if s.program() == pgproxy {
		s.signal(syscall.SIGSTOP)
	}
}

func (s *system) resume(ctx context.Context) error {
	if s.program() != pgproxy {
		return nil
	}
	s.signal(syscall.SIGCONT)
	err := s.awaitReady(ctx)
	time.Sleep(time.Second) // for all that had to wait for it
	return err
}

// stop ends the system at once: nothing of it is kept.
func (s *system) stop() {
	if s.cmd != nil {
		s.signal(syscall.SIGKILL)
		_ = s.cmd.Wait() // how it ended is in its log
	}
	s.cmd, s.Dir = nil, ""
}

// signal reaches all processes of a proxy. That they have ended is seen later.
func (s *system) signal(sig syscall.Signal) { _ = syscall.Kill(-s.cmd.Process.Pid, sig) }
