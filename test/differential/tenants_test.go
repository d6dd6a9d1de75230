package differential

import (
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	tenantClients = 50
	discardAll    = "DISCARD ALL"
	mirror        = "mirror" // the database that the direct sessions use
	standbyReads  = `pgproxy_reads_total{reason="standby"}`
)

// lostServer matches the errors for a transaction whose standby was killed.
var lostServer = regexp.MustCompile(`standby|lost with its server`)

// A tenantStage is a cluster with tenantSchema in two databases, and a pgproxy with two connections to each server.
type tenantStage struct {
	cluster *pgtest.Cluster
	proxy   *proxytest.Proxy
	// faults is odd while a standby is being killed.
	faults       atomic.Int64
	transactions atomic.Int64
}

func newTenantStage(t *testing.T, standbys int, pool string) *tenantStage {
	t.Helper()
	s := &tenantStage{cluster: pgtest.StartCluster(t, pgtest.Options{Standbys: standbys, Settings: map[string]string{"autovacuum": "off", "max_connections": "200"}})}
	ctx, primary := t.Context(), s.cluster.Primary()
	conn, err := connect(ctx, primary.DSN("postgres", "postgres"))
	must(t, err)
	defer conn.Close(ctx)
	for _, sql := range []string{
		"ALTER ROLE app NOINHERIT; CREATE ROLE clerk; GRANT clerk TO app", "CREATE DATABASE " + mirror,
		"SET app.region = ''", "ALTER SYSTEM SET app.region = 'primary'", "SELECT pg_reload_conf()",
	} {
		must(t, conn.Exec(ctx, sql).Close())
	}
	must(t, primary.AwaitTrue(ctx, "SELECT current_setting('app.region', true) IS NOT NULL"))
	for _, database := range []string{pgtest.AppDatabase, mirror} {
		must(t, primary.Exec(ctx, database, tenantSchema))
	}
	s.proxy = proxytest.StartWith(t, program, s.cluster, proxytest.Options{
		Balance: "consistency: eventual, max_lag: 1h", Health: proxytest.Patient + ", interval: 200ms",
		Sections: "pool: {" + pool + ", wait: 2m" + "}\nfailover: {mode: off}\n", Tuned: true,
	})
	s.awaitStandby(t, script("BEGIN", "SELECT set_config('app.tenant', '1', true)", "TABLE tasks", "COMMIT"))
	return s
}

// session returns a client of pgproxy that the end of the test disconnects.
func (s *tenantStage) session(t *testing.T) *cast {
	c := &cast{dsn: s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser), actors: make(map[int]*actor)}
	t.Cleanup(func() { c.close(context.WithoutCancel(t.Context())) })
	return c
}

// run plays a step, and first prepares its statement if that is named and new. The reply includes the reported time zone,
// except in a failed transaction, whose settings may have been lost with a standby.
func (c *cast) run(ctx context.Context, s step) (r reply) {
	if s.verb == executes {
		s.name = fmt.Sprint("s", crc32.ChecksumIEEE([]byte(s.sql)))
		if a := c.actors[s.client]; a == nil || !a.prepared(s.name) {
			r = c.play(ctx, step{client: s.client, verb: prepares, name: s.name, sql: s.sql})
		}
	}
	if r.code == "" {
		r = c.play(ctx, s)
	}
	if a := c.actors[s.client]; a != nil && r.status != 'E' {
		if r.text += " in " + a.conn.ParameterStatus("TimeZone"); s.sql == discardAll {
			clear(a.types)
		}
	}
	return r
}

func (a *actor) prepared(name string) bool {
	_, ok := a.types[name]
	return ok
}

