package migration

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// patience is how long a test waits for something that must happen.
const patience = 30 * time.Second

// stage holds what all configurations of a test share.
type stage struct {
	strict       *pgtest.Server // asks for SCRAM passwords
	trusting     *pgtest.Server // trusts the proxies, so that only their decisions count
	authority    *fake.Authority
	certificates map[string]tls.Certificate // client certificates by common name
	verifiers    map[string]string          // SCRAM verifiers on the strict server by role
}

// roles exist on both servers, and each has the password that password returns. boss and lookup are superusers.
var roles = []string{"anna", "bert", "carl", "boss", "lookup", "service"}

// stranger is a user that is not a role on the servers.
const stranger = "ghost"

// patterns are names in every user list. They must not match any other user.
var patterns = []string{"/.", ".*", "*", "all", "+carl", "@carl", "carl|boss", "carl,boss"}

func password(user string) string { return "it's " + user }

func newStage(t *testing.T) *stage {
	s := &stage{authority: fake.NewAuthority(t), certificates: make(map[string]tls.Certificate), verifiers: make(map[string]string)}
	s.strict = pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"log_connections": "on"}}).Primary()
	s.trusting = pgtest.StartCluster(t, pgtest.Options{HBA: "local all all trust\nhost all pgproxy 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n"}).Primary()
	statements := []string{run(t, exec.CommandContext(t.Context(), binary, "setup-sql"))}
	for _, role := range roles {
		statements = append(statements, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD $$%s$$", role, password(role)))
	}
	statements = append(statements, "ALTER ROLE boss SUPERUSER", "ALTER ROLE lookup SUPERUSER", "CREATE DATABASE shop", "CREATE DATABASE anna")
	for _, server := range []*pgtest.Server{s.strict, s.trusting} {
		for _, sql := range statements {
			check(t, server.Exec(t.Context(), "postgres", sql))
		}
	}
	for _, user := range append([]string{stranger, "web1"}, roles...) {
		s.certificates[user] = s.authority.Pair(user)
	}
	for _, role := range roles {
		var err error
		s.verifiers[role], err = s.strict.QueryValue(t.Context(), "postgres", "SELECT passwd FROM pg_shadow WHERE usename = '"+role+"'")
		check(t, err)
	}
	return s
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a command and returns its standard output.
func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

// files maps file names to their contents, in which {dir} and {port} stand for those of a proxy.
type files map[string]string

// proxy is a directory with a configuration, and the port that the configuration names.
type proxy struct {
	dir  string
	port int
}

// newProxy writes a configuration, a certificate and its authority into a new directory.
func (s *stage) newProxy(t *testing.T, configuration files) proxy {
	dir, err := os.MkdirTemp("", "migration") // A path from t.TempDir may be too long for a Unix socket.
	check(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	check(t, os.Chmod(dir, 0o777)) // PgBouncer creates its socket as another user.
	p := proxy{dir, pgtest.FreePort(t).Number}
	authority, err := os.ReadFile(s.authority.File)
	check(t, err)
	check(t, os.WriteFile(p.path("ca.crt"), authority, 0o644))
	s.authority.Issue("localhost", p.path("proxy.crt"), p.path("proxy.key"))
	for name, text := range configuration {
		text = strings.NewReplacer("{dir}", dir, "{port}", strconv.Itoa(p.port)).Replace(text)
		check(t, os.WriteFile(p.path(name), []byte(text), 0o644))
	}
	return p
}

func (p proxy) path(name string) string { return filepath.Join(p.dir, name) }

// peer returns the path of PgBouncer or pgpool-II.
func peer(t *testing.T, name string) string {
	path, err := filepath.Abs(filepath.Join("..", "..", "bin", "peers", "bin", name))
	check(t, err)
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v; run scripts/install-deps.sh migration", err)
	}
	return path
}

// start runs a program in the proxy's directory until the test ends, and returns when ready returns true.
func (p proxy) start(t *testing.T, ready func() bool, program string, args ...string) {
	log, err := os.Create(p.path("log"))
	check(t, err)
	cmd := exec.Command(program, args...) // t.Context would kill it before it removes its socket
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.dir, log, log
	check(t, cmd.Start())
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); close(ended) }()
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGINT)
		select {
		case <-ended:
		case <-time.After(patience):
			t.Errorf("%s does not stop", program)
			_ = cmd.Process.Kill()
		}
		_ = log.Close()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("the log of %s ends with:\n%s", filepath.Base(program), text[max(len(text)-1500, 0):])
		}
	})
	await.True(t, program+" is ready", func() bool {
		select {
		case <-ended:
			t.Fatalf("%s has exited", program)
		default:
		}
		return ready()
	})
}

