package differential

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var (
	seed       = flag.Uint64("seed", 1, "seed of the first random script; 0 picks a random seed")
	duration   = flag.Duration("random", 0, "how long to run random scripts in each mode; 0 runs a small fixed number")
	enough     = flag.Int("kinds", 3, "number of distinct failures after which TestRandom stops")
	restarting = flag.Bool("restarts", false, "restart the primary in random scripts")
	shrinking  = flag.Duration("shrink", 30*time.Second, "time limit for minimizing a failing script")
	length     = flag.Int("steps", 150, "number of steps in a random script")
)

const (
	actors = 4 // number of clients in a random script
	few    = 6 // number of scripts per mode if -random is not set
)

// firstSeed returns the seed that -seed selects.
func firstSeed() uint64 {
	if *seed == 0 {
		return rand.Uint64N(1_000_000)
	}
	return *seed
}

// TestRandom runs random scripts through pgproxy and directly on PostgreSQL, and compares the responses.
func TestRandom(t *testing.T) {
	pgtest.Long(t)
	first := firstSeed()
	// awaitSchema needs a server connection even if every actor holds one.
	transactionMode := fmt.Sprintf("mode: transaction, size: %d", actors+1)
	for _, m := range []struct {
		name, pool string
		kind       stageKind
	}{
		{"transaction mode", transactionMode, plainStage},
		{"session mode", "mode: session", plainStage},
		{"transaction mode, tuned", transactionMode, tunedStage},
		{"session mode, tuned", "mode: session", tunedStage},
		{"transaction mode, newcomer", transactionMode, newcomerStage},
		{"session mode, newcomer", "mode: session", newcomerStage},
	} {
		t.Run(m.name, func(t *testing.T) {
			s := newStage(t, m.pool, m.kind)
			steps, n := 0, first
			defer func() { t.Logf("%d steps from seed %d to %d", steps, first, n) }()
			kinds := make(map[string]bool) // kinds of failure reported so far
			more := func(n uint64) bool { return n < first+few }
			if end := time.Now().Add(*duration); *duration > 0 {
				more = func(uint64) bool { return time.Now().Before(end) }
			}
			for ; more(n) && len(kinds) < *enough; n++ {
				g := generator{Rand: rand.New(rand.NewPCG(n, 0)), clients: actors, restart: *restarting && s.watched, tuned: s.proxy.Tuned}
				script := g.script(*length)
				steps += len(script)
				at, why := s.differs(t, script)
				if why == "" {
					continue
				}
				if kind := kindOf(script[at]); !kinds[kind] {
					kinds[kind] = true
					script, why = s.shrink(t, script[:at+1], why)
					kinds[kindOf(script[len(script)-1])] = true
					t.Errorf("seed %d: %s", n, why)
				}
			}
			if m.kind == tunedStage {
				s.checkTuningUsed(t)
			}
		})
	}
}

// checkTuningUsed checks that transactions have started on the standby and that pgproxy has prepared reads.
func (s *stage) checkTuningUsed(t *testing.T) {
	t.Helper()
	s.proxy.CheckUsed(t, proxytest.EndedOnStandby, proxytest.MovedToPrimary, proxytest.UnopenedTransactions)
	s.proxy.CheckUsed(t, proxytest.PreparedReads, proxytest.ReplacedConstants)
}

// kindOf returns the step's statement without numbers and string literals. Failures of the same kind probably
// have the same cause.
func kindOf(s step) string {
	return numbers.ReplaceAllString(s.sql+s.name, "")
}

var numbers = regexp.MustCompile(`\d+|'[^']*'`)

// A stage is the cluster and the pgproxy on which scripts run.
type stage struct {
	cluster *pgtest.Cluster
	proxy   *proxytest.Proxy
	// operator is a client of pgproxy's operator API, used to inspect sessions.
	operator *pcp.Client
	markers  int  // number of markers that awaitNotified has sent
	watched  bool // the database has the event trigger
}

type stageKind int

const (
	plainStage stageKind = iota
	tunedStage           // see proxytest.Options.Tuned
	// newcomerStage has no event trigger. Its schema changes go through pgproxy, which would notice direct ones only
	// after 10 s.
	newcomerStage
)

func newStage(t *testing.T, pool string, kind stageKind) *stage {
	t.Helper()
	// Disable autovacuum, which could hold a lock that a script waits for.
	s := &stage{cluster: pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"autovacuum": "off"}})}
	must(t, s.cluster.Primary().Exec(t.Context(), "postgres",
		"CREATE ROLE tenant_a; GRANT tenant_a TO app; ALTER ROLE app SET lock_timeout = '300ms'"))
	must(t, s.direct(t.Context(), "CREATE FUNCTION public.unchanged() RETURNS int STABLE LANGUAGE sql AS 'SELECT 1'"))
	weights := map[string]int{"h1": 1, "h2": 1}
	if kind == tunedStage {
		weights["h1"] = 0 // as many transactions as possible start on the standby
	}
	s.proxy = proxytest.StartWith(t, program, s.cluster, proxytest.Options{
		Weights: weights, Balance: "mode: statement", Sections: "pool: {" + pool + "}\nfailover: {mode: off}\n",
		Watched: kind != newcomerStage, Operator: true, Tuned: kind == tunedStage,
	})
	s.watched = kind != newcomerStage || s.proxy.Tuned
	got, err := s.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase,
		"SELECT rolsuper || ' ' || EXISTS (TABLE pg_event_trigger) FROM pg_roles WHERE rolname = '"+pgtest.MonitorUser+"'")
	if want := fmt.Sprint(false, s.watched); got != want {
		t.Fatalf("the monitor role is a superuser, and the event trigger exists: %q (%v), want %q", got, err, want)
	}
	s.operator, err = pcp.NewClient(pcp.Target{Socket: s.proxy.Socket})
	must(t, err)
	t.Cleanup(s.operator.Close)
	return s
}

