package synchronous

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// senderWatch is the state that the agent keeps between two checks of the WAL senders.
type senderWatch struct {
	stalls      stalls
	commit      string    // transaction ID of the oldest commit that waits for a standby, or ""
	commitSince time.Time // since when that commit has been the oldest waiting one
	stuck       []int     // process IDs of the WAL senders that were stuck at the previous check
}

// oldestCommitQuery returns the oldest transaction ID among the commits that wait for a synchronous standby.
const oldestCommitQuery = `SELECT (SELECT backend_xid FROM pg_stat_activity WHERE wait_event = 'SyncRep' ORDER BY age(backend_xid) DESC LIMIT 1)`

// watchSenders sets Stalled for each WAL sender in v whose standby has stopped confirming WAL. It terminates
// a stalled sender if commits still wait for it after its standby was removed from synchronous_standby_names.
func (k *Keeper) watchSenders(ctx context.Context, w *senderWatch, v *plan.GuaranteeView, flushed cluster.LSN) error {
	now, commit := time.Now(), ""
	if w.stalls.replayLags(v.Senders, now) {
		row, err := query.Row(ctx, k.deps.Conn, oldestCommitQuery)
		if err != nil {
			return fmt.Errorf("find commits that wait for a standby: %w", err)
		}
		commit = row[0]
	}
	if commit != w.commit || commit == "" {
		w.commit, w.commitSince = commit, now
	}
	w.stalls = w.stalls.next(v.Senders, flushed, now.Sub(w.commitSince) >= timing.StandbyStalled, now)
	for i := range v.Senders {
		v.Senders[i].Stalled = w.stalls.stalled(&v.Senders[i], now)
	}
	var err error
	before := w.stuck
	w.stuck = v.StuckSenders()
	for _, pid := range w.stuck {
		// The sender was already stuck at the previous check. A working sender would have reloaded its
		// configuration by now.
		if slices.Contains(before, pid) {
			err = errors.Join(err, k.endStuckSender(pid))
		}
	}
	return err
}

// endStuckSender terminates a WAL sender, even if it was stopped by a signal. Its standby then reconnects.
func (k *Keeper) endStuckSender(pid int) error {
	own, err := pgproc.In(k.deps.Server.DataDir())
	// Signal the process only if it belongs to the local server. The ID comes from pg_stat_replication, and
	// may mean another process here if the server runs in a container.
	if err != nil || !slices.Contains(own, pid) {
		return err
	}
	k.deps.Log.Warn("terminating the WAL sender of a stalled standby, because commits still wait for it", "pid", pid)
	return errors.Join(datadir.Signal(pid, syscall.SIGTERM), datadir.Signal(pid, syscall.SIGCONT))
}

// stalls tracks the progress of a primary's standbys, by process ID of the WAL sender. The state "streaming"
// does not prove progress, because a dead connection keeps that state until wal_sender_timeout.
type stalls map[int]progress

// progress is the observed progress of the receiver of one WAL sender.
type progress struct {
	flush, replay           cluster.LSN
	flushSince, replaySince time.Time // when each position last advanced or was fully caught up
	// replayTo is set when a commit has waited too long for the standby to replay it. The standby then counts
	// as stalled until it has replayed up to this position. The absence of waiting commits would not show
	// that it has recovered, because commits stop waiting as soon as the standby is no longer synchronous.
	replayTo cluster.LSN
}

// next returns the progress updated with a new observation of the senders. flushed is the primary's flushed
// WAL position. commitWaits is true if a commit has waited for a standby for timing.StandbyStalled.
func (all stalls) next(senders []plan.Sender, flushed cluster.LSN, commitWaits bool, now time.Time) stalls {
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
		case s.Replay >= p.replayTo && commitWaits && s.Priority > 0 && now.Sub(p.replaySince) >= timing.StandbyStalled:
			p.replayTo = s.Flush
		case s.Replay >= p.replayTo:
			p.replayTo = 0
		}
		next[s.PID] = p
	}
	return next
}

// stalled reports whether the receiver of s has stopped confirming WAL.
func (all stalls) stalled(s *plan.Sender, now time.Time) bool {
	p, known := all[s.PID]
	return known && (now.Sub(p.flushSince) >= timing.StandbyStalled || p.replayTo != 0)
}

// replayLags reports whether a synchronous standby has WAL that it is not replaying. Only then is it worth
// searching the server's sessions for a waiting commit.
func (all stalls) replayLags(senders []plan.Sender, now time.Time) bool {
	return slices.ContainsFunc(senders, func(s plan.Sender) bool {
		p, known := all[s.PID]
		return known && s.Priority > 0 && s.Replay < s.Flush && now.Sub(p.replaySince) >= guaranteeInterval
	})
}
