package watchdog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

const (
	// writeTimeout limits the wait for Raft to accept a change of the membership, and a test write to data_dir.
	writeTimeout = 2 * time.Second
	// stallCheck is how often the leader looks for a hanging write of its own.
	stallCheck = 250 * time.Millisecond
	// writeInterval is how often the leader commits an empty entry to detect a hung disk.
	writeInterval = timing.MarksInterval
)

// leadership holds the leader's state for one Raft term. It is discarded when this member stops being the
// leader.
type leadership struct {
	w              *Watchdog
	n              *node
	term           uint64
	since          time.Time // when this leader began to accept reports
	done           <-chan struct{}
	end            context.CancelFunc
	wg             sync.WaitGroup
	quorum         quorumRounds
	membershipWake chan struct{} // wakes runMembership; capacity 1
	// handoverCandidate sends runHandover the name of a member that might take over as leader, because it
	// reaches a peer that has lost contact with this leader. The channel's capacity is 1.
	handoverCandidate chan string
	// wrote is true after an entry of this term has been committed and applied. Only run's goroutine uses it.
	wrote bool
	// failsOver is true while an entry is being committed for which answersFailure is true.
	failsOver atomic.Bool
	// changing keeps applyMembership from restoring a vote that leave is withdrawing.
	changing sync.Mutex
	// admitting keeps two guests from being admitted under one name at the same time.
	admitting sync.Mutex

	mu struct {
		sync.Mutex
		grantor  *lease.Grantor
		members  map[string]*memberContact // by member name
		hardware []string                  // sorted MAC addresses of all virtual IP interfaces ever reported
		joining  map[string]joinRequest
		leftBoot string // ID of the last process that has handed back its vote
	}
}

// memberContact is the leader's record of one member's requests and latest report.
type memberContact struct {
	report    cluster.Reported
	id        string
	address   string // listen address that the member reported
	bootID    string
	seq       uint64 // sequence number of the last lease request
	reportSeq uint64 // sequence number of the stored report
	// previousBootID identifies the member's previous process, whose delayed requests are rejected while the
	// current one sends its own.
	previousBootID string
	lastRequestAt  time.Time
	steadySince    time.Time // end of the last gap between the lease requests
}

// followLeader tracks leader changes until ctx ends, and starts and ends this member's leadership. Its loop
// must do nothing slow, because Raft waits until its notifications are read.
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
		w.log.Info("watchdog: this member is no longer the leader", "term", l.term)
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

// logLeader logs a change of the leader. It logs nothing if this member is the new leader, because
// leadership.run does so once the member is ready to lead.
func (w *Watchdog) logLeader(name string, term uint64) {
	switch name {
	case "":
		w.log.Warn("watchdog: there is no leader", "term", term)
	case w.deps.Name:
	default:
		w.log.Info("watchdog: following a new leader", "leader", name, "term", term)
	}
}

func (w *Watchdog) newLeadership(n *node, over <-chan struct{}, end context.CancelFunc) *leadership {
	l := &leadership{
		w: w, n: n, done: over, end: end, term: n.raft.CurrentTerm(),
		membershipWake: make(chan struct{}, 1), handoverCandidate: make(chan string, 1),
	}
	l.quorum.wake = make(chan struct{}, 1)
	l.mu.grantor = lease.NewGrantor(w.timers.Lease(), l.term, time.Now())
	l.mu.members = map[string]*memberContact{}
	l.mu.joining = map[string]joinRequest{}
	return l
}

