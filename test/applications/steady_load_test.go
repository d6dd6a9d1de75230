package applications

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var rounds = flag.Int("rounds", 1, "number of measured rounds in TestDjangoSteadyLoad")

// requests is the number of requests in one round of TestDjangoSteadyLoad.
const requests = 300

// TestDjangoSteadyLoad checks the share of prepared reads for Django's admin on one server. It also logs the server's
// CPU time per request with and without until_write and constants: true. The two take turns in each round.
func TestDjangoSteadyLoad(t *testing.T) {
	pgtest.Long(t)
	binary, c := proxytest.Build(t), pgtest.StartCluster(t, pgtest.Options{})
	must(t, c.Primary().Exec(t.Context(), "postgres", "CREATE DATABASE django OWNER "+pgtest.AppUser))
	proxytest.SetUp(t, binary, c, "django")
	python := func(port int, args ...string) {
		cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", append([]string{"-B"}, args...)...)
		cmd.Dir = "testdata/django"
		cmd.Env = append(os.Environ(), "DJANGO_SETTINGS_MODULE=settings", "ADMIN_PASSWORD="+password, "PGHOST=127.0.0.1", fmt.Sprint("PGPORT=", port),
			"PGUSER="+pgtest.AppUser, "PGPASSWORD="+pgtest.Password(pgtest.AppUser))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v (it needs scripts/install-deps.sh applications)\n%s", args[0], err, tail(string(out)))
		}
	}
	python(c.Primary().Port, "install.py")
	plain := proxytest.StartWith(t, binary, c, proxytest.Options{Balance: "transactions: primary", Sections: "pool: {mode: transaction, prepare: []}\n"})
	tuned := proxytest.StartWith(t, binary, c, proxytest.Options{Tuned: true, Repeats: true, Operator: true, Sections: "pool: {mode: transaction}\n"})
	// load returns the server's CPU time per request, in microseconds. The pools keep their server processes.
	load := func(p *proxytest.Proxy) float64 {
		before := serverTime(t, c)
		python(p.Port, "load.py", strconv.Itoa(requests))
		return (serverTime(t, c) - before) / requests
	}
	load(plain)
	load(tuned)
	before := djangoReads(t, tuned)
	var without, with, ratios []float64
	for i := range *rounds {
		without, with = append(without, load(plain)), append(with, load(tuned))
		ratios = append(ratios, with[i]/without[i])
	}
	after := djangoReads(t, tuned)
	reads := after.Reads - before.Reads
	share := 100 * (after.Prepared - before.Prepared) / max(reads, 1)
	t.Logf("%d %% of %d reads were prepared; the server's CPU time per request is %.0f µs without the two settings and %.0f µs with them (median ratio %.2f)",
		share, reads, median(without), median(with), median(ratios))
	if share < 70 {
		t.Errorf("%d %% of the reads were prepared, want at least 70 %%: %+v", share, after.Preparation)
	}
}

// serverTime returns the CPU time of the application's server processes, in microseconds.
func serverTime(t *testing.T, c *pgtest.Cluster) float64 {
	t.Helper()
	text, err := c.Primary().QueryValue(t.Context(), "postgres", "SELECT coalesce(sum(split_part(pg_read_file('/proc/' || pid || '/schedstat', 0, 100, true), ' ', 1)::float8), 0) / 1000 "+
		"FROM pg_stat_activity WHERE usename = '"+pgtest.AppUser+"'")
	must(t, err)
	n, err := strconv.ParseFloat(text, 64)
	must(t, err)
	return n
}

// djangoReads returns what pgproxy routing shows for Django's database.
func djangoReads(t *testing.T, p *proxytest.Proxy) pcp.Routing {
	t.Helper()
	client, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
	must(t, err)
	defer client.Close()
	all, err := client.Routing(t.Context())
	must(t, err)
	return all[slices.IndexFunc(all, func(d pcp.Routing) bool { return d.Name == "django" })]
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
