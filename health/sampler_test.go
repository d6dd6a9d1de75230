package health

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// prepared returns a handler for the extended query protocol. It responds to each execution of a prepared
// statement with the row that execute returns.
func prepared(execute func(statement string) [][]byte) func(*pgproto3.Backend) {
	return func(b *pgproto3.Backend) {
		b.Send(&pgproto3.AuthenticationOk{})
		b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		statement := ""
		for b.Flush() == nil {
			m, err := b.Receive()
			if err != nil {
				return
			}
			switch m := m.(type) {
			case *pgproto3.Parse:
				b.Send(&pgproto3.ParseComplete{})
				b.Send(&pgproto3.ParameterDescription{})
			case *pgproto3.Bind:
				statement = m.PreparedStatement
				b.Send(&pgproto3.BindComplete{})
			case *pgproto3.Describe:
				b.Send(&pgproto3.RowDescription{Fields: make([]pgproto3.FieldDescription, 4)})
			case *pgproto3.Execute:
				b.Send(&pgproto3.DataRow{Values: execute(statement)})
				b.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
			case *pgproto3.Sync:
				b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			case *pgproto3.Terminate:
				return
			}
		}
	}
}

// pair is a primary "p" and a standby "s" whose positions the test sets.
type pair struct {
	*Sampler
	p, s   fakeServer
	before func() // called when the primary's query has arrived

	mu struct {
		sync.Mutex
		primary, standby cluster.LSN
		snapshot         string // the primary's, whose xmax is 20
		xmin             string // the standby's
		asked            map[string]int
		promoted         bool
	}
}

func newPair(t *testing.T) *pair {
	w := &pair{before: func() {}}
	w.mu.asked, w.mu.snapshot, w.mu.xmin = map[string]int{}, "10:20:10,11", "10"
	w.p.be(prepared(func(name string) [][]byte {
		w.before()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.mu.asked["p "+name]++
		return texts(w.mu.primary.String(), "000000030000000000000001", "16777216", "8192", w.mu.snapshot, "20")
	}))
	w.s.be(prepared(func(name string) [][]byte {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.mu.asked["s "+name]++
		return texts(w.mu.standby.String(), w.mu.xmin, "3", map[bool]string{false: "t", true: "f"}[w.mu.promoted])
	}))
	conn := func(backend string) (*pgconn.Config, error) {
		if backend == "p" {
			return w.p.config(backend)
		}
		return w.s.config(backend)
	}
	w.Sampler = newSampler(time.Second, []Target{{Name: "p"}, {Name: "s"}}, conn,
		func() (string, uint32) { return "p", 3 }, func(string) {})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	return w
}

func (w *pair) set(primary, standby cluster.LSN) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.primary, w.mu.standby = primary, standby
}

// asked returns how often each statement has run on each server.
func (w *pair) asked() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprint(w.mu.asked)
}

// TestRoundKeepsThePromiseOfMark checks that a round in progress when Mark is called does not exceed the
// mark, and that a round requested later does.
func TestRoundKeepsThePromiseOfMark(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		arrived, resume := make(chan struct{}), make(chan struct{})
		w.before = func() { arrived <- struct{}{}; <-resume }
		w.set(100, 100)
		w.Request()
		<-arrived
		mark := w.Mark() // a write completes while the round's query is in progress
		w.set(200, 100)
		w.Request()
		resume <- struct{}{}
		<-arrived
		if n := w.Samples(); n.Round == 0 || n.Round > mark {
			t.Errorf("mark %d, but the round under way then is %d", mark, n.Round)
		}
		resume <- struct{}{}
		synctest.Wait()
		if n := w.Samples(); n.Round <= mark || n.LSN != 200 || n.Timeline != 3 || n.Primary != "p" {
			t.Errorf("mark %d, then %+v", mark, n)
		}
		w.before = func() {}
	})
}

