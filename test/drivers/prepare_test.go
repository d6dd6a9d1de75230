package drivers

import (
	"database/sql"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	_ "github.com/lib/pq" // registers the database/sql driver "postgres"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// Each reader runs squareOf for the numbers from 1 to reads, in the way that is the default of its driver, and
// checks the results.
const (
	squareOf = "SELECT square FROM squares WHERE n = $1"
	reads    = 200
)

var readers = []struct {
	name string
	run  func(*testing.T, target)
}{
	{"node-postgres", func(t *testing.T, to target) {
		run(t, to.command(t, nil, "node", filepath.Join(nodePrograms(t), "squares.js"), squareOf, strconv.Itoa(reads)))
	}},
	{"pq", func(t *testing.T, to target) {
		db, err := sql.Open("postgres", strings.Replace(to.dsn(), "prefer", "disable", 1))
		must(t, err)
		defer db.Close()
		checkSquares(t, func(n int, square *int) error { return db.QueryRowContext(t.Context(), squareOf, n).Scan(square) })
	}},
	{"pgx without a statement cache", func(t *testing.T, to target) {
		c := to.connect(t)
		checkSquares(t, func(n int, square *int) error {
			return c.QueryRow(t.Context(), squareOf, pgx.QueryExecModeExec, n).Scan(square)
		})
	}},
	{"PQexecParams", func(t *testing.T, to target) {
		script, err := filepath.Abs("python/squares.py")
		must(t, err)
		run(t, to.command(t, nil, "/usr/bin/python3", script, squareOf, strconv.Itoa(reads)))
	}},
	{"pgbench", func(t *testing.T, to target) { pgbenchSquares(t, to, reads) }},
}

func checkSquares(t *testing.T, read func(n int, square *int) error) {
	t.Helper()
	for n := 1; n <= reads; n++ {
		var square int
		if must(t, read(n, &square)); square != n*n {
			t.Fatalf("the square of %d is %d", n, square)
		}
	}
}

func pgbenchSquares(t *testing.T, to target, times int) {
	t.Helper()
	script := filepath.Join(t.TempDir(), "squares.sql")
	const text = "\\set n random(1, 200)\nSELECT square FROM squares WHERE n = :n \\gset\n\\set checked 1 / (CASE WHEN :square = :n * :n THEN 1 ELSE 0 END)\n"
	must(t, os.WriteFile(script, []byte(text), 0o600))
	run(t, to.command(t, nil, to.tool("pgbench"), "--no-vacuum", "--protocol=extended", "--transactions="+strconv.Itoa(times), "--file="+script))
}

// TestPrepare checks that pool.prepare prepares the reads of the drivers that use the unnamed statement, and that
// pgproxy status recommends it while it is off.
func TestPrepare(t *testing.T) {
	binary, c := proxytest.Build(t), pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	bin, err := pgserver.FindBinaries()
	must(t, err)
	must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, "SET ROLE app; CREATE TABLE squares AS SELECT n, n * n AS square FROM generate_series(1, 200) n"))
	start := func(t *testing.T, balance, pool string) (*proxytest.Proxy, target) {
		p := proxytest.StartWith(t, binary, c, proxytest.Options{Tuned: true, Repeats: true, Operator: true, Balance: balance, Sections: "pool: {mode: transaction" + pool + "}\n"})
		return p, target{port: p.Port, cluster: c, bin: bin}
	}
	status := func(t *testing.T, p *proxytest.Proxy, to target) string {
		return run(t, to.command(t, nil, binary, "status", "--socket", p.Socket))
	}
	for route, balance := range map[string]string{"primary": "mode: off", "standby": "mode: statement, consistency: eventual"} {
		t.Run(route, func(t *testing.T) {
			if route == "primary" {
				pgtest.Long(t)
			}
			p, to := start(t, balance, "")
			// On a busy machine, the first session may start before pgproxy has loaded the catalog.
			await.True(t, "a read is prepared", func() bool {
				pgbenchSquares(t, to, reads)
				return p.PrepareReads(t, "prepared") > 0
			})
			for _, r := range readers {
				t.Run(r.name, func(t *testing.T) {
					before := p.PrepareReads(t, "prepared")
					if r.run(t, to); p.PrepareReads(t, "prepared")-before < reads/2 {
						t.Errorf("%d of %d reads were prepared", p.PrepareReads(t, "prepared")-before, reads)
					}
				})
			}
			if n := p.PrepareReads(t, "again"); n > 0 {
				t.Errorf("%d reads ran twice", n)
			}
			if n := p.Metric(t, `pgproxy_statements_total{backend="h2",route="standby"}`); (n > reads) != (route == "standby") {
				t.Errorf("the standby ran %v statements", n)
			}
			if out := status(t, p, to); strings.Contains(out, "pool.prepare") {
				t.Errorf("status has a hint although the reads are prepared:\n%s", out)
			}
		})
	}
	t.Run("off", func(t *testing.T) {
		p, to := start(t, "mode: off", ", prepare: []")
		if out := status(t, p, to); strings.Contains(out, "hint:") {
			t.Errorf("status has a hint before the first read:\n%s", out)
		}
		pgbenchSquares(t, to, 10*reads)
		if out := status(t, p, to); !strings.Contains(out, `% of the queries in database "app" are repeated reads`) || p.PrepareReads(t, "prepared") > 0 {
			t.Errorf("%d reads were prepared, and status says:\n%s", p.PrepareReads(t, "prepared"), out)
		}
	})
}
