package watchdog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

const (
	// writeTimeout is how long a write to the leader's own log may take. Heartbeats do
	// not touch the disk: a leader whose disk hangs would lead for ever.
	writeTimeout = 2 * time.Second
	// writeGrace is the part of it that is kept for a second look.
	writeGrace = 500 * time.Millisecond
	// aloneWait is how long a member that is alone waits before it says again that its disk hangs.
	standaloneWriteTimeout = time.Minute
	// writeInterval is how often an idle leader writes something to find that out.
	writeInterval = 3 * time.Second
)

// leadership is one time that this member leads. All of it is forgotten when it ends.
type leadership struct {
	w                 *Watchdog
	n                 *node
	term              uint64
	since             time.Time // when others could first report to it
	done              <-chan struct{}
	end               context.CancelFunc
	wg                sync.WaitGroup
	quorum            quorumRounds
	membershipWake    chan struct{} // capacity 1: membership may have to change
	handoverCandidate chan string   // capacity 1: a member that hears another one which this leader may not hear
	wrote             bool          // an entry of this leadership was committed and applied; of run

	mu struct {
		sync.Mutex
		grantor  *lease.Grantor
		members  map[string]*memberContact // by name
		hardware []string                  // of all links ever reported, sorted
		joining  map[string]joinRequest
	}
}

// memberContact is what a leader has from one member.
type memberContact struct {
	report         cluster.Reported
	id             string
	address        string // where it says that it listens
	bootID         string
	seq            uint64 // of its last request
	reportSeq      uint64 // of report
	previousBootID string // boot of the process before, whose late requests are dropped
	lastRequestAt  time.Time
}

// followLeader keeps up with who leads. It reads what raft tells at once: raft waits
// for that.
func (w *Watchdog) followLeader(ctx context.Context) {
	n := w.node.Load()
	var l *leadership
	var starting sync.WaitGroup
	defer starting.Wait()
	stop := func() {
		if l == nil {
			return
		}
		l.end()
		w.leader.CompareAndSwap(l, nil)
		w.log.Info("watchdog: leads no more", "term", l.term)
		l = nil
	}
	defer stop()
	var known string
	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-n.leadershipCh:
			stop()
			if leads {
				leading, end := context.WithCancel(ctx)
				begun := w.newLeadership(n, leading.Done(), end)
				starting.Go(func() { begun.run(leading) })
				l = begun
			}
		case <-n.leaderObservations:
			_, id := n.raft.LeaderWithID()
			if name := nameOf(id); name != known {
				known = name
				w.logLeader(name, n.raft.CurrentTerm())
			}
		}
		w.leaderChanged.Notify()
		w.Nudge()
	}
}

// logLeader logs who leads; this member's own leadership is logged when it may act.
func (w *Watchdog) logLeader(name string, term uint64) {
	switch name {
	case "":
		w.log.Warn("watchdog: nobody leads", "term", term)
	case w.deps.Name:
	default:
		w.log.Info("watchdog: follows", "leader", name, "term", term)
	}
}

func (w *Watchdog) newLeadership(n *node, over <-chan struct{}, end context.CancelFunc) *leadership {
	l := &leadership{
		w: w, n: n, done: over, end: end, term: n.raft.CurrentTerm(),
		membershipWake: make(chan struct{}, 1), handoverCandidate: make(chan string, 1),
	}
	l.quorum.wake = make(chan struct{}, 1)
	l.mu.grantor = lease.NewGrantor(w.cfg.Lease, l.term, time.Now())
	l.mu.members = map[string]*memberContact{}
	l.mu.joining = map[string]joinRequest{}
	return l
}

// run is the leadership until ctx ends. Nothing is granted or answered before the
// State has all that earlier leaders committed, which the first barrier shows.
func (l *leadership) run(ctx context.Context) {
	defer l.wg.Wait()
	if !l.canWrite(ctx) {
		return
	}
	w := l.w
	l.since = time.Now() // not before: whoever could not report yet is not silent
	w.leader.Store(l)
	if ctx.Err() != nil { // it ended meanwhile
		w.leader.CompareAndSwap(l, nil)
		return
	}
	w.log.Info("watchdog: leads", "term", l.term, "epoch", w.State().Epoch)
	w.leaderChanged.Notify()
	w.Nudge()
	l.wg.Go(func() { l.runQuorumRounds(ctx) })
	l.wg.Go(func() { l.runMembership(ctx) })
	l.wg.Go(func() { l.runHandover(ctx) })
	t := time.NewTicker(writeInterval)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
			if !l.canWrite(ctx) {
				return
			}
		}
	}
}

