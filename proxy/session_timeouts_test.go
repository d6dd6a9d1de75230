package proxy

import (
	"context"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

func TestCheckTimeouts(t *testing.T) {
	const s = int64(time.Second)
	all := LimitConfig{Query: 10 * time.Second, Transaction: 30 * time.Second, IdleInTransaction: 20 * time.Second, Idle: time.Minute}
	at := func(state sessionState, since, transaction int64) activity {
		return activity{state, since * s, transaction * s}
	}
	for _, c := range []struct {
		name      string
		entry     LimitConfig
		activity  activity
		cancelled int64 // start of the canceled statement, in seconds; when is the time of the cancel
		when      int64
		now       int64 // in seconds
		want      string
		next      int64 // in seconds; -1 means never
	}{
		{"idle", all, at(stateIdle, 100, 0), 0, 0, 120, "", 160},
		{"idle for too long", all, at(stateIdle, 100, 0), 0, 0, 160, "end idle", 160},
		{"no bound for idle", LimitConfig{Query: 1}, at(stateIdle, 100, 0), 0, 0, 999, "", -1},
		{"a statement", all, at(stateActive, 100, 0), 0, 0, 109, "", 110},
		{"a long one", all, at(stateActive, 100, 0), 0, 0, 110, "cancel query", 110},
		{"cancelled", all, at(stateActive, 100, 0), 100, 110, 110, "", 110},
		{"cancelled a second ago", all, at(stateActive, 100, 0), 100, 110, 111, "cancel query", 111},
		{"cancelled in vain", all, at(stateActive, 100, 0), 100, 110, 115, "end query", 115},
		{"the next one after a cancelled one", all, at(stateActive, 111, 0), 100, 110, 117, "", 121},
		{"and it is long, too", all, at(stateActive, 111, 0), 100, 110, 121, "cancel query", 121},
		{"held", all, at(stateQueued, 100, 0), 0, 0, 999, "", -1},
		{"in a transaction", all, at(stateInTransaction, 105, 100), 0, 0, 106, "", 125},
		{"idle in it", all, at(stateInTransaction, 105, 100), 0, 0, 125, "end idle_in_transaction", 125},
		{"a long transaction", all, at(stateInTransaction, 125, 100), 0, 0, 131, "end transaction", 131},
		// this timeout expired first
		{"both", all, at(stateInTransaction, 109, 100), 0, 0, 140, "end idle_in_transaction", 140},
		{"a statement in a transaction", all, at(stateActive, 125, 100), 0, 0, 129, "", 130},
		{"in a long one", all, at(stateActive, 125, 100), 0, 0, 130, "cancel transaction", 130},
		{"which does not end", all, at(stateActive, 125, 100), 125, 130, 135, "end transaction", 135},
		{"a pipeline without Sync", all, at(stateInTransaction, 100, 0), 0, 0, 120, "end idle_in_transaction", 120},
		{"no bounds", LimitConfig{MaxClients: 1}, at(stateInTransaction, 100, 100), 0, 0, 999, "", -1},
	} {
		w := &sessionTimeouts{entry: &c.entry, cancelled: c.cancelled * s, cancelledAt: c.when * s}
		v, next := w.check(c.activity, c.now*s)
		got := string(v.limit)
		if v.cancel {
			got = "cancel " + got
		} else if got != "" {
			got = "end " + got
		}
		want := c.next * s
		if c.next < 0 {
			want = never
		}
		if got != c.want || next != want {
			t.Errorf("%s: %q, next look at %v, want %q, %v", c.name, got, time.Duration(next), c.want, time.Duration(want))
		}
	}
}

func TestClock(t *testing.T) {
	var c activityClock
	now := int64(time.Hour)
	tick := func() int64 { now += int64(time.Second); return now }
	want := func(since, transaction int64) {
		t.Helper()
		if c.since.Load() != since || c.transaction.Load() != transaction {
			t.Errorf("since %d, transaction %d, want %d, %d", c.since.Load(), c.transaction.Load(), since, transaction)
		}
	}
	first := now
	c.note(now, stateQueued, stateIdle, false)
	want(first, 0)
	tick()
	c.note(now, stateIdle, stateIdle, false) // an incomplete message has arrived
	want(first, 0)
	own := tick()
	c.answeredLocally = true
	c.note(now, stateIdle, stateIdle, false)
	want(own, 0)
	asked := tick()
	c.note(now, stateIdle, stateActive, false)
	want(asked, 0)
	tick()
	c.answeredLocally = true
	c.note(now, stateActive, stateActive, false) // another part of the response has arrived
	want(asked, 0)
	began := tick()
	c.answered = true
	c.note(now, stateActive, stateInTransaction, true)
	want(began, began)
	next := tick()
	c.note(now, stateInTransaction, stateActive, true)
	want(next, began)
	last := tick()
	c.answered = true
	c.note(now, stateActive, stateActive, true) // the server is now running the next statement of a pipeline
	want(last, began)
	chained := tick()
	c.answered, c.committed = true, true
	c.note(now, stateActive, stateInTransaction, true)
	want(chained, chained)
	ended := tick()
	c.note(now, stateInTransaction, stateIdle, false)
	want(ended, 0)
}

// TestEnforce checks which sessions are ended, and when, if they stay in one state for a long time.
func TestEnforce(t *testing.T) {
	bound := LimitConfig{
		User: "bound", Query: time.Second, Transaction: 3 * time.Second, IdleInTransaction: 2 * time.Second, Idle: time.Minute,
	}
	for _, c := range []struct {
		state       sessionState
		transaction bool
		after       time.Duration // earliest time at which the session may be ended
		want        string
	}{
		{stateIdle, false, time.Minute, "57P05 pgproxy: terminating connection: idle for longer than 1m0s"},
		{stateInTransaction, true, 2 * time.Second, "25P03 pgproxy: terminating connection: idle in a transaction for longer than 2s"},
		{
			stateActive, false, time.Second + cancelGrace,
			"57014 pgproxy: terminating connection: a statement ran for longer than 1s, and the server did not cancel it: its outcome is unknown",
		},
		{
			stateActive, true, time.Second + cancelGrace,
			"57014 pgproxy: terminating connection: a statement ran for longer than 1s, and the server did not cancel it: its outcome is unknown",
		},
	} {
		t.Run(fmt.Sprint(c.state, c.transaction), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newTest(t, configWith(t, bound), newFakeCluster(testState("h:1")), Deps{}).Upstream
				defer enforcing(t, u)()
				var free []*clientSession
				for state := stateIdle; state <= stateQueued; state++ {
					s, _ := fakeSession(t, u, "free", state, c.transaction)
					free = append(free, s)
				}
				began := time.Now()
				s, conn := fakeSession(t, u, "bound", c.state, c.transaction)
				for !s.isOver() {
					advance(minSweep / 2)
				}
				late := time.Since(began) - c.after
				var buf []byte
				typ, body, err := pgwire.ReadMessage(conn, &buf, 1000)
				if typ != pgwire.ErrorResponse || err != nil {
					t.Errorf("message %q, %v", typ, err)
				}
				got := fmt.Sprintf("%s %s", pgwire.ErrorField(body, 'C'), pgwire.ErrorField(body, 'M'))
				if got != c.want || late < 0 || late > 3*minSweep {
					t.Errorf("%q, %v late, want %q", got, late, c.want)
				}
				if !s.mu.core.Closed() {
					t.Error("the session goes on")
				}
				for _, s := range free {
					if s.mu.core.Closed() {
						t.Errorf("a session without limits was ended that is %v", s.state.Load())
					}
				}
			})
		})
	}
}