// reset drops and recreates the schema "world".
func (s *stage) reset(t *testing.T) {
	t.Helper()
	must(t, s.changeSchema(t.Context(), "SET ROLE app; "+world+"; GRANT ALL ON SCHEMA world TO tenant_a; GRANT ALL ON ALL TABLES IN SCHEMA world TO tenant_a"))
}

// listeners selects the connection on which pgproxy listens for schema changes.
const listeners = "FROM pg_stat_activity WHERE datname = '" + pgtest.AppDatabase + "' AND usename = '" + pgtest.MonitorUser + "' AND query LIKE '%pgproxy_ddl%'"

// awaitSchema waits until pgproxy listens for schema changes and has then loaded the current catalog.
func (s *stage) awaitSchema(ctx context.Context) error {
	conn, err := connect(ctx, s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		return err
	}
	if s.watched { // Without the event trigger, pgproxy keeps no listener.
		if err := s.cluster.Primary().AwaitTrue(ctx, "SELECT count(*) > 0 "+listeners); err != nil {
			return err
		}
	}
	if err := s.awaitNotified(ctx); err != nil { // The marker makes the catalog outdated until its next load.
		return err
	}
	if err := await.Poll(ctx, "pgproxy knows the schema", func(ctx context.Context) error {
		query(ctx, conn, "SELECT public.unchanged()") // This query is a read, unless the catalog is outdated.
		if route := query(ctx, conn, "SHOW pgproxy_route"); route.code != "" || strings.Contains(route.text, "the catalog is being read again") {
			return errors.New(route.text)
		}
		return nil
	}); err != nil {
		return err
	}
	if err := conn.Close(ctx); err != nil {
		return fmt.Errorf("close the session that asked: %w", err)
	}
	return nil
}

// awaitNotified waits until pgproxy has received the notifications for all schema changes so far. It sends a
// marker on the same channel and waits for it in pgproxy's log. It does not wait for the catalog to be
// reloaded. If pgproxy is not listening, as after a restart, it cannot keep reads away from a standby that lacks a
// direct change. awaitNotified then waits until the standby has replayed the change.
func (s *stage) awaitNotified(ctx context.Context) error {
	if !s.watched {
		return nil
	}
	for {
		s.markers++
		word := fmt.Sprintf("test %d.", s.markers)
		told := s.proxy.Logged(word)
		listens, err := s.cluster.Primary().QueryValue(ctx, pgtest.AppDatabase, "SELECT count(*) || pg_notify('pgproxy_ddl', '"+word+"')::text "+listeners)
		if err != nil {
			return err
		}
		if listens == "0" {
			return s.cluster.WaitForCatchup(ctx)
		}
		again := time.NewTimer(time.Second) // Retry, because pgproxy's listening connection may just have closed.
		defer again.Stop()
		select {
		case <-told:
			return nil
		case <-again.C:
		case <-ctx.Done():
			return fmt.Errorf("wait until pgproxy is told of schema changes: %w", ctx.Err())
		}
	}
}

// awaitQuiescence waits until pgproxy has loaded the catalog and has determined how recent statements changed
// their sessions. For statements that ran without a catalog, that takes one more reload. A session whose
// state is still unknown would be closed by a restart of its server.
func (s *stage) awaitQuiescence(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := s.awaitSchema(ctx); err != nil {
		return err
	}
	if err := await.Poll(ctx, "no idle session is in doubt", s.checkNoUnknownState); err != nil {
		return err
	}
	return s.cluster.Primary().AwaitTrue(ctx, fmt.Sprintf(`SELECT NOT EXISTS (
		SELECT FROM pg_stat_activity WHERE datname = '%s' AND (state = 'active' OR state_change > clock_timestamp() - interval '500 ms'))`,
		pgtest.AppDatabase))
}

// checkNoUnknownState returns an error if an idle session is pinned because its state is unknown. In session
// mode, where every session keeps its connection, it cannot detect this.
func (s *stage) checkNoUnknownState(ctx context.Context) error {
	all, err := s.operator.Sessions(ctx)
	if err != nil {
		return err
	}
	for _, one := range all {
		for _, pin := range one.Pinned {
			if one.State == "idle" && pin.Reason == "unknown state" {
				return fmt.Errorf("session %d has unknown state", one.ID)
			}
		}
	}
	return nil
}

