package watchdog

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// leaveRequest announces that a member's process is stopping in order.
type leaveRequest struct {
	ID   string `json:"id"`   // Raft server ID of the sender
	Boot string `json:"boot"` // random ID of the sender's process
}

// Leave prepares an orderly stop. One of two members hands back its vote, so that the other keeps a majority,
// unless its server is the primary (S12). The member gets its vote back when it has restarted and caught up. The
// caller must transfer the leadership first.
func (w *Watchdog) Leave(ctx context.Context) error {
	w.partner.leaving.Store(true)
	n := w.node.Load()
	if n == nil || len(n.servers()) != 2 {
		return nil
	}
	q := leaveRequest{ID: n.id, Boot: w.bootID}
	if !takeover.MayHandBack(w.State(), w.deps.Name, w.Voters()) {
		// A restart of the primary's pgproxy must not make the partner switch off the primary's host.
		if other := w.config().partnerOf(w.deps.Name); other != nil && w.cfg.twoHosts() == takeover.Fence && len(w.Voters()) == 2 {
			return w.caller.call(ctx, serverAddress(other.Name, other.Address), "stopping", q, &struct{}{})
		}
		return nil
	}
	_, err := callLeaderWithRetry(ctx, w, "leave", q, func(context.Context, *leadership) (struct{}, error) { return struct{}{}, ErrNotLeader })
	if err != nil {
		return fmt.Errorf("hand back the vote: %w", err)
	}
	w.log.Info("watchdog: this member has handed back its vote")
	return nil
}

// leave withdraws the vote of a member that is stopping.
func (l *leadership) leave(member string, q leaveRequest) error {
	l.changing.Lock()
	defer l.changing.Unlock()
	if nameOf(q.ID) != member || !takeover.MayHandBack(l.w.State(), member, l.w.Voters()) {
		return errors.New(member + " must keep its vote")
	}
	l.mu.Lock()
	h := l.mu.members[member]
	// A new leader may have no report yet. A request from an earlier process must not affect the current one.
	current := h == nil || h.bootID == q.Boot
	if current {
		l.mu.leftBoot = q.Boot
	}
	l.mu.Unlock()
	if !current {
		return errors.New(member + " has restarted")
	}
	if err := l.changeConfiguration(func() raft.Future { return l.n.raft.DemoteVoter(raft.ServerID(q.ID), 0, writeTimeout) }); err != nil {
		return err
	}
	l.w.log.Info("watchdog: a stopping member has handed back its vote", "member", member)
	l.w.reportsChanged.Notify()
	return nil
}