// TestRequestsShareRounds checks that any number of requests cause at most one round per minSampleGap, and
// that nothing is sent without a request.
func TestRequestsShareRounds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(100, 100)
		pass(time.Minute)
		if got := w.asked(); got != "map[]" {
			t.Errorf("nobody asked, but: %s", got)
		}
		for range 1000 {
			for range 10 {
				w.Request()
			}
			pass(time.Millisecond)
		}
		pass(time.Minute)
		w.mu.Lock()
		n := w.mu.asked["p primary"]
		w.mu.Unlock()
		if n < 99 || n > 102 {
			t.Errorf("%d rounds in a second, want one each %v", n, minSampleGap)
		}
		if uint64(n) != w.Mark() {
			t.Errorf("%d rounds were started, Mark says %d", n, w.Mark())
		}
	})
}

// TestLaggingStandbyIsPolled checks that a lagging standby is polled until it catches up or the polling
// window ends, without new queries to the primary.
func TestLaggingStandbyIsPolled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(200, 100)
		w.Request()
		pass(time.Second)
		w.set(200, 200)
		pass(2 * minSampleGap)
		if r := replayed(w.Samples(), "s"); r.LSN != 200 || r.Timeline != 3 {
			t.Errorf("%+v", r)
		}
		was := w.asked()
		pass(time.Second)
		if got := w.asked(); got != was {
			t.Errorf("asked on after it had caught up: %s, then %s", was, got)
		}
		w.set(300, 200)
		w.Request()
		pass(samplePollWindow + minSampleGap)
		was = w.asked()
		pass(time.Minute)
		if got := w.asked(); got != was {
			t.Errorf("asked on when nobody waited any more: %s, then %s", was, got)
		}
	})
}

// TestSamplesAreForgotten checks that a standby's position is discarded if its idle connection closes or it
// is promoted.
func TestSamplesAreForgotten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(100, 100)
		known := func() bool { return replayed(w.Samples(), "s").Backend != "" }
		w.Request()
		synctest.Wait()
		if !known() {
			t.Fatal("nothing is known of the standby")
		}
		w.invalidate("s")
		synctest.Wait()
		if known() {
			t.Error("not forgotten")
		}
		pass(minSampleGap)
		w.Request()
		synctest.Wait()
		if !known() || w.s.dials.Load() != 2 {
			t.Errorf("known %t, %d connections: what was said on the old one may not count", known(), w.s.dials.Load())
		}
		w.mu.Lock()
		w.mu.promoted = true
		w.mu.Unlock()
		pass(minSampleGap)
		w.Request()
		synctest.Wait()
		if known() {
			t.Error("the standby was promoted, but still counts")
		}
	})
}

// TestUnreachableStandbyIsLeftAlone checks that an unreachable standby costs one connection attempt per
// reconnectDelay and does not delay the primary's samples.
func TestUnreachableStandbyIsLeftAlone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(100, 100)
		w.s.be(nil)
		for range 200 {
			mark := w.Mark()
			w.Request()
			pass(minSampleGap)
			if w.Samples().Round <= mark {
				t.Fatalf("no sample after %v", minSampleGap)
			}
		}
		if n := w.s.dials.Load(); n < 3 || n > 5 {
			t.Errorf("%d attempts in 2 s, want one each %v", n, reconnectDelay)
		}
	})
}

// TestHurry checks that a hurried read gets its round without a pause, that reads share a round, and that only a standby
// that lacks a commit is asked.
func TestHurry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(100, 100)
		for range 100 {
			round := w.Mark() + 1
			for range 3 {
				w.Hurry("s", round)
				synctest.Wait()
			}
			if !w.Samples().HasCommits("s", round) {
				t.Fatalf("round %d needs time to pass: %+v", round, w.Samples())
			}
		}
		if got, want := w.asked(), "map[p primary:100 s standby:1]"; got != want {
			t.Errorf("the queries are %s, want %s", got, want)
		}

		w.commit(200, "11:20:11")
		round := w.Mark() + 1
		w.Hurry("s", round)
		pass(3 * hurriedSampleGap / 2)
		if w.Samples().HasCommits("s", round) {
			t.Errorf("the standby counts as having a commit that it lacks: %+v", w.Samples())
		}
		w.set(200, 200)
		if pass(hurriedSampleGap); !w.Samples().HasCommits("s", round) {
			t.Errorf("the standby has caught up for %v, but the samples are %+v", hurriedSampleGap, w.Samples())
		}
	})
}

