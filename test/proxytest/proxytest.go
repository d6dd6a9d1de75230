// Package proxytest builds pgproxy and runs it against a pgtest cluster, for black-box tests. Like a user, it
// runs setup-sql, writes a configuration file and starts the binary.
package proxytest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const (
	// stopTimeout is the time that pgproxy has to exit after SIGTERM. It includes listen.drain.
	stopTimeout = time.Minute
	// logLimit is the number of bytes from the end of pgproxy's log that a failed test shows.
	logLimit = 20_000
)

// Proxy is a running pgproxy.
type Proxy struct {
	Port    int    // client port on 127.0.0.1
	Metrics string // URL of the metrics; empty unless Options.Metrics is set
	Socket  string // Unix socket of the operator API; empty unless Options.Operator is set
	Config  string // path of the configuration file
	Tuned   bool   // Options.Tuned or TunedVariable is set

	cmd   *exec.Cmd
	ended chan error
	log   *logBuffer
}

// Build builds pgproxy in a temporary directory of the test and returns the path of the binary.
func Build(t *testing.T) string {
	t.Helper()
	path, err := build.Program(t.Context(), t.TempDir(), "pgproxy", build.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Main builds pgproxy once, stores the path of the binary in path, and runs the package's tests. Call it from
// TestMain.
func Main(m *testing.M, path *string) (status int) {
	dir, err := os.MkdirTemp("", "pgproxy-tests-")
	if err == nil {
		defer os.RemoveAll(dir)
		*path, err = build.Program(context.Background(), dir, "pgproxy", build.Options{})
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// Options holds the parts of pgproxy's configuration that vary between tests.
type Options struct {
	Weights  map[string]int // weights by server name; if nil, the primary has 0 and each standby 1
	Balance  string         // balance section in YAML flow style, such as "mode: statement"
	Health   string         // health section in YAML flow style; the default is Patient
	Sections string         // additional YAML sections, such as "hold: {timeout: 1s}\n"

	// Listen is the listen section without address and loops. The default disables TLS and sets drain to
	// one second.
	Listen  string
	Metrics bool // serve metrics on a separate port
	// Operator enables the operator API on a Unix socket.
	Operator bool
	// Backend holds additional keys for every entry of backends, such as "max_connections: 3".
	Backend string
	// Watched also runs setup-sql in the application's database, so that pgproxy is notified of schema
	// changes there.
	Watched bool
	// Tuned switches on the two features that are off by default because a client can notice them:
	// balance.transactions: until_write and, if Sections has "pool: {mode: ", pool.prepare with constants.
	// It implies Watched and Metrics, and AtOnce unless Sections has its own pool.prepare. See also TunedVariable.
	Tuned bool
	// AtOnce makes pool.prepare prepare each read and replace each constant at first sight. Repeats keeps Tuned from
	// setting it.
	AtOnce, Repeats bool
	// Timed lets pgproxy time prepared reads, as it does outside tests. Any delay can then make a read run as sent.
	Timed bool
	// Without is an optional server to leave out of the configuration.
	Without *pgtest.Server
	// Address returns the address at which pgproxy reaches a server. If Address is nil, the server's own
	// address is used.
	Address func(*pgtest.Server) string
}

// Patient is a health section with a long timeout, so that a server on a busy machine is not marked down. A
// server that refuses connections is still detected quickly.
const Patient = "timeout: 20s, retries: 3"

// StartWith runs pgproxy against the cluster until the test ends. It returns when pgproxy reports all servers
// as usable. The test fails unless pgproxy exits with status 0 after SIGTERM.
func StartWith(t *testing.T, binary string, c *pgtest.Cluster, o Options) *Proxy {
	t.Helper()
	if o.Tuned || AllTuned() {
		o = o.tuned()
	}
	port := pgtest.FreePort(t)
	p := &Proxy{Port: port.Number, Tuned: o.Tuned, ended: make(chan error, 1), log: &logBuffer{}}
	metrics := ""
	if o.Metrics {
		metrics = pgtest.FreePort(t).Address()
		p.Metrics = "http://" + metrics + "/metrics"
	}
	databases := []string{"postgres"}
	if o.Watched {
		databases = append(databases, pgtest.AppDatabase)
	}
	SetUp(t, binary, c, databases...)
	if o.Operator {
		dir, err := os.MkdirTemp("", "pcp") // A path from t.TempDir may be too long for a Unix socket.
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		p.Socket = filepath.Join(dir, "s")
	}
	p.Config = p.writeConfig(t, c, port.Address(), metrics, o)
	cmd := exec.Command(binary, "run", "-c", p.Config)
	if o.AtOnce {
		cmd.Env = append(os.Environ(), "PGPROXY_TEST_PREPARE_AT_ONCE=1")
	}
	if !o.Timed {
		cmd.Env = append(cmd.Environ(), "PGPROXY_TEST_PREPARE_UNTIMED=1")
	}
	p.start(t, cmd)
	servers := len(c.Servers)
	if o.Without != nil {
		servers--
	}
	p.awaitReady(t, servers)
	return p
}

// SetUp runs the output of setup-sql in the given databases of c, and waits until the standbys have replayed it.
func SetUp(t *testing.T, binary string, c *pgtest.Cluster, databases ...string) {
	t.Helper()
	setup := setupSQL(t, binary)
	for _, database := range databases {
		if err := c.Primary().Exec(t.Context(), database, setup); err != nil {
			t.Fatalf("run setup-sql in %s: %v", database, err)
		}
	}
	if err := c.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// PID returns the process ID of pgproxy.
func (p *Proxy) PID() int { return p.cmd.Process.Pid }

// Terminate sends SIGTERM to pgproxy without waiting. The test's cleanup waits for it to exit.
func (p *Proxy) Terminate(t *testing.T) {
	t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatalf("stop pgproxy: %v", err)
	}
}

// Signal sends a signal to pgproxy.
func (p *Proxy) Signal(t *testing.T, s os.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		t.Fatalf("signal pgproxy: %v", err)
	}
}

// Log returns the end of pgproxy's log.
func (p *Proxy) Log() string { return p.log.String() }

// Wait waits for pgproxy to exit and returns the result of exec.Cmd.Wait.
func (p *Proxy) Wait(ctx context.Context) error {
	select {
	case err := <-p.ended:
		p.ended <- err // Put the result back for later callers.
		return err
	case <-ctx.Done():
		return fmt.Errorf("wait for the end of pgproxy: %w", ctx.Err())
	}
}

// Address returns 127.0.0.1:port.
func (p *Proxy) Address() string { return fmt.Sprintf("127.0.0.1:%d", p.Port) }

// DSN returns a connection string in libpq's keyword form.
func (p *Proxy) DSN(database, user string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable",
		p.Port, database, user, pgtest.Password(user))
}

// printed caches the output of setup-sql by binary path.
var printed sync.Map

// setupSQL returns the output of setup-sql. It runs each binary only once, because a binary with the race
// detector starts slowly.
func setupSQL(t *testing.T, binary string) string {
	t.Helper()
	if sql, ok := printed.Load(binary); ok {
		return sql.(string)
	}
	out, err := exec.CommandContext(t.Context(), binary, "setup-sql", "--user", pgtest.MonitorUser).Output()
	if err != nil {
		t.Fatalf("print setup-sql: %v", err)
	}
	printed.Store(binary, string(out))
	return string(out)
}

// writeConfig writes pgproxy.yaml and returns its path.
func (p *Proxy) writeConfig(t *testing.T, c *pgtest.Cluster, address, metrics string, o Options) string {
	t.Helper()
	dir := t.TempDir()
	password := filepath.Join(dir, "monitor.password")
	if err := os.WriteFile(password, []byte(pgtest.Password(pgtest.MonitorUser)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var conf strings.Builder
	fmt.Fprintf(&conf, `name: test
data_dir: %q
listen: {address: %q, loops: %d, %s}
monitor: {user: %s, password_file: %q, database: postgres}
health: {%s}
balance: {%s}
metrics: {listen: %q}
pcp: {listen: "", unix_socket: %q}
log: {level: debug}
%sbackends:
`, filepath.Join(dir, "data"), address, loops.Count(), cmp.Or(o.Listen, "tls: {mode: disable}, drain: 1s"),
		pgtest.MonitorUser, password, cmp.Or(o.Health, Patient), o.Balance, metrics, p.Socket, o.Sections)
	for _, s := range c.Servers {
		if s == o.Without {
			continue
		}
		weight := 1
		if s == c.Primary() {
			weight = 0
		}
		if o.Weights != nil {
			weight = o.Weights[s.Name]
		}
		at := s.Address()
		if o.Address != nil {
			at = o.Address(s)
		}
		fmt.Fprintf(&conf, "  - {name: %s, address: %q, weight: %d, %s}\n", s.Name, at, weight, o.Backend)
	}
	config := filepath.Join(dir, "pgproxy.yaml")
	if err := os.WriteFile(config, []byte(conf.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return config
}

// Run starts a command that runs pgproxy with a configuration that the test has written, and stops it as
// StartWith does. It does not wait for pgproxy to become ready. port is the client port in that configuration.
func Run(t *testing.T, cmd *exec.Cmd, port int) *Proxy {
	t.Helper()
	p := &Proxy{Port: port, ended: make(chan error, 1), log: &logBuffer{}}
	p.start(t, cmd)
	return p
}

// Crash kills pgproxy and starts it again, as systemd would. It does not wait for pgproxy to become ready.
func (p *Proxy) Crash(t *testing.T) {
	t.Helper()
	p.Signal(t, syscall.SIGKILL)
	<-p.ended
	cmd := exec.Command(p.cmd.Path, p.cmd.Args[1:]...)
	cmd.Env = p.cmd.Env
	p.launch(t, cmd)
}

func (p *Proxy) start(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	p.launch(t, cmd)
	t.Cleanup(func() { p.stop(t) })
}

func (p *Proxy) launch(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	p.cmd = cmd
	p.cmd.Stdout, p.cmd.Stderr = p.log, p.log
	// pgproxy must ignore libpq's environment variables, which a container may set for psql.
	p.cmd.Env = append(cmd.Environ(), "PGSERVICE=none", "PGPASSWORD=wrong", "PGTARGETSESSIONATTRS=read-write", "PGOPTIONS=--none", loops.Moves)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		t.Fatalf("run pgproxy: %v", err)
	}
	go func() { p.ended <- cmd.Wait() }()
}

// awaitReady waits until SHOW pool_nodes shows every node up and every standby
// streaming.
func (p *Proxy) awaitReady(t *testing.T, servers int) {
	t.Helper()
	err := await.Poll(t.Context(), "pgproxy is ready", func(ctx context.Context) error {
		nodes, err := p.Nodes(ctx)
		if err == nil && usable(nodes, servers) {
			return nil
		}
		select {
		case err := <-p.ended:
			p.ended <- err // Put the result back for stop.
			return await.Stop(fmt.Errorf("pgproxy ended: %w", cmp.Or(err, errors.New("exit status 0"))))
		default:
			return errors.Join(err, fmt.Errorf("the nodes are %v", nodes))
		}
	})
	if err != nil {
		late.Fatal(t, fmt.Errorf("%w\n%s", err, p.log))
	}
}

func usable(nodes []map[string]string, servers int) bool {
	up, streaming := 0, 0
	for _, n := range nodes {
		if n["status"] == "up" {
			up++
		}
		if n["replication_state"] == "streaming" {
			streaming++
		}
	}
	return up == servers && streaming == servers-1
}

// Nodes returns the rows of SHOW pool_nodes, each as a map from column name to value.
func (p *Proxy) Nodes(ctx context.Context) ([]map[string]string, error) {
	conn, err := pgx.Connect(ctx, p.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		return nil, fmt.Errorf("connect to pgproxy: %w", err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	results, err := conn.PgConn().Exec(ctx, "SHOW pool_nodes").ReadAll()
	if err != nil {
		return nil, fmt.Errorf("show nodes: %w", err)
	}
	var nodes []map[string]string
	for _, row := range results[0].Rows {
		node := map[string]string{}
		for i, f := range results[0].FieldDescriptions {
			node[f.Name] = string(row[i])
		}
		nodes = append(nodes, node)
	}
	return nodes, nil
}

// stop sends SIGTERM and waits for pgproxy to exit. It prints pgproxy's log if the test has failed.
func (p *Proxy) stop(t *testing.T) {
	t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		t.Errorf("stop pgproxy: %v", err)
	}
	timeout := time.NewTimer(stopTimeout)
	defer timeout.Stop()
	select {
	case err := <-p.ended:
		if err != nil {
			t.Errorf("pgproxy did not end well: %v", err)
		}
	case <-timeout.C:
		t.Errorf("pgproxy has not ended %s after SIGTERM", stopTimeout)
		_ = p.cmd.Process.Signal(syscall.SIGQUIT) // SIGQUIT makes the Go runtime print all goroutines.
		<-p.ended
	}
	if t.Failed() {
		t.Logf("pgproxy's log:\n%s", p.log)
	}
}
