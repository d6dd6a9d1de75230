package differential

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	watchedDatabases = 16 // the number that pgproxy watches at most
	// An idle database has had its last refresh after lastRefresh. pgproxy notices a schema change within noticedWithin.
	lastRefresh, noticedWithin = 15 * time.Second, 10 * time.Second
	// briefly limits the delay of a read. A frozen primary stays frozen for longer.
	briefly = 5 * time.Second
)

// A catalogEvent happens when its databases are used again.
type catalogEvent struct {
	name string
	// before runs in each database before it becomes idle. It may be nil.
	before func(s *namedSchema)
	// run gets some unwatched databases with expired catalogs, and some databases that are in use.
	run func(t *testing.T, expired, busy []*namedSchema)
}

var catalogEvents = []catalogEvent{
	{name: "nothing happens", run: func(_ *testing.T, expired, _ []*namedSchema) {
		for _, s := range expired {
			s.compare(namedScripts[s.IntN(len(namedScripts))]...)
		}
	}},
	{name: "a view has changed", run: func(_ *testing.T, expired, _ []*namedSchema) {
		for _, s := range expired {
			s.compare("SELECT * FROM {changing}")
		}
	}},
	{name: "a transaction cannot leave its standby", before: (*namedSchema).beginSnapshot, run: func(_ *testing.T, expired, _ []*namedSchema) {
		for _, s := range expired {
			unblock := func() {}
			if s.IntN(2) == 0 {
				unblock = s.blockLoads()
			}
			s.wantPlainRead("SELECT lower('A')", "(a) SELECT 1")
			unblock()
			s.run(s.through, "COMMIT")
		}
	}},
	{name: "loads are blocked", run: blockedLoads},
	{name: "the primary freezes", run: frozenPrimary},
	{name: "the primary crashes", run: crashedPrimary},
}

// TestCatalogAges draws the encodings and names of TestEncodings for databases that are watched, lack the event trigger
// or exceed the number of watched ones. It lets the catalogs of the latter expire, and then uses them during an event.
func TestCatalogAges(t *testing.T) {
	pgtest.Long(t)
	const perEvent = 3
	c, seed := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_connections": "250", "autovacuum": "off"}}), firstSeed()
	random := rand.New(rand.NewPCG(seed, 0))
	pairs := slices.DeleteFunc(slices.Clone(encodingPairs), func(p encodingPair) bool { return p.coarse })
	var all []*namedSchema
	for n := range watchedDatabases + perEvent*len(catalogEvents) {
		all = append(all, newNamedSchema(t, c, n, pairs[random.IntN(len(pairs))], seed))
	}
	must(t, c.WaitForCatchup(t.Context()))
	p := proxytest.StartWith(t, program, c, proxytest.Options{
		Balance:  "consistency: eventual, max_lag: 1h", // only the catalog keeps a read from the standby
		Sections: fmt.Sprintf("pool: {mode: %s}\n", []string{"transaction", "session"}[seed%2]),
	})
	busy, idle := all[:watchedDatabases], slices.Collect(slices.Chunk(all[watchedDatabases:], perEvent))
	for _, s := range all {
		s.logIn(p)
		s.awaitStandby()
	}
	for i, event := range catalogEvents {
		for _, s := range idle[i] {
			if event.before != nil {
				event.before(s)
			}
		}
	}
	keepReading(t, busy, lastRefresh)
	for _, s := range slices.Concat(idle[1:]...) { // the catalogs of the first event stay right
		s.changeView()
	}
	keepReading(t, busy, noticedWithin)
	for i, event := range catalogEvents {
		if t.Failed() {
			break // the sessions may be unusable
		}
		t.Log(event.name)
		event.run(t, idle[i], busy)
	}
}