// canWrite reports whether an entry of this leadership could be committed. When it could
// not and raft still leads, this member ends: another can write. A process that was
// paused finds its timer over at once, so it tries once more before it believes that.
// A member that is alone waits for its disk: its clients would have nobody else.
func (l *leadership) canWrite(ctx context.Context) bool {
	ok, hangs := l.commitBarrier(ctx, writeTimeout-writeGrace)
	if hangs {
		ok, hangs = l.commitBarrier(ctx, writeGrace)
	}
	for hangs && len(l.n.servers()) < 2 {
		l.w.log.Warn("watchdog: the disk of data_dir takes no writes")
		ok, hangs = l.commitBarrier(ctx, standaloneWriteTimeout)
	}
	if hangs {
		l.w.fail(fmt.Errorf("this member leads, and could not write to its log within %v", writeTimeout))
	}
	return ok
}

// write commits an entry; hangs: it was not committed in time, and raft still leads.
func (l *leadership) commitBarrier(ctx context.Context, within time.Duration) (ok, hangs bool) {
	done := make(chan error, 1)
	// Not waited for at the end: it may hang with the disk. Shutdown of raft ends it.
	go func() { done <- l.n.write(func() raft.Future { return l.n.raft.Barrier(within) }) }()
	timeout := time.NewTimer(within)
	defer timeout.Stop()
	select {
	case <-ctx.Done():
		return false, false
	case err := <-done:
		switch {
		case err == nil:
			l.wrote = true
			return l.n.leads(l.term), false
		case errors.Is(err, raft.ErrLeadershipTransferInProgress):
			if l.wrote {
				return true, false
			}
			select { // one that an earlier leadership began ends within that
			case <-ctx.Done():
				return false, false
			case <-time.After(l.w.cfg.Heartbeat):
				return l.commitBarrier(ctx, within)
			}
		case !errors.Is(err, raft.ErrEnqueueTimeout):
			return false, false // raft says so itself soon
		}
	case <-timeout.C:
	}
	return false, l.n.leads(l.term)
}

// Leading returns the term of this member's leadership and since when others can report to it.
// ok is false when it does not lead, or when its State may lack what an earlier leader wrote.
func (w *Watchdog) Leading() (term uint64, since time.Time, ok bool) {
	l := w.leader.Load()
	if l == nil {
		return 0, time.Time{}, false
	}
	return l.term, l.since, true
}

// LeaderChanged returns a channel that is closed when another member leads, or none,
// or this one begins or ends to.
func (w *Watchdog) LeaderChanged() <-chan struct{} { return w.leaderChanged.Next() }

// leaderAddress returns where the leader is, as raft knows it; "" none.
func (w *Watchdog) leaderAddress() raft.ServerAddress {
	n := w.node.Load()
	if n == nil {
		return ""
	}
	a, _ := n.raft.LeaderWithID()
	return a
}

// quorum reports whether this member knows a leader, which only a majority makes.
func (w *Watchdog) quorum() bool { return w.leaderAddress() != "" }

// Transfer hands the leadership to another member. The caller drops the virtual
// addresses first: for a moment two members may think that they lead.
func (w *Watchdog) Transfer(ctx context.Context) error {
	n, l := w.node.Load(), w.leader.Load()
	if n == nil || l == nil || len(n.servers()) < 2 {
		return nil
	}
	for {
		done := make(chan error, 1)
		go func() { done <- n.raft.LeadershipTransfer().Error() }() // ends by itself after one election timeout
		var err error
		select {
		case <-ctx.Done():
			return fmt.Errorf("hand over the leadership: %w", ctx.Err())
		case err = <-done:
		}
		if err == nil || !n.leads(l.term) {
			return nil
		}
		select { // the others were too busy, or the last attempt is not quite over
		case <-ctx.Done():
			return fmt.Errorf("hand over the leadership: %w", err)
		case <-time.After(w.cfg.Heartbeat / 4):
		}
	}
}
