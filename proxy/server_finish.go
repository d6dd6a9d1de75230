package proxy

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// An address can leave this host only at a moment when none of its sessions is in a transaction. A drain
// creates such a moment, but it delays every client on the address for as long as the longest transaction
// runs. FinishTransactions therefore serves clients normally while a long transaction is running, and drains
// only when the drain is likely to be short.
//
// Long transactions that overlap would leave no such time. A session is therefore parked, which means that it
// starts no further transaction, in two cases:
//
//  1. Its transaction has outlasted a drain.
//  2. Its transaction is long, and the remaining time is less than twice its age. Another transaction of that
//     length would risk being cut off.

const (
	// finishCheckInterval is how often FinishTransactions examines the sessions between drains.
	finishCheckInterval = 20 * time.Millisecond
	// youngTransaction is the age up to which a transaction is expected to end soon.
	youngTransaction = 100 * time.Millisecond
)

// Finish selects the sessions and the time limits for FinishTransactions.
type Finish struct {
	// Addrs returns the local addresses whose sessions must finish. If it is nil, all sessions must.
	Addrs func() []netip.Addr
	Limit time.Duration // longest time that FinishTransactions takes
	Hold  time.Duration // longest time for which one drain delays the clients
}

// FinishTransactions waits until none of the selected sessions is in a transaction, and then keeps them from
// starting one. It returns the number of sessions that are still busy when f.Limit has
// passed or ctx is canceled. To end the drain, call Leave, LeaveAll or ResumeAddrs. Calls must not overlap.
func (s *Server) FinishTransactions(ctx context.Context, f Finish) (unfinished int) {
	ctx, cancel := context.WithTimeout(ctx, f.Limit)
	defer cancel()
	f.Hold = min(max(f.Hold, youngTransaction), f.Limit/2)
	w := &finisher{Finish: f, server: s, lastDrain: time.Now().Add(f.Limit - f.Hold), parked: make(map[*client]bool)}
	for {
		w.awaitShortTransactions(ctx)
		hold, done := context.WithTimeout(ctx, f.Hold)
		if time.Now().After(w.lastDrain) {
			hold = ctx
		}
		busy := s.drain(hold, w.selected())
		done()
		if len(busy) == 0 || ctx.Err() != nil {
			return len(busy)
		}
		for _, cs := range busy {
			w.parked[cs.client] = true
		}
		s.replaceDrain(w.onlyParked())
	}
}

// finisher is the state of one call of FinishTransactions.
type finisher struct {
	Finish
	server    *Server
	lastDrain time.Time // latest start of a drain
	parked    map[*client]bool
}

// selected returns a drain that covers all selected sessions.
func (w *finisher) selected() *addrDrain {
	st := newAddrDrain()
	if st.all = w.Addrs == nil; !st.all {
		st.addrs = w.Addrs()
	}
	return st
}

// onlyParked returns a drain that covers the parked sessions.
func (w *finisher) onlyParked() *addrDrain {
	st := newAddrDrain()
	st.clients = maps.Clone(w.parked)
	return st
}

// awaitShortTransactions returns when a drain is worth trying: all running transactions are young, or none has
// been long for the time w.Hold. It returns at w.lastDrain at the latest.
func (w *finisher) awaitShortTransactions(ctx context.Context) {
	tick := time.NewTicker(finishCheckInterval)
	defer tick.Stop()
	for lastLong := time.Now(); time.Now().Before(w.lastDrain); {
		switch oldest, long := w.examine(); {
		case long:
			lastLong = time.Now()
		case oldest < youngTransaction || time.Since(lastLong) >= w.Hold:
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// examine returns the age of the oldest transaction, and whether any transaction is long or belongs to a parked
// session. It parks sessions by rule 2.
func (w *finisher) examine() (oldest time.Duration, long bool) {
	before := len(w.parked)
	for _, cs := range w.server.busySessions(w.selected()) {
		age := cs.activity().workAge(monotonic.Now())
		if age > w.Hold && 2*age > time.Until(w.lastDrain) {
			w.parked[cs.client] = true
		}
		oldest, long = max(oldest, age), long || age > w.Hold || w.parked[cs.client]
	}
	if len(w.parked) > before {
		w.server.replaceDrain(w.onlyParked())
	}
	return oldest, long
}

// workAge returns the age of the open transaction block, or else of the running or waiting statement. It
// returns 0 for an idle session.
func (a activity) workAge(now int64) time.Duration {
	switch {
	case a.transaction != 0:
		return time.Duration(now - a.transaction)
	case a.state != stateIdle:
		return time.Duration(now - a.since)
	}
	return 0
}
