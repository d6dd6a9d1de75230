package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// stallWait is how long a standby may confirm nothing while WAL is waiting for it.
const stallTimeout = 3 * time.Second

// senderWatch is what the agent remembers between two looks at the WAL senders.
type senderWatch struct {
	stalls      stalls
	commit      string    // transaction ID of the oldest commit that waits for a standby, or ""
	commitSince time.Time // since when that has been the oldest
	stuck       []int     // the result of stuckSenders at the previous look
}

// oldestCommitQuery finds the transaction that has waited longest for a synchronous standby.
const oldestCommitQuery = `SELECT (SELECT backend_xid FROM pg_stat_activity WHERE wait_event = 'SyncRep' ORDER BY age(backend_xid) DESC LIMIT 1)`

// watchSenders marks the senders in v whose standbys have stalled, and ends those that are stuck.
func (a *Agent) watchSenders(ctx context.Context, w *senderWatch, v *GuaranteeView, flushed cluster.LSN) error {
	now, commit := time.Now(), ""
	if w.stalls.replayLags(v.Senders, now) {
		row, err := query(ctx, &a.localConn, oldestCommitQuery)
		if err != nil {
			return fmt.Errorf("look for commits that wait: %w", err)
		}
		commit = row[0]
	}
	if commit != w.commit || commit == "" {
		w.commit, w.commitSince = commit, now
	}
	w.stalls = w.stalls.next(v.Senders, flushed, now.Sub(w.commitSince) >= stallTimeout, now)
	for i := range v.Senders {
		v.Senders[i].Stalled = w.stalls.stalled(&v.Senders[i], now)
	}
	var err error
	before := w.stuck
	w.stuck = v.stuckSenders()
	for _, pid := range w.stuck {
		if slices.Contains(before, pid) { // a sender that runs has had time to reload its configuration
			err = errors.Join(err, a.endStuckSender(pid))
		}
	}
	return err
}

// endStuckSender ends a WAL sender, even one that a signal has stopped. Its standby connects again.
func (a *Agent) endStuckSender(pid int) error {
	own, err := pgproc.In(a.dataDir())
	if err != nil || !slices.Contains(own, pid) { // a server in a container numbers its processes differently
		return err
	}
	a.log.Warn("end the WAL sender of a stalled standby, because commits still wait for it", "pid", pid)
	return errors.Join(signal(pid, syscall.SIGTERM), signal(pid, syscall.SIGCONT))
}

// stalls tracks whether the standbys of a primary make progress, by the process ID of the WAL sender. A connection that is listed
// as streaming says nothing about that: it stays listed until wal_sender_timeout.
type stalls map[int]progress

// progress is what is known about the receiver of one WAL sender.
type progress struct {
	flush, replay           cluster.LSN
	flushSince, replaySince time.Time // when each position last advanced, or had nothing to catch up with
	// replayTo is set once a commit has waited in vain for the standby's replay. The standby stays stalled until it has
	// replayed that far, because commits stop waiting for it as soon as it is replaced.
	replayTo cluster.LSN
}

// next returns the progress after a look at the senders. flushed is the end of the primary's flushed WAL, and commitWaits says
// that one commit has waited for a standby for stallWait.
func (all stalls) next(senders []Sender, flushed cluster.LSN, commitWaits bool, now time.Time) stalls {
	next := make(stalls, len(senders))
	for _, s := range senders {
		p, known := all[s.PID]
		if !known || s.Flush != p.flush || s.Flush >= flushed {
			p.flush, p.flushSince = s.Flush, now
		}
		if !known || s.Replay != p.replay || s.Replay >= s.Flush {
			p.replay, p.replaySince = s.Replay, now
		}
		switch {
		case s.Replay >= p.replayTo && commitWaits && s.Priority > 0 && now.Sub(p.replaySince) >= stallTimeout:
			p.replayTo = s.Flush
		case s.Replay >= p.replayTo:
			p.replayTo = 0
		}
		next[s.PID] = p
	}
	return next
}

// stalled reports whether the receiver of a sender has stopped confirming.
func (all stalls) stalled(s *Sender, now time.Time) bool {
	p, known := all[s.PID]
	return known && (now.Sub(p.flushSince) >= stallTimeout || p.replayTo != 0)
}

// replayLags reports whether a standby that commits wait for has WAL that it does not replay. Only then is it worth
// searching the server's sessions for a commit that waits.
func (all stalls) replayLags(senders []Sender, now time.Time) bool {
	return slices.ContainsFunc(senders, func(s Sender) bool {
		p, known := all[s.PID]
		return known && s.Priority > 0 && now.Sub(p.replaySince) >= guaranteeInterval
	})
}
