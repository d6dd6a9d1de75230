package consistency

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// visibilityTest is a VisibilityChecker whose servers return canned results.
type visibilityTest struct {
	*VisibilityChecker
	mu      sync.Mutex
	queries int
	answers map[string][]string // results, keyed by the beginning of the query
	err     error               // error that the standby returns

	countsOwn bool // for each request
}

func newVisibilityTest(answers map[string][]string) *visibilityTest {
	st := &visibilityTest{answers: answers}
	state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{
		{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary}, {Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
	}}
	st.VisibilityChecker = &VisibilityChecker{state: func() *cluster.State { return state }, committingPIDs: func() []uint32 { return []uint32{7} }}
	st.VisibilityChecker.mu.pending = make(map[string][]VisibilityRequest)
	st.query = func(_ context.Context, b cluster.Backend, sql string) ([]string, error) {
		<-time.After(time.Millisecond) // virtual time in the synctest bubble
		st.mu.Lock()
		defer st.mu.Unlock()
		st.queries++
		if b.Name == "h2" && st.err != nil {
			return nil, st.err
		}
		for start, rows := range st.answers {
			if strings.HasPrefix(sql, start) {
				return rows, nil
			}
		}
		return nil, fmt.Errorf("no answer to %s", sql)
	}
	return st
}

// visible runs a check for a session that got its last response from standby at the time since.
func (st *visibilityTest) visible(standby string, since int64) bool {
	answer := make(chan bool, 1)
	st.Submit(standby, VisibilityRequest{Since: since, CountsOwn: st.countsOwn, Done: func(shows bool) { answer <- shows }})
	return <-answer
}

func committedQuery(xids string) string { return fmt.Sprintf(committedXIDsQuery, xids) }

// TestShownByThePrimary checks the result of a round for transactions that are still running on the primary
// and may have been visible on the standby.
func TestShownByThePrimary(t *testing.T) {
	const second = int64(time.Second)
	for _, c := range []struct {
		name           string
		xmax, snapshot string
		committed      []string // those of the transactions 101, 108 and 109 that have committed on the standby
		ending         []string // how long each has been committing on the primary, in microseconds
		since          int64    // time of the standby's last response, relative to now
		countsOwn      bool
		want           bool
	}{
		{name: "nothing runs", xmax: "105", snapshot: "105:105:", want: true},
		{name: "what runs is newer", xmax: "101", snapshot: "101:108:101,103", want: true},
		{name: "what runs has not committed", xmax: "110", snapshot: "101:108:101,120", want: true},
		{name: "it has ended meanwhile", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, want: true},
		{name: "a commit waits", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, ending: []string{"5000000"}},
		{name: "it has begun since", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, ending: []string{"5000000"}, since: -6 * second, want: true},
		{name: "it was hidden", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, ending: []string{"5000000 own"}, want: true},
		{name: "it was not hidden", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, ending: []string{"5000000 own"}, countsOwn: true},
		{name: "an older one has not", xmax: "110", snapshot: "101:108:101,120", committed: []string{"101"}, ending: []string{"5000000", "7000000"}, since: -6 * second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				st := newVisibilityTest(map[string][]string{
					standbyXmaxQuery: {c.xmax}, primarySnapshotQuery: {c.snapshot}, committedQuery("101,108,109"): c.committed,
					"SELECT pg_catalog.concat_ws": c.ending,
				})
				st.countsOwn = c.countsOwn
				if got := st.visible("h2", monotonic.Now()+c.since); got != c.want {
					t.Errorf("the primary shows all: %v", got)
				}
			})
		})
	}
}

// TestCrowdSharesRounds checks that one round serves all requests that arrive during the previous round.
func TestCrowdSharesRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := newVisibilityTest(map[string][]string{standbyXmaxQuery: {"105"}, primarySnapshotQuery: {"105:105:"}})
		var crowd sync.WaitGroup
		for range 5000 {
			crowd.Go(func() {
				if !st.visible("h2", monotonic.Now()) {
					t.Error("the primary lacks something")
				}
			})
		}
		crowd.Wait()
		st.running.Wait()
		if st.queries > 4 {
			t.Errorf("%d queries for two rounds", st.queries)
		}
	})
}

// TestShownByLostStandby checks that the check passes if the standby is unreachable, but must be repeated if
// the standby is only overloaded.
func TestShownByLostStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := newVisibilityTest(map[string][]string{standbyXmaxQuery: {"105"}, primarySnapshotQuery: {"105:105:"}})
		for err, want := range map[error]bool{
			&pgconn.PgError{Code: "57P01"}: true, &pgconn.PgError{Code: "53300"}: false, context.DeadlineExceeded: false,
		} {
			if st.err = err; st.visible("h2", monotonic.Now()) != want {
				t.Errorf("%v: the primary shows all: %v", err, !want)
			}
		}
		if !st.visible("h9", monotonic.Now()) {
			t.Error("a standby that is none holds sessions up")
		}
	})
}
