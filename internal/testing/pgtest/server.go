package pgtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// StopMode is a PostgreSQL shutdown mode (PostgreSQL manual, "Shutting Down the Server").
type StopMode uint8

// The shutdown modes.
const (
	StopUnknown   StopMode = iota
	StopFast               // SIGINT: terminate the sessions and write a checkpoint
	StopImmediate          // SIGQUIT: exit without a checkpoint, so the next start runs recovery
)

// startTimeout is the timeout for a server to start or stop. Recovery of a small cluster normally takes a
// second, but can take a minute on a loaded machine.
const startTimeout = 2 * time.Minute

// settings contains the postgresql.conf settings of every server. Options.Settings overrides them.
var settings = map[string]string{
	"max_connections":                 "100",
	"max_prepared_transactions":       "10",
	"shared_buffers":                  "32MB",
	"max_wal_senders":                 "20",
	"max_replication_slots":           "20",
	"max_logical_replication_workers": "0", // saves the launcher process; there are no subscriptions
	"wal_level":                       "replica",
	"wal_log_hints":                   "on",
	"hot_standby":                     "on",
	"fsync":                           "off",
	"dynamic_shared_memory_type":      "mmap", // segments of a killed server are deleted with its directory
	"autovacuum":                      "on",
	"jit":                             "off", // JIT would spend 0.3 s compiling the tests' endless queries
	"password_encryption":             "scram-sha-256",
	"timezone":                        "UTC",
	"log_timezone":                    "UTC",
	"lc_messages":                     "C",
	"log_line_prefix":                 "%m [%p] %q%u@%d ",
	"log_min_messages":                "warning",
	"wal_receiver_status_interval":    "1s",
	"wal_retrieve_retry_interval":     "100ms",
}

// defaultHBA trusts the superuser on the Unix socket, and requires SCRAM for all other logins.
const defaultHBA = `local all         postgres trust
local replication postgres trust
local all         all      scram-sha-256
local replication all      scram-sha-256
host  all         all      127.0.0.1/32 scram-sha-256
host  replication all      127.0.0.1/32 scram-sha-256
`

// Options describes the servers to create. The zero value gives fast test servers without fsync, which lose
// data if the machine crashes but not if they are killed.
type Options struct {
	Standbys   int                // number of streaming standbys
	Settings   map[string]string  // postgresql.conf settings that override the defaults; values are unquoted
	HBA        string             // content of pg_hba.conf; if empty, defaultHBA is used
	Fresh      bool               // runs initdb, so that the cluster has its own system identifier
	InitdbArgs []string           // additional initdb arguments; each distinct list has its own template
	Durable    bool               // turns fsync on
	Binaries   *pgserver.Binaries // installation to use; if nil, pgserver.FindBinaries chooses
}

// Server is a PostgreSQL server, which may be running or stopped. Its methods are not safe for concurrent
// use, except those that only read its fields.
type Server struct {
	Name      string // h1, h2, ...; also its application_name as a standby
	Port      int    // TCP port on 127.0.0.1; also part of the Unix socket's name
	SocketDir string
	DataDir   string
	LogFile   string

	bin  pgserver.Binaries
	port *Port
	proc *process // nil before the first start and after a stop
}

// process is a running postmaster.
type process struct {
	pid    int
	ended  chan struct{} // closed after err is set
	err    error
	paused []int // processes that Pause has stopped
}

// newServer creates a server's directories in runDir/name, but does not start it. If primary is not nil, it
// must be stopped, and its data directory is copied.
func newServer(ctx context.Context, bin pgserver.Binaries, runDir, name string, primary *Server, o Options) (_ *Server, err error) {
	dir := filepath.Join(runDir, name)
	s := &Server{
		Name:      name,
		SocketDir: dir,
		DataDir:   filepath.Join(dir, "data"),
		LogFile:   filepath.Join(dir, "log"),
		bin:       bin,
	}
	if err := bin.Mkdir(dir); err != nil {
		return nil, err
	}
	// Let other users reach the socket. The data directory has its own restrictive mode.
	if err := os.Chmod(dir, 0o711); err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	if s.port, err = ReservePort(); err != nil {
		return nil, err
	}
	s.Port = s.port.Number
	if n := len(s.socket()); n > 107 {
		s.port.Release()
		return nil, fmt.Errorf("make server: the path of its socket has %d bytes, more than 107: %s (set TMPDIR to a shorter path)", n, s.socket())
	}
	if err := s.createFiles(ctx, primary, o); err != nil {
		s.port.Release()
		return nil, err
	}
	return s, nil
}