// run performs the leader's work until ctx ends. It first commits a raft.Barrier, so that the cluster state
// includes everything that earlier leaders committed, and raises a low format level. Until then, this member grants
// no leases and handles no calls as the leader.
func (l *leadership) run(ctx context.Context) {
	defer l.wg.Wait()
	l.wg.Go(func() { l.watchDisk(ctx) })
	if !l.canWrite(ctx) || !l.reachMinFormat(ctx) {
		return
	}
	w := l.w
	l.mu.Lock()
	l.mu.grantor.Inherit(w.State().Marks.Lease)
	l.mu.Unlock()
	// A member that has not reported yet counts as silent since l.since, so set that time only now that this
	// leader can accept reports.
	l.since = time.Now()
	w.leader.Store(l)
	if ctx.Err() != nil { // the leadership ended in the meantime
		w.leader.CompareAndSwap(l, nil)
		return
	}
	w.log.Info("watchdog: this member is now the leader", "term", l.term, "epoch", w.State().Epoch)
	w.leaderChanged.Notify()
	w.Nudge()
	l.wg.Go(func() { l.runQuorumRounds(ctx) })
	l.wg.Go(func() { l.runMembership(ctx) })
	l.wg.Go(func() { l.runHandover(ctx) })
	l.wg.Go(func() { l.runMarks(ctx) })
	l.wg.Go(func() { l.resignIfUseless(ctx) })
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

// watchDisk stops the member if its own write to the Raft log hangs for too long, so that another one can take over.
// Heartbeats and leases need no disk, so the other members would not notice it. One of at most two voters keeps
// waiting, because no other member could lead without it. watchDisk returns when ctx ends.
func (l *leadership) watchDisk(ctx context.Context) {
	w := l.w
	// Two checks must agree, because the first may only mean that the process was paused.
	for overdue := false; ctx.Err() == nil; sleep.For(ctx, stallCheck) {
		limit := w.tolerant().DiskStall()
		if w.leader.Load() != l || l.failsOver.Load() || w.State().Operation.BarrierBegun() {
			limit = w.timers.LeaderWrite()
		}
		before := overdue
		if overdue = w.disk.hanging() >= limit && len(w.Voters()) > 2 && l.n.leads(l.term); overdue && before {
			w.fail(fmt.Errorf("this member is the leader and could not write to its Raft log within %v", limit))
			return
		}
	}
}

// canWrite commits a raft.Barrier entry, however long that takes, and reports whether the leadership can continue.
func (l *leadership) canWrite(ctx context.Context) bool {
	done := make(chan error, 1)
	// This goroutine is not awaited, because it blocks while the disk hangs. It ends when Raft shuts down.
	go func() { done <- l.n.write(func() raft.Future { return l.n.raft.Barrier(writeTimeout) }) }()
	var err error
	select {
	case <-ctx.Done():
		return false
	case err = <-done:
	}
	switch {
	case err == nil:
		l.wrote = true
	case !errors.Is(err, raft.ErrLeadershipTransferInProgress) && !errors.Is(err, raft.ErrEnqueueTimeout):
		return false // Raft will report the lost leadership shortly
	case !l.wrote:
		// This leader has not committed an entry yet, so it must retry. A transfer that blocks the write began in an
		// earlier term and ends within one heartbeat timeout.
		sleep.For(ctx, l.w.timers.Heartbeat())
		return l.canWrite(ctx)
	}
	return l.n.leads(l.term)
}

// Leading returns the term in which this member is the leader, and the time at which it began to accept
// reports. ok is false if this member is not the leader, or has not yet applied all entries of earlier
// leaders.
func (w *Watchdog) Leading() (term uint64, since time.Time, ok bool) {
	l := w.leader.Load()
	if l == nil || w.Split() != "" {
		return 0, time.Time{}, false
	}
	return l.term, l.since, true
}

// LeaderChanged returns a channel that is closed when the leader changes or is lost, or when this member's
// own leadership starts or ends.
func (w *Watchdog) LeaderChanged() <-chan struct{} { return w.leaderChanged.Next() }

// leaderAddress returns the Raft address of the current leader, or "" if none is known.
func (w *Watchdog) leaderAddress() raft.ServerAddress {
	n := w.node.Load()
	if n == nil {
		return ""
	}
	a, id := n.raft.LeaderWithID()
	if string(id) == n.id {
		return w.ownAddress(n)
	}
	return a
}

// quorum reports whether this member knows a leader, which implies that a majority is connected.
func (w *Watchdog) quorum() bool { return w.leaderAddress() != "" }

// Transfer transfers the leadership to another member. It does nothing if this member is not the leader or is
// the only member. The caller must release its virtual IPs first, because two members may briefly both
// consider themselves the leader.
func (w *Watchdog) Transfer(ctx context.Context) error {
	n, l := w.node.Load(), w.leader.Load()
	if n == nil || l == nil || len(w.Voters()) < 2 {
		return nil
	}
	for {
		done := make(chan error, 1)
		// This goroutine does not leak, because Raft abandons a transfer after an election timeout.
		go func() { done <- n.raft.LeadershipTransfer().Error() }()
		var err error
		select {
		case <-ctx.Done():
			return fmt.Errorf("transfer leadership: %w", ctx.Err())
		case err = <-done:
		}
		if err == nil || !n.leads(l.term) {
			return nil
		}
		// Wait and retry the transfer. The other members may have been busy, or the last attempt may still be
		// finishing.
		if !sleep.For(ctx, w.timers.Heartbeat()/4) {
			return fmt.Errorf("transfer leadership: %w", err)
		}
	}
}