func (s *stage) direct(ctx context.Context, sql string) error {
	return s.cluster.Primary().Exec(ctx, pgtest.AppDatabase, sql)
}

// changeSchema runs DDL directly on the primary, or through pgproxy if the database has no event trigger.
func (s *stage) changeSchema(ctx context.Context, sql string) error {
	if s.watched {
		return s.direct(ctx, sql)
	}
	conn, err := connect(ctx, s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := conn.Exec(ctx, sql).Close(); err != nil {
		return fmt.Errorf("change the schema through pgproxy: %w", err)
	}
	return nil
}

// differs runs a script through pgproxy and then directly on PostgreSQL. It returns the index of the first
// step with a different response, and a transcript up to that step. If no step differs, why is empty.
func (s *stage) differs(t *testing.T, script []step) (at int, why string) {
	t.Helper()
	ctx := t.Context()
	got := make([]reply, len(script))
	s.reset(t)
	must(t, s.awaitNotified(ctx))
	proxied := &cast{dsn: s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser) + " search_path=world", actors: make(map[int]*actor)}
	for i, step := range script {
		switch step.verb {
		case migrates:
			got[i] = s.migrate(ctx, step)
			must(t, s.awaitNotified(ctx))
		case restarts:
			must(t, s.awaitQuiescence(ctx))
			must(t, s.cluster.Primary().Restart(ctx, pgtest.StopFast))
		default:
			got[i] = proxied.play(ctx, step)
		}
	}
	proxied.close(ctx)

	s.reset(t)
	direct := &cast{dsn: s.cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser) + " search_path=world", actors: make(map[int]*actor)}
	defer direct.close(ctx)
	var known [actors]clientState
	var transcript strings.Builder
	for i, step := range script {
		fmt.Fprintf(&transcript, "%s\n", step)
		c := step.client
		var want reply
		switch step.verb {
		case migrates:
			want = s.migrate(ctx, step)
			if want != got[i] && slices.ContainsFunc(known[:], func(k clientState) bool { return k.restarted && (k.status == 'T' || k.status == 'E') }) {
				// In the run through pgproxy, the restart ended a transaction that blocks the migration here.
				// The schemas differ from now on, so stop comparing.
				return 0, ""
			}
		case restarts:
			for c := range known {
				known[c].restarted, known[c].failedAndLost = true, known[c].status == 'E'
				if known[c].state {
					direct.unlock(ctx, c)
				}
			}
			continue
		default:
			k := &known[c]
			if strings.Contains(step.sql, "DEALLOCATE") && (k.lost || got[i].code == "40001") {
				return 0, "" // pgproxy has dropped the statements despite the error, so the sessions differ from now on.
			}
			if excused(step, got[i], k) {
				fmt.Fprintf(&transcript, "   -> %s\n", got[i])
				must(t, direct.follow(ctx, c, got[i]))
				*k = clientState{state: k.state && got[i].status != 0, status: got[i].status, lost: got[i].code == "40001" && got[i].status == 'E'}
				continue
			}
			want = direct.play(ctx, step)
			k.status, k.restarted = want.status, false
			k.state = step.verb != leaves && (k.state || stateful.MatchString(step.sql))
			k.anything = want.status == 'T' && (k.anything || strings.Contains(step.sql, "dynamic("))
			k.lost = k.lost && want.status == 'E'
			k.failedAndLost = k.failedAndLost && want.status == 'E'
		}
		fmt.Fprintf(&transcript, "   -> %s\n", got[i])
		if got[i] != want {
			return i, fmt.Sprintf("PostgreSQL answers %q, pgproxy %q\n%s", want, got[i], &transcript)
		}
	}
	return 0, ""
}

// migrate runs the DDL of a step.
func (s *stage) migrate(ctx context.Context, step step) reply {
	return reply{status: 'I', answer: answerOf(nil, s.changeSchema(ctx, "SET ROLE app; SET lock_timeout = '300ms'; "+step.sql))}
}

// shrink removes steps from a failing script for as long as it still fails. It first tries to remove whole
// clients, and then ever smaller ranges of steps.
func (s *stage) shrink(t *testing.T, script []step, why string) (shorter []step, reason string) {
	t.Helper()
	end := time.Now().Add(*shrinking)
	try := func(shorter []step) bool {
		if len(shorter) == len(script) || time.Now().After(end) {
			return false
		}
		at, w := s.differs(t, shorter)
		if w != "" {
			script, why = shorter[:at+1], w
		}
		return w != ""
	}
	last := script[len(script)-1]
	for c := range actors {
		try(slices.DeleteFunc(slices.Clone(script), func(s step) bool { return s.client == c && c != last.client && s.verb < migrates }))
	}
	try(slices.DeleteFunc(slices.Clone(script), func(s step) bool { return s.verb >= migrates }))
	for size := len(script) / 2; size > 0; size /= 2 {
		for from := 0; from < len(script)-1; {
			if !try(slices.Concat(script[:from], script[min(from+size, len(script)-1):])) {
				from += size
			}
		}
	}
	return script, why
}