func configWith(t *testing.T, entries ...LimitConfig) Config {
	cfg := testConfig(t)
	cfg.Limits = entries
	return cfg
}

// fakeSession returns a session that reports the given state and does nothing. client is the client's end of
// its connection.
func fakeSession(t *testing.T, u *Upstream, user string, state sessionState, transaction bool) (s *clientSession, client net.Conn) {
	t.Helper()
	near, client := tcpPair(t)
	c := testClient(user)
	c.watch(t, u.server.leastLoadedLoop(), near)
	s = u.newSession(t.Context(), c)
	s.cancelKey = u.server.cancels.Register(0, false, s, u.cluster.Cancels)
	c.upstream = u
	if err := u.server.countClient(c); err != nil {
		t.Fatal(err)
	}
	u.server.conns.Add(1)
	s.watchClient()
	s.state.store(state)
	if transaction {
		s.clock.transaction.Store(monotonic.Now())
	}
	u.add(s)
	return s, client
}

// isOver waits until all due work has finished, and then reports whether the session has ended.
func (s *clientSession) isOver() bool {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.over()
}

// enforcing runs enforceLimits for sessions whose event loop is not running. Errors for their clients stay in
// the socket buffers.
func enforcing(t *testing.T, u *Upstream) (stop func()) {
	t.Helper()
	l, err := newEventLoop(0)
	if err != nil {
		t.Fatal(err)
	}
	u.server.loops = []*eventLoop{l}
	ctx, cancel := context.WithCancel(t.Context())
	enforced := make(chan struct{})
	go func() { u.enforceLimits(ctx); close(enforced) }()
	return func() {
		cancel()
		<-enforced
		_ = l.Run(ctx) // Run returns at once and closes the loop
	}
}

// TestLimitsChange adds and removes limits while sessions are running.
func TestLimitsChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newTest(t, configWith(t), newFakeCluster(testState("h:1")), Deps{}).Upstream
		defer enforcing(t, u)()
		s, _ := fakeSession(t, u, "u", stateIdle, false)
		advance(time.Hour)
		if s.isOver() {
			t.Fatal("ended without a limit")
		}
		u.setLimits([]LimitConfig{{Idle: 3 * time.Hour}})
		advance(time.Hour)
		u.setLimits(nil)
		advance(2 * time.Hour)
		if s.isOver() {
			t.Fatal("ended by a limit that is not in force any more")
		}
		u.setLimits([]LimitConfig{{User: "another", Idle: time.Second}, {Idle: 5 * time.Hour}})
		advance(time.Hour - time.Second)
		if s.isOver() {
			t.Fatal("ended by a limit of somebody else")
		}
		advance(2 * time.Second)
		if !s.isOver() {
			t.Error("not ended after 5 hours")
		}
	})
}

// TestStalled checks the `stalled` timeout for a client that reads a little at times and then stops.
func TestStalled(t *testing.T) {
	const s = int64(time.Second)
	w := &sessionTimeouts{entry: &LimitConfig{Stalled: 60 * time.Second}}
	for i, c := range []struct {
		now           int64
		writes, taken uint64
		late          bool
		next          int64
	}{
		{100, 1, 0, false, 115},
		{115, 1, 0, false, 130},
		{159, 1, 0, false, 160},
		{160, 1, 0, true, 160},
		{160, 1, 1, false, 175}, // the client has read one byte
		{219, 1, 1, false, 220},
		{219, 3, 1, false, 234}, // one write has ended and the next has begun
		{279, 3, 1, true, 279},
	} {
		if late, next := w.stalled(c.writes, c.taken, c.now*s); late != c.late || next != c.next*s {
			t.Errorf("%d: late %v, next %v, want %v, %d s", i, late, time.Duration(next), c.late, c.next)
		}
	}
}
