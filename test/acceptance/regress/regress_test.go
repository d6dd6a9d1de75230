package regress

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// suiteVariable is the environment variable that holds the directory of the suite.
const suiteVariable = "PGPROXY_REGRESSION_SUITE"

// known lists, by output file, the lines of diff output that are allowed. docs/compatibility.md gives the
// reasons.
var known = map[string][]string{
	"guc.out": { // A custom setting stays defined on the server connection that used it.
		`> WARNING:  invalid configuration parameter name "plpgsql.extra_foo_warnings", removing it`,
		`> DETAIL:  "plpgsql" is now a reserved prefix.`,
	},
}

// prepared matches the output of queries on pg_prepared_statements. That view shows the statements of the
// current server connection, which can change between transactions.
var prepared = regexp.MustCompile(`(?m)^ +name +\| +statement.*\n(?:.*\n)*?\(\d+ rows?\)$`)

func TestRegressionSuite(t *testing.T) {
	suite := copySuite(t)
	var results [2]string
	t.Run("directly", func(t *testing.T) {
		results[0] = runSuite(t, suite, startServer(t).Primary().Port)
	})
	t.Run("through pgproxy", func(t *testing.T) {
		c := startServer(t)
		p := proxytest.StartWith(t, proxytest.Build(t), c, proxytest.Options{
			Balance: "mode: statement", Sections: "pool: {mode: transaction}\n",
		})
		results[1] = runSuite(t, suite, p.Port)
	})
	compareAll(t, results)
}

// TestTunedRegressionSuite runs the suite with a standby, pool.prepare and balance.transactions: until_write. Each read
// is prepared, and each constant replaced, at first sight. psql sends each query once and as a simple query, so both
// runs go through a repeater. pgproxy prepares nothing while it reloads its catalog after DDL, so the scripts run one at a
// time, and each SELECT waits for the reload.
func TestTunedRegressionSuite(t *testing.T) {
	suite, program := copySuite(t), proxytest.Build(t)
	start := func(t *testing.T) *pgtest.Cluster {
		c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: serverSettings})
		if err := c.Primary().Exec(t.Context(), "postgres", "CREATE DATABASE regression TEMPLATE template0"); err != nil {
			t.Fatal(err)
		}
		proxytest.SetUp(t, program, c, "postgres", pgtest.AppDatabase, "regression")
		return c
	}
	flags := []string{"--use-existing", "--max-connections=1"}
	var results [2]string
	t.Run("directly", func(t *testing.T) {
		results[0] = runSuite(t, suite, startRepeater(t, start(t).Primary().Port, func() {}), flags...)
	})
	t.Run("through pgproxy", func(t *testing.T) {
		p := proxytest.StartWith(t, program, start(t), proxytest.Options{Tuned: true, Sections: "pool: {mode: transaction}\n"})
		probe := newCatalogProbe(t, p)
		results[1] = runSuite(t, suite, startRepeater(t, p.Port, probe.await), flags...)
		p.CheckUsed(t, proxytest.EndedOnStandby, proxytest.MovedToPrimary)
		t.Logf("%d plain reads stayed unnamed, and %d ran again", p.PrepareReads(t, "unnamed"), p.PrepareReads(t, "again"))
		for _, c := range []struct {
			series      string
			probes, min int
		}{{proxytest.PreparedReads, 0, 10_000}, {proxytest.ReplacedConstants, 0, 500}, {proxytest.UnopenedTransactions, probe.counted, 500}} {
			n := int(p.Metric(t, c.series)) - c.probes
			if t.Logf("%s %d", c.series, n); n < c.min {
				t.Errorf("%s is %d, want at least %d", c.series, n, c.min)
			}
		}
	})
	compareAll(t, results)
}