// createFiles creates the data directory and the configuration files.
func (s *Server) createFiles(ctx context.Context, primary *Server, o Options) error {
	var err error
	if primary == nil {
		err = s.bin.MakeData(ctx, s.DataDir, o.Fresh, o.InitdbArgs...)
	} else {
		err = pgserver.CopyData(ctx, primary.DataDir, s.DataDir)
	}
	if err != nil {
		return err
	}
	hba := o.HBA
	if hba == "" {
		hba = defaultHBA
	}
	if err := s.bin.WriteFile(filepath.Join(s.DataDir, "pg_hba.conf"), hba); err != nil {
		return err
	}
	return s.bin.WriteFile(filepath.Join(s.DataDir, "postgresql.conf"), s.conf(o))
}

// conf returns the content of postgresql.conf.
func (s *Server) conf(o Options) string {
	all := maps.Clone(settings)
	if o.Durable {
		all["fsync"] = "on"
	}
	maps.Copy(all, o.Settings)
	maps.Copy(all, map[string]string{
		"listen_addresses":        "127.0.0.1",
		"port":                    strconv.Itoa(s.Port),
		"unix_socket_directories": s.SocketDir,
	})
	return pgserver.Conf(all)
}

func (s *Server) socket() string {
	return filepath.Join(s.SocketDir, ".s.PGSQL."+strconv.Itoa(s.Port))
}

// Address returns the server's TCP address as host:port.
func (s *Server) Address() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(s.Port)) }

// Running reports whether the postmaster is alive, even if it is paused.
func (s *Server) Running() bool {
	if s.proc == nil {
		return false
	}
	select {
	case <-s.proc.ended:
		return false
	default:
		return true
	}
}

// Start starts the server and waits until it accepts connections.
func (s *Server) Start(ctx context.Context) error {
	if s.Running() {
		return fmt.Errorf("start server %s: it is running", s.Name)
	}
	if err := s.launch(); err != nil {
		return fmt.Errorf("start server %s: %w", s.Name, err)
	}
	if err := s.awaitReady(ctx); err != nil {
		return fmt.Errorf("start server %s: %w\n%s", s.Name, err, s.LogTail(20))
	}
	return nil
}

// launch starts the postmaster from a thread that stays alive until the postmaster exits, as Pdeathsig
// requires.
func (s *Server) launch() error {
	log, err := os.OpenFile(s.LogFile, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("open log file: %w", err)
	}
	defer log.Close()
	cmd := s.bin.Command(context.Background(), "postgres", "-D", s.DataDir)
	cmd.Stdout, cmd.Stderr = log, log
	// Use a separate process group, so that Ctrl-C reaches only this process, which then stops the server.
	cmd.SysProcAttr.Setpgid, cmd.SysProcAttr.Pdeathsig = true, syscall.SIGKILL
	p := &process{ended: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			p.err = cmd.Wait()
			close(p.ended)
		}
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("run postgres: %w", err)
	}
	p.pid = cmd.Process.Pid
	s.proc = p
	return nil
}

// awaitReady waits until the postmaster accepts connections, the postmaster exits, or ctx ends. Like pg_ctl,
// it polls postmaster.pid, because a test connection would add a tenth to the startup time.
func (s *Server) awaitReady(ctx context.Context) error {
	return await.Poll(ctx, "it accepts connections", func(context.Context) error {
		if s.ready() {
			return nil
		}
		select {
		case <-s.proc.ended:
			return await.Stop(fmt.Errorf("postgres ended: %w", errors.Join(s.proc.err, errEnded)))
		default:
			return errors.New("postmaster.pid does not report it as ready")
		}
	}, await.Every(5*time.Millisecond)) // longer pauses would delay most tests
}