// TestTenants runs random transactions of many tenants through pgproxy and directly, while standbys are killed.
func TestTenants(t *testing.T) {
	first, rounds := *seed, 6
	if first == 0 {
		first = rand.Uint64N(1_000_000)
	}
	modes := []string{"mode: transaction, size: 2"}
	if !testing.Short() {
		modes, rounds = append(modes, "mode: session, size: 60"), 20
	}
	for _, pool := range modes {
		t.Run(pool, func(t *testing.T) {
			s := newTenantStage(t, 2, pool)
			for n, end := first, time.Now().Add(*duration); !t.Failed() && (n == first || time.Now().Before(end)); n++ {
				s.compareTenants(t, n, rounds)
			}
			if pinned, all := s.proxy.Metric(t, `pgproxy_reads_total{reason="session_state"}`), s.proxy.Metric(t, standbyReads); pinned > all/5 {
				t.Errorf("%v reads were those of pinned sessions and %v ran on standbys, want few of the former", pinned, all)
			}
			s.proxy.CheckUsed(t, proxytest.EndedOnStandby, proxytest.MovedToPrimary)
			if strings.Contains(pool, "transaction") {
				s.proxy.CheckUsed(t, proxytest.PreparedReads, proxytest.ReplacedConstants)
			}
		})
	}
}

// compareTenants lets each client run the given number of transactions. It kills each standby once meanwhile.
func (s *tenantStage) compareTenants(t *testing.T, seed uint64, rounds int) {
	ctx, before := t.Context(), s.proxy.Metric(t, standbyReads)
	s.transactions.Store(0)
	var clients sync.WaitGroup
	defer clients.Wait()
	for client := range tenantClients {
		g := &tenantGenerator{generator{Rand: rand.New(rand.NewPCG(seed, uint64(client)))}, client}
		clients.Go(func() {
			if err := s.compareClient(ctx, g, rounds); err != nil {
				t.Errorf("seed %d, client %d: %v", seed, client, err)
			}
		})
	}
	for i, standby := range s.cluster.Standbys() {
		await.True(t, "the clients make progress", func() bool { return t.Failed() || s.transactions.Load() >= int64((2*i+2)*tenantClients*rounds/6) })
		s.faults.Add(1)
		must(t, standby.Kill(ctx))
		s.faults.Add(1)
		await.Until(t, "the standby starts", standby.Start) // an exiting backend may still hold the shared memory
		must(t, s.cluster.WaitForStreaming(ctx))
	}
	clients.Wait()
	reads := int64(s.proxy.Metric(t, standbyReads) - before)
	if t.Logf("seed %d: %d transactions, %d reads on standbys", seed, s.transactions.Load(), reads); reads < s.transactions.Load()/4 {
		t.Errorf("standbys have run %d reads, want at least one for every fourth transaction", reads)
	}
}

// compareClient runs the transactions of one client, and returns the first difference.
func (s *tenantStage) compareClient(ctx context.Context, g *tenantGenerator, rounds int) error {
	proxied := &cast{dsn: s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser), actors: make(map[int]*actor)}
	direct := &cast{dsn: s.cluster.Primary().DSN(mirror, pgtest.AppUser), actors: make(map[int]*actor)}
	defer proxied.close(ctx)
	defer direct.close(ctx)
	var transcript strings.Builder
	// A setting that the session has never named may be NULL or empty, as the manual says.
	steps := []step{{client: g.client, sql: "RESET app.tenant"}}
	for range rounds {
		steps = append(steps, g.transaction()...)
		var got []reply
		for i, faults := 0, s.faults.Load(); i < len(steps); i++ {
			r := proxied.run(ctx, steps[i])
			// The loss of a standby may end a transaction, but only as a whole. The last statement may then have been
			// prepared on one side only.
			if r.code == "40001" && lostServer.MatchString(r.text) && (faults%2 == 1 || s.faults.Load() != faults) {
				steps = append(steps[:i], step{client: g.client, sql: "ROLLBACK"}, step{client: g.client, sql: discardAll})
				r = proxied.run(ctx, steps[i])
			}
			got = append(got, r)
		}
		for i, next := range steps {
			fmt.Fprintf(&transcript, "%s\n   -> %s\n", next, got[i])
			if want := direct.run(ctx, next); got[i] != want {
				return fmt.Errorf("PostgreSQL answers %q, pgproxy %q\n%s", want, got[i], &transcript)
			}
		}
		steps = nil
		s.transactions.Add(1)
	}
	return nil
}
