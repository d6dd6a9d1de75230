package watchdog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// strandedStays is for how long a member counts as looking for a leader after it has said so. It says so
// again when the others have answered, or their time for that is over.
const strandedTTL = discoverTimeout + 2*discoverInterval

// handshakeRequest is what a member says when it asks another one who that is.
type helloRequest struct {
	// Stranded: it has a cluster and knows no leader. Members of older programs do not say so.
	Stranded bool `json:"stranded,omitempty"`
}

// hearsAnswer names the members that answer this one.
type reachableResponse struct {
	Members []string `json:"members"`
}

// seekLeader asks the other members while this one knows no leader: where only two hosts are cut from
// each other, a third member tells the leader who it is that it does not hear.
func (w *Watchdog) seekLeader(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	n := w.node.Load()
	for {
		changed := w.leaderChanged.Next()
		again := time.After(w.cfg.Lease)
		// A member may get the leader's heartbeats and still be unable to connect to the leader for a lease.
		unleased := !w.LeaseEnd().IsZero() && time.Since(w.LeaseEnd()) >= w.cfg.Lease && w.DiskFault() == ""
		if (w.leaderAddress() == "" || unleased) && len(n.servers()) > 0 {
			w.confirmPrimaryWithPeers(ctx, n)
			again = time.After(discoverInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// askState asks the others for the State while nobody leads here. One that has a leader and the same
// primary vouches for this member's.
func (w *Watchdog) confirmPrimaryWithPeers(ctx context.Context, n *node) {
	asked := time.Now()
	state := w.State()
	for _, h := range w.discoverMembers(ctx, helloRequest{Stranded: true}) {
		if h.Leader != "" && h.Cluster == n.clusterID() && h.Epoch >= state.Epoch && h.Primary == state.Primary && h.Timeline == state.Timeline {
			w.confirmedByPeer.Store(&asked)
		}
	}
}

// QuorumUntil returns until when this member's lease runs or ran, or when another member that has a leader
// last had the same primary, whichever is later. A primary is not fenced before that (S7).
func (w *Watchdog) QuorumUntil() time.Time {
	end := w.LeaseEnd()
	if v := w.confirmedByPeer.Load(); v != nil && v.After(end) {
		return *v
	}
	return end
}

// noteStranded remembers a member that looks for a leader, and tells this member's leader.
func (w *Watchdog) noteStranded(member string) {
	w.strandedAt.Store(member, time.Now())
	if w.leaderAddress() != "" {
		w.Nudge()
	}
}

// stranded returns the members that look for a leader and reach this one.
func (w *Watchdog) strandedMembers() []string {
	var names []string
	w.strandedAt.Range(func(name, at any) bool {
		if time.Since(at.(time.Time)) < strandedTTL {
			names = append(names, name.(string))
		}
		return true
	})
	slices.Sort(names)
	return names
}

// hears returns the members that answer this one now.
func (w *Watchdog) reachableMembers(ctx context.Context) reachableResponse {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Lease/3)
	defer cancel()
	var a reachableResponse
	for name := range w.discoverMembers(ctx, helloRequest{}) {
		a.Members = append(a.Members, name)
	}
	return a
}

// runHandover hands the leadership to a member that hears more of the others, until ctx ends. It compares when a
// member has said that it hears another one which this leader may not hear.
func (l *leadership) runHandover(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case member := <-l.handoverCandidate:
			if err := l.handOver(ctx, member); err != nil && ctx.Err() == nil {
				l.w.log.Warn("watchdog: hand over the leadership", "to", member, "err", err)
			}
		}
	}
}

// handOver compares whom this leader hears with whom that member hears.
func (l *leadership) handOver(ctx context.Context, member string) error {
	var voters []string
	var to *raft.Server
	for _, s := range l.n.servers() {
		if s.Suffrage == raft.Voter {
			voters = append(voters, nameOf(s.ID))
			if nameOf(s.ID) == member {
				to = &s
			}
		}
	}
	own := l.connectedVoters(voters)
	if to == nil || len(own) == len(voters) {
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, l.w.cfg.Lease/2)
	defer cancel()
	var answer reachableResponse
	if err := l.w.caller.call(asking, to.Address, "hears", struct{}{}, &answer); err != nil {
		return fmt.Errorf("ask whom it hears: %w", err)
	}
	others := slices.DeleteFunc(answer.Members, func(name string) bool { return name == member || !slices.Contains(voters, name) })
	if 1+len(others) <= len(own) {
		return nil
	}
	l.w.log.Info("watchdog: hands over the leadership to a member that hears more", "to", member, "hears", others, "heard_here", own)
	return l.n.raft.LeadershipTransferToServer(to.ID, to.Address).Error() // ends by itself after an election timeout
}

// heard returns those of the voters that this leader hears, itself included. On a busy machine members
// are late, most of all when a leader is new: to hand over then would only add to that.
func (l *leadership) connectedVoters(voters []string) []string {
	within := l.w.cfg.Lease
	if time.Since(l.since) < 2*within {
		return voters
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(voters), func(name string) bool {
		h := l.mu.members[name]
		return name != l.w.deps.Name && (h == nil || time.Since(h.lastRequestAt) >= within)
	})
}