// TestStalled checks that a round that hangs or fails is reported until one succeeds.
func TestStalled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.timeout.Store(int64(time.Minute))
		want := func(situation string, after time.Duration, stalled bool) {
			t.Helper()
			if pass(after); w.Stalled() != stalled {
				t.Errorf("%s: Stalled() = %t, want %t", situation, !stalled, stalled)
			}
		}
		want("without a request", time.Minute, false)
		resume := make(chan struct{})
		w.before = func() { <-resume }
		w.Request()
		want("during a slow round", stalledAfter/2, false)
		want("during a round that hangs", stalledAfter, true)
		close(resume)
		want("after that round", minSampleGap, false)

		healthy := prepared(func(string) [][]byte {
			return texts("0/64", "000000030000000000000001", "16777216", "8192", "20:20:", "20")
		})
		w.p.be(nil)
		w.invalidate("p")
		w.Request()
		want("after a failed login", 2*minSampleGap, true)
		w.p.be(healthy)
		want("before the next attempt", reconnectDelay, true)
		want("after the attempt that Stalled has requested", 2*minSampleGap, false)
	})
}

// commit gives the primary a new position and snapshot.
func (w *pair) commit(lsn cluster.LSN, snapshot string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.primary, w.mu.snapshot = lsn, snapshot
}

// TestWALWithoutCommits checks that a standby need not replay WAL that follows the last commit.
func TestWALWithoutCommits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		want := func(situation string, commits, wal bool) {
			t.Helper()
			round := w.Mark() + 1
			w.Request()
			pass(3 * minSampleGap)
			if r := replayed(w.Samples(), "s"); r.CommitRound >= round != commits || r.Round >= round != wal {
				t.Errorf("%s: in round %d, the standby has %+v; want the commits: %t, all WAL: %t", situation, round, r, commits, wal)
			}
		}
		w.set(100, 100)
		want("at first", true, true)
		w.set(200, 100)
		want("after WAL of an open transaction", true, false)
		w.commit(300, "10:20:10")
		want("after a commit that changes neither xmin nor xmax", false, false)
		w.set(400, 300)
		want("after the replay of that commit", true, false)
		w.invalidate("p")
		want("on a new connection to the primary", false, false)
		w.commit(500, "20:20:")
		want("after the last commit", false, false)
		w.mu.Lock()
		w.mu.xmin = "20"
		w.mu.Unlock()
		want("after all transactions have ended on the standby", true, false)
	})
}

// TestSamplerClosesIdleConnections checks that CloseIdle closes only unused connections, and discards the
// standby's position with them.
func TestSamplerClosesIdleConnections(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newPair(t)
		w.set(100, 100)
		for i, idle := range []time.Duration{4 * time.Second, 5 * time.Second, 0} {
			w.Request()
			pass(idle)
			w.CloseIdle(5 * time.Second)
			pass(time.Second)
			want := idle < 5*time.Second
			known := replayed(w.Samples(), "s").Backend != ""
			for _, a := range *w.readers.Load() {
				if a.connected.Load() != want || known != want {
					t.Errorf("step %d: connected to %s: %t, position known: %t, want %t", i, a.name, a.connected.Load(), known, want)
				}
			}
		}
		if n := w.s.dials.Load(); n != 2 {
			t.Errorf("%d connections to the standby, want 2", n)
		}
	})
}