// accepts reports whether the proxy listens on the address of a transport.
func (p proxy) accepts(via transport) bool {
	network, address := p.address(via) // go vet's hostport analyzer panics if net.Dial has one argument.
	conn, err := net.Dial(network, address)
	return err == nil && conn.Close() == nil
}

// listens reports whether the proxy accepts connections by any transport.
func (p proxy) listens() bool {
	return slices.ContainsFunc([]transport{viaTCP, viaSocket, viaDefaultSocket}, p.accepts)
}

// migrate imports the configuration whose main file is called name, follows the steps of the manual, and starts
// pgproxy. It returns the first section of the summary.
func (s *stage) migrate(t *testing.T, configuration files, name string) (p proxy, differences string) {
	p = s.newProxy(t, configuration)
	summary := run(t, exec.CommandContext(t.Context(), binary, "import", "-o", p.path("new"), p.path(name)))
	_, differences, _ = strings.Cut(summary, "\n\n")
	if differences, _, _ = strings.Cut(differences, "\n\n"); !strings.HasPrefix(differences, "Not supported") {
		differences = ""
	}
	scripts, err := filepath.Glob(p.path("new/roles*.sql"))
	check(t, err)
	var sql []byte
	for _, script := range scripts {
		text, err := os.ReadFile(script)
		check(t, err)
		sql = append(sql, text...)
	}
	for _, server := range []*pgtest.Server{s.strict, s.trusting} {
		psql := server.Command(t.Context(), "psql", "-X", "-v", "ON_ERROR_STOP=1", "-d", "postgres")
		psql.Stdin = bytes.NewReader(sql)
		run(t, psql)
	}
	path := p.path("new/pgproxy.yaml")
	imported, err := os.ReadFile(path)
	check(t, err)
	t.Cleanup(func() {
		if rules, _ := os.ReadFile(p.path("new/hba.conf")); t.Failed() {
			t.Logf("original files:\n%s\nimported files:\n%s\n%s", configuration, imported, rules)
		}
	})
	local := fmt.Sprintf("data_dir: %s\nmetrics: {listen: \"\"}\npcp: {listen: \"\", unix_socket: %s}\nhealth: {%s}\n", p.path("data"), p.path("pcp"), proxytest.Patient)
	check(t, os.WriteFile(path, append(withoutPCP(imported), local...), 0o644))
	p.start(t, p.listens, binary, "run", "-c", path)
	return p, differences
}

// withoutPCP removes the section pcp, whose port the old product is using.
func withoutPCP(configuration []byte) []byte {
	before, rest, _ := bytes.Cut(configuration, []byte("\npcp:\n"))
	_, after, _ := bytes.Cut(rest, []byte("\n\n"))
	return bytes.Join([][]byte{before, after}, []byte("\n"))
}

// eachSeed runs a subtest for each seed. Under -short, it uses only the first ones.
func eachSeed(t *testing.T, short, long uint64, test func(*testing.T, dice)) {
	if testing.Short() {
		long = short
	}
	for seed := range long {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { test(t, newDice(seed)) })
	}
}