// ready reports whether postmaster.pid has the status "ready" on line 8 (PostgreSQL,
// src/include/utils/pidfile.h). It also checks the process ID on line 1, because a killed server may have
// left the file.
func (s *Server) ready() bool {
	content, err := os.ReadFile(filepath.Join(s.DataDir, "postmaster.pid"))
	if err != nil {
		return false
	}
	lines := strings.Split(string(content), "\n")
	return len(lines) >= 8 && lines[0] == strconv.Itoa(s.proc.pid) && strings.TrimSpace(lines[7]) == "ready"
}

// errEnded reports that the postmaster exited during startup, even if its exit status was zero.
var errEnded = errors.New("the process is gone")

// Stop shuts down a running server and waits for it to exit. It resumes a paused server first.
func (s *Server) Stop(ctx context.Context, mode StopMode) error {
	if !s.Running() {
		return nil
	}
	sig := syscall.SIGINT
	switch mode {
	case StopFast:
	case StopImmediate:
		sig = syscall.SIGQUIT
	case StopUnknown:
		return fmt.Errorf("stop server %s: no mode given", s.Name)
	}
	if err := s.Continue(); err != nil {
		return err
	}
	// ESRCH means that it has just exited
	if err := syscall.Kill(s.proc.pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("stop server %s: %w", s.Name, err)
	}
	return s.awaitEnd(ctx)
}

// BeginSmartShutdown makes the server refuse logins, and stop when its sessions have ended. It does not wait.
func (s *Server) BeginSmartShutdown() error { return syscall.Kill(s.proc.pid, syscall.SIGTERM) }

// Kill simulates a crash. It kills the postmaster and waits until its children have exited too.
func (s *Server) Kill(ctx context.Context) error {
	if s.proc == nil {
		return nil
	}
	if err := s.KillPostmaster(); err != nil {
		return err
	}
	if err := s.Continue(); err != nil { // resume paused children, so that they can exit
		return err
	}
	return s.awaitEnd(ctx)
}

// KillPostmaster kills the postmaster. Unlike Kill, it does not wait for any process to exit.
func (s *Server) KillPostmaster() error {
	if !s.Running() {
		return nil
	}
	// ESRCH means that it has just exited, for example after an earlier call.
	if err := syscall.Kill(s.proc.pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("kill server %s: %w", s.Name, err)
	}
	return nil
}

// awaitEnd waits for the postmaster to exit. If a signal killed the postmaster, awaitEnd also waits for its
// children; otherwise the postmaster has already done so.
func (s *Server) awaitEnd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	select {
	case <-s.proc.ended:
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of server %s: %w\n%s", s.Name, ctx.Err(), s.LogTail(20))
	}
	var left []int
	if exit, ok := errors.AsType[*exec.ExitError](s.proc.err); ok && !exit.Exited() {
		var err error
		if left, err = pgproc.In(s.DataDir); err != nil {
			return err
		}
	}
	for _, pid := range left {
		if err := awaitExit(ctx, pid); err != nil {
			return fmt.Errorf("wait for the end of server %s: %w", s.Name, err)
		}
	}
	s.proc = nil
	return nil
}

// Restart stops the server and starts it on the same port.
func (s *Server) Restart(ctx context.Context, mode StopMode) error {
	if err := s.Stop(ctx, mode); err != nil {
		return err
	}
	return s.Start(ctx)
}

// Pause simulates a hung server by stopping all its processes with SIGSTOP. The kernel continues to accept
// connections for it.
func (s *Server) Pause() error {
	if !s.Running() {
		return fmt.Errorf("pause server %s: it is not running", s.Name)
	}
	// Stop the postmaster first, so that it cannot fork new children.
	if err := syscall.Kill(s.proc.pid, syscall.SIGSTOP); err != nil {
		return fmt.Errorf("pause server %s: %w", s.Name, err)
	}
	var err error
	if s.proc.paused, err = pgproc.In(s.DataDir); err != nil {
		return err
	}
	if err := pgserver.Signal(s.proc.paused, syscall.SIGSTOP); err != nil {
		return fmt.Errorf("pause server %s: %w", s.Name, err)
	}
	return nil
}

