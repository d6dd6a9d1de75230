package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// TestInterventions is the short run. It draws the scripts and the moments, but has a fixed number of each intervention.
func TestInterventions(t *testing.T) {
	a := newArena(t, "primary")
	for i, kind := range interventions {
		n := firstSeed() + uint64(1000*i)
		// An intervention can come too late to have an effect.
		for hits, last := 0, n+uint64(20*kind.share); hits < kind.share && !t.Failed(); n++ {
			if n == last {
				t.Fatalf("%s had an effect in %d rounds, want %d", kind.name, hits, kind.share)
			}
			if a.play(n, kind) {
				hits++
			}
		}
	}
}

// TestInterventionsDrawn also draws the kind of each intervention, and covers until_write.
func TestInterventionsDrawn(t *testing.T) {
	pgtest.Long(t)
	var deck []intervention
	for _, kind := range interventions {
		deck = append(deck, slices.Repeat([]intervention{kind}, kind.share)...)
	}
	for _, transactions := range []string{"primary", "until_write"} {
		t.Run(transactions, func(t *testing.T) {
			a, n := newArena(t, transactions), firstSeed()
			for end := time.Now().Add(max(*duration, 30*time.Second)); time.Now().Before(end) && !t.Failed(); n++ {
				a.play(n, deck[rand.New(rand.NewPCG(n, 1)).IntN(len(deck))])
			}
		})
	}
}

// arenaSections configures short waits. Scripts use the routes "transaction" and "session", whose pools one client can fill.
const arenaSections = `health: {timeout: 20s, retries: 3}
failover: {synchronous: on}
balance: {mode: statement, max_lag: 1h, transactions: %s}
pool: {wait: 100ms}
hold: {timeout: 200ms, drain: 100ms}
limits: [{query: 500ms}]
routes:
  - {database: transaction, dbname: app, pool: {mode: transaction, size: 1}}
  - {database: session, dbname: app, pool: {mode: session, size: 1, bounded: true}}
`

// An arena is a cluster of three hosts. All clients use the member on h1.
type arena struct {
	t        *testing.T
	cluster  *rig.Cluster
	operator *pcp.Client
	primary  *rig.Host
	lastID   int
}

func newArena(t *testing.T, transactions string) *arena {
	var dirs [2]string
	for i, parent := range []string{"", "/dev/shm"} { // A leader exits if its disk stalls.
		dir, err := os.MkdirTemp(parent, "arena-")
		must(t, err)
		t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
		dirs[i] = dir
	}
	c, err := rig.New(t.Context(), rig.Options{
		Dir: dirs[0], Data: dirs[1], Binary: program, Watched: true, Sections: fmt.Sprintf(arenaSections, transactions),
		Settings: map[string]string{"jit": "off", "max_parallel_workers_per_gather": "0"},
	})
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Report(context.WithoutCancel(t.Context()), 20))
		}
		must(t, c.Close())
	})
	must(t, c.Start(t.Context()))
	a := &arena{t: t, cluster: c}
	a.operator, err = pcp.NewClient(pcp.Target{Socket: c.Hosts[0].PCPSocket()})
	must(t, err)
	t.Cleanup(a.operator.Close)
	a.awaitHealthy()
	_, err = a.primary.QueryApp(t.Context(), ledgerSchema)
	must(t, err)
	return a
}

// awaitHealthy waits until a primary has both standbys and commits synchronously.
func (a *arena) awaitHealthy() {
	await.Until(a.t, "a primary has two standbys", func(ctx context.Context) error {
		for _, a.primary = range a.cluster.Primaries(ctx) {
			got, err := a.primary.Query(ctx, "SELECT count(*) = 2 AND bool_or(sync_state <> 'async') FROM pg_stat_replication WHERE state = 'streaming'")
			if err == nil && got == "t" {
				return nil
			}
		}
		return errors.New("no server has")
	})
	must(a.t, a.cluster.AwaitReady(a.t.Context()))
}

// connect opens a session on a host, and tries again while the login is refused.
func (a *arena) connect(h *rig.Host, port int, database string) (conn *pgconn.PgConn) {
	config := a.cluster.ClientConfig(h.IP, port, time.Minute)
	config.Database = database
	await.Until(a.t, "a client logs in", func(ctx context.Context) (err error) {
		conn, err = pgconn.ConnectConfig(ctx, &config.Config)
		return err
	})
	return conn
}

func (a *arena) connectProxy(database string) *pgconn.PgConn {
	return a.connect(a.cluster.Hosts[0], rig.ProxyPort, database)
}

// takeEntries deletes and returns the rows that scripts have written. The lock waits for their transactions.
func (a *arena) takeEntries() (all []entry) {
	text, err := a.primary.QueryApp(a.t.Context(), `LOCK public.entries, branch.entries IN SHARE MODE;
		WITH p AS (DELETE FROM public.entries), b AS (DELETE FROM branch.entries) SELECT coalesce(json_agg(l), '[]') FROM ledger l WHERE id > 0`)
	must(a.t, err)
	must(a.t, json.Unmarshal([]byte(text), &all))
	return all
}

// A round is one script with one intervention.
type round struct {
	*arena
	*generator
	route   string
	session *pipelinedSession
	until   int // number of messages that are sent before the intervention ends
}

// play runs the script of a seed directly, and then through pgproxy with an intervention. It reports whether the
// intervention had an effect.
func (a *arena) play(seed uint64, kind intervention) (hit bool) {
	t, g := a.t, &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	script, began := drawScript(g, &a.lastID, kind.endless), time.Now()
	total := len(script.messages)
	direct := newPipelinedSession(t, a.connect(a.primary, rig.ServerPort, pgtest.AppDatabase), script.finite())
	direct.finish()
	if len(direct.codes) > 0 || direct.ended {
		t.Fatalf("seed %d fails on a direct connection\n%s", seed, &direct.history)
	}
	want := a.takeEntries()

	r := round{arena: a, generator: g, route: g.pick("transaction", "session")}
	from := g.IntN(total)
	switch {
	case kind.endless:
		from = script.endless
	case g.IntN(3) > 0: // Most waits happen between transactions.
		from = script.outside[g.IntN(len(script.outside))]
	}
	r.until = from + 1 + g.IntN(total-from)
	s := newPipelinedSession(t, a.connectProxy(r.route), &script)
	r.session = s
	if s.send(from); g.IntN(4) > 0 {
		s.receiveAll()
	}
	fmt.Fprintln(&s.history, "--", kind.name)
	hit = kind.run(&r)
	fmt.Fprintln(&s.history, "-- the intervention is over")
	s.finish()
	t.Logf("seed %d, %s mode, %s at message %d: effect %t, errors %v, %v", seed, r.route, kind.name, from, hit, slices.Compact(s.codes),
		time.Since(began).Round(time.Millisecond))
	if wrong := s.violations(a.takeEntries(), want); len(wrong) > 0 || t.Failed() {
		t.Errorf("seed %d: %s\n%s", seed, strings.Join(wrong, "\n"), &s.history)
	}
	return hit
}