// compareAll compares the result directories of the direct run and of the run through pgproxy.
func compareAll(t *testing.T, results [2]string) {
	t.Helper()
	if results[0] == "" || results[1] == "" {
		return // a run has failed
	}
	scripts, err := filepath.Glob(filepath.Join(results[0], "*.out"))
	if err != nil || len(scripts) < 200 {
		t.Fatalf("%d scripts have run: %v", len(scripts), err)
	}
	for _, script := range scripts {
		compare(t, script, filepath.Join(results[1], filepath.Base(script)))
	}
	t.Logf("%d scripts", len(scripts))
}

// startServer starts a server with the settings that the suite uses for its own temporary server.
func startServer(t *testing.T) *pgtest.Cluster {
	t.Helper()
	return pgtest.StartCluster(t, pgtest.Options{Settings: serverSettings})
}

var serverSettings = map[string]string{"max_prepared_transactions": "2"}

// copySuite copies the suite to a directory that the server's user can read, and returns that directory.
func copySuite(t *testing.T) string {
	t.Helper()
	from := os.Getenv(suiteVariable)
	if from == "" {
		t.Fatalf("%s is not set: run make test-all PART=regress", suiteVariable)
	}
	dir, err := os.MkdirTemp("", "pgproxy-regress-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := errors.Join(os.Chmod(dir, 0o755), os.CopyFS(dir, os.DirFS(from))); err != nil {
		t.Fatal(err)
	}
	return dir
}

// runSuite runs all scripts and returns the directory with their results. It uses PostgreSQL's
// parallel_schedule, which runs up to 20 scripts at a time.
func runSuite(t *testing.T, suite string, port int, flags ...string) (results string) {
	t.Helper()
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	results = filepath.Join(suite, "results")
	// The server also writes to the results directory.
	if err := errors.Join(os.RemoveAll(results), os.Mkdir(results, 0o777), os.Chmod(results, 0o777)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin.Dir, "../lib/pgxs/src/test/regress/pg_regress"),
		"--host=127.0.0.1", fmt.Sprintf("--port=%d", port), "--user="+pgtest.Superuser, "--bindir="+bin.Dir,
		"--inputdir="+suite, "--outputdir="+suite, "--dlpath="+suite, "--schedule="+filepath.Join(suite, "parallel_schedule"))
	cmd.Args, cmd.Dir = append(cmd.Args, flags...), suite
	cmd.Env = append(os.Environ(), "PGSSLMODE=disable", "PGGSSENCMODE=disable", "PGPASSWORD="+pgtest.Password(pgtest.Superuser))
	said, err := cmd.CombinedOutput()
	// Exit status 1 means that results differ from the expected files. That is acceptable, because compare
	// checks the results.
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || exit.ExitCode() != 1) {
		t.Fatalf("pg_regress: %v\n%s", err, said)
	}
	for line := range bytes.Lines(said) {
		if bytes.Contains(line, []byte("FAILED")) || bytes.Contains(line, []byte(" tests ")) {
			t.Logf("%s", bytes.TrimSpace(line))
		}
	}
	kept := fmt.Sprint(results, port)
	if err := os.Rename(results, kept); err != nil {
		t.Fatal(err)
	}
	return kept
}

// compare fails the test if the two result files of a script differ in a way that is not allowed.
func compare(t *testing.T, direct, got string) {
	t.Helper()
	for _, file := range []string{direct, got} {
		text, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(file, prepared.ReplaceAll(text, nil), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	diff, err := exec.CommandContext(t.Context(), "diff", direct, got).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || exit.ExitCode() != 1) {
		t.Errorf("diff: %v", err)
		return
	}
	name := filepath.Base(direct)
	for line := range strings.Lines(string(diff)) {
		line = strings.TrimSuffix(line, "\n")
		if strings.HasPrefix(line, "<") || strings.HasPrefix(line, ">") && !slices.Contains(known[name], line) {
			t.Errorf("%s differs (<: directly, >: through pgproxy):\n%s", name, diff)
			return
		}
	}
}