// Continue resumes a paused server. It does nothing if the server is not paused.
func (s *Server) Continue() error {
	if s.proc == nil {
		return nil
	}
	pids := s.proc.paused
	s.proc.paused = nil
	if err := pgserver.Signal(pids, syscall.SIGCONT); err != nil {
		return fmt.Errorf("continue server %s: %w", s.Name, err)
	}
	return nil
}

// Promote promotes a standby and waits until the promotion is complete.
func (s *Server) Promote(ctx context.Context) error {
	conn, err := s.Conn(ctx, "postgres", Superuser)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	var done bool
	if err := conn.QueryRow(ctx, "SELECT pg_promote(true, $1)", int(startTimeout.Seconds())).Scan(&done); err != nil {
		return fmt.Errorf("promote server %s: %w", s.Name, err)
	}
	if !done {
		return fmt.Errorf("promote server %s: it did not become a primary within %s", s.Name, startTimeout)
	}
	return nil
}

// Conn connects to the server. The superuser uses the Unix socket, and other roles use TCP with their initial
// password.
func (s *Server) Conn(ctx context.Context, database, user string) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, s.DSN(database, user))
	if err != nil {
		return nil, fmt.Errorf("connect to server %s: %w", s.Name, err)
	}
	return conn, nil
}

// DSN returns the connection string that Conn uses, in libpq's keyword/value form.
func (s *Server) DSN(database, user string) string {
	if user == Superuser {
		return fmt.Sprintf("host=%s port=%d dbname=%s user=%s sslmode=disable", s.SocketDir, s.Port, database, user)
	}
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable",
		s.Port, database, user, Password(user))
}

// Exec runs statements as the superuser in a new session.
func (s *Server) Exec(ctx context.Context, database, sql string) error {
	conn, err := s.Conn(ctx, database, Superuser)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
		return fmt.Errorf("execute on server %s: %w", s.Name, err)
	}
	return nil
}

// QueryValue runs a query as the superuser and returns its single value as text.
func (s *Server) QueryValue(ctx context.Context, database, sql string) (string, error) {
	conn, err := s.Conn(ctx, database, Superuser)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", fmt.Errorf("query server %s: %w", s.Name, err)
	}
	last := results[len(results)-1]
	if len(last.Rows) != 1 || len(last.Rows[0]) != 1 {
		return "", fmt.Errorf("query server %s: %q did not return one value", s.Name, sql)
	}
	return string(last.Rows[0][0]), nil
}

// SetSynchronous sets synchronous_standby_names, and returns when commits follow the new value. Backends read a flag
// that the checkpointer sets, so it is not enough that SHOW returns the value. The checkpointer processes a
// reload before it starts a checkpoint.
func (s *Server) SetSynchronous(ctx context.Context, names string) error {
	for _, sql := range []string{"ALTER SYSTEM SET synchronous_standby_names = '" + names + "'", "SELECT pg_reload_conf()"} {
		if err := s.Exec(ctx, "postgres", sql); err != nil {
			return err
		}
	}
	if err := s.AwaitTrue(ctx, "SELECT current_setting('synchronous_standby_names') = '"+names+"'"); err != nil {
		return err
	}
	return s.Exec(ctx, "postgres", "CHECKPOINT")
}

// LogTail returns the last lines of the server log.
func (s *Server) LogTail(lines int) string {
	content, err := os.ReadFile(s.LogFile)
	if err != nil {
		return "(no log: " + err.Error() + ")"
	}
	all := strings.Split(strings.TrimRight(string(content), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// Command returns a command that runs a program of the server's installation. PGHOST, PGPORT and PGUSER are
// set so that the program connects as the superuser.
func (s *Server) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := s.bin.Command(ctx, program, args...)
	cmd.Env = append(cmd.Env, "PGHOST="+s.SocketDir, "PGPORT="+strconv.Itoa(s.Port), "PGUSER="+Superuser)
	return cmd
}

// close stops the server in immediate mode and releases its port. The caller removes the files.
func (s *Server) close(ctx context.Context) error {
	err := s.Stop(ctx, StopImmediate)
	pgproc.FreeMemory(s.DataDir)
	s.port.Release()
	return err
}