// wantPlainRead checks that a read gets its result after at most a brief delay.
func (s *namedSchema) wantPlainRead(sql, want string) {
	ctx, cancel := context.WithTimeout(s.t.Context(), briefly)
	defer cancel()
	if got := s.drawForm(protocolForms)(ctx, s.through, s.names.Replace(sql)); got.text != want {
		s.t.Errorf("%s: %s returns %v, want %s", s.about, sql, got, want)
	}
}

// keepReading reads in all databases at once, and repeats that for the given time.
func keepReading(t *testing.T, databases []*namedSchema, lasts time.Duration) {
	var wg sync.WaitGroup
	end := time.Now().Add(lasts)
	for _, s := range databases {
		wg.Go(func() {
			pace := time.Tick(300 * time.Millisecond)
			for more := true; more && !t.Failed(); more = time.Now().Before(end) {
				s.wantPlainRead(plainRead, "(6) SELECT 1")
				<-pace
			}
		})
	}
	wg.Wait()
}

// changeView makes a view depend on the server, without pgproxy's knowledge.
func (s *namedSchema) changeView() {
	s.run(s.direct, "CREATE OR REPLACE VIEW {changing} AS SELECT pg_is_in_recovery() AS standby")
	must(s.t, s.cluster.WaitForCatchup(s.t.Context()))
}

func (s *namedSchema) beginSnapshot() {
	s.run(s.through, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
	s.run(s.through, plainRead)
}

// blockLoads locks a system catalog that pgproxy reads, but that the statements of the test do not.
func (s *namedSchema) blockLoads() (unblock func()) {
	locker := s.open(s.cluster.Primary().DSN(s.database, pgtest.Superuser))
	s.run(locker, "BEGIN; LOCK pg_catalog.pg_partitioned_table")
	return func() { s.run(locker, "ROLLBACK") }
}

// blockedLoads blocks the loads of all expired databases but the last.
func blockedLoads(_ *testing.T, expired, _ []*namedSchema) {
	blocked, other := expired[:len(expired)-1], expired[len(expired)-1]
	for _, s := range blocked {
		defer s.blockLoads()()
		s.wantPlainRead("SELECT * FROM {changing}", "(f) SELECT 1")
	}
	began := time.Now()
	if other.awaitStandby(); time.Since(began) > briefly {
		other.t.Errorf("%s: reads returned to the standby after %v, want at most %v", other.about, time.Since(began), briefly)
	}
}

// frozenPrimary lasts until the catalogs of the busy databases without the event trigger have expired too.
func frozenPrimary(t *testing.T, expired, busy []*namedSchema) {
	primary := expired[0].cluster.Primary()
	for _, s := range busy {
		s.awaitStandby()
	}
	must(t, primary.Pause())
	keepReading(t, slices.Concat(expired, busy), 12*time.Second)
	must(t, primary.Continue())
}

// crashedPrimary restarts the primary during slow reads. The first has moved there, because its catalog cannot be loaded.
func crashedPrimary(t *testing.T, expired, _ []*namedSchema) {
	const slowRead, want = "SELECT count(*) FROM (SELECT generate_series(1, 10000000)) AS slow_read", "(10000000) SELECT 1"
	primary := expired[0].cluster.Primary()
	expired[0].blockLoads()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, s := range expired {
		wg.Go(func() {
			if got := s.drawForm(protocolForms)(t.Context(), s.through, slowRead); got.text != want {
				t.Errorf("%s: the slow read returns %v, want %s", s.about, got, want)
			}
		})
	}
	// On a busy machine, the primary can be too slow to get the read.
	await.True(t, "the first read has begun", func() bool {
		return slices.ContainsFunc(expired[0].cluster.Servers, func(server *pgtest.Server) bool {
			n, err := server.QueryValue(t.Context(), "postgres",
				fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE datname = '%s' AND query LIKE '%%slow_read'", expired[0].database))
			must(t, err)
			if n != "0" {
				t.Logf("the first read runs on %s", server.Name)
			}
			return n != "0"
		})
	})
	must(t, primary.Restart(t.Context(), pgtest.StopImmediate))
}
