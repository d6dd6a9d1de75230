package watchdog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// strandedTTL is how long a member counts as stranded (out of contact with the leader) after it last said so.
// It covers the time until that member's next round of hello calls, even if the calls time out.
const strandedTTL = discoverTimeout + 2*discoverInterval

// helloRequest is the body of the "hello" call, which requests another member's memberInfo.
type helloRequest struct {
	// Stranded is true if the caller belongs to a cluster but has lost contact with the leader.
	Stranded bool `json:"stranded,omitempty"`
	// ID and Address are the caller's Raft server ID and host:port.
	ID      string `json:"id,omitempty"`
	Address string `json:"address,omitempty"`
}

// reachableResponse lists the members that the responding member can reach.
type reachableResponse struct {
	Members []string `json:"members"`
}

// seekLeader contacts the other members while this member has no leader or cannot get a lease. If only the
// link between this member and the leader is broken, a third member passes that on to the leader, which may
// then hand its leadership to the third member. A member that has just started or was isolated may reach a third
// member a moment before the leader reaches it, so it waits at least a lease before it says that it is stranded.
func (w *Watchdog) seekLeader(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	n := w.node.Load()
	away := true           // this member reaches no member that has a leader
	var returned time.Time // when away last ended
	for {
		changed := w.leaderChanged.Next()
		again := time.After(w.timers.Stranded())
		// A member may receive the leader's heartbeats and still be unable to connect to the leader for a
		// lease.
		unleased := !w.LeaseEnd().IsZero() && time.Since(w.LeaseEnd()) >= w.timers.Stranded() && w.DiskFault() == ""
		led := w.leaderAddress() != ""
		if (!led || unleased) && len(n.servers()) > 0 {
			led = w.confirmPrimaryWithPeers(ctx, n, helloRequest{Stranded: !away && time.Since(returned) >= w.timers.Stranded()})
			again = time.After(discoverInterval)
		}
		if away && led {
			returned = time.Now()
		}
		away = !led
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// confirmPrimaryWithPeers sends q to the other members, and checks whether they agree with this member on the
// primary and its timeline. A response counts only if it comes from a member of this cluster that has a leader and
// whose cluster state is at least as new as this member's. One match is enough: it is recorded in confirmedByPeer,
// which postpones fencing the primary. The result is true if any member of this cluster that responded has a leader.
func (w *Watchdog) confirmPrimaryWithPeers(ctx context.Context, n *node, q helloRequest) (led bool) {
	if w.Split() != "" {
		return false
	}
	asked := time.Now()
	state := w.State()
	for _, h := range w.discoverMembers(ctx, q) {
		if h.Leader == "" || h.Cluster != n.clusterID() {
			continue
		}
		led = true
		if h.Epoch >= state.Epoch && h.Primary == state.Primary && h.Timeline == state.Timeline {
			w.confirmedByPeer.Store(&asked)
		}
	}
	return led
}

// QuorumUntil returns the time up to which this member is known to agree with the majority. That is the end
// of its lease or, if later, the last time that the leader or a member in contact with it confirmed the
// primary. The agent, which manages the local PostgreSQL server, does not fence the primary before that time
// (S7).
func (w *Watchdog) QuorumUntil() time.Time {
	end := w.LeaseEnd()
	if v := w.confirmedByPeer.Load(); v != nil && v.After(end) {
		return *v
	}
	return end
}

// noteStranded records that another member has lost contact with the leader. If this member has a leader, it
// passes the news on to the leader at once.
func (w *Watchdog) noteStranded(member string) {
	w.strandedAt.Store(member, time.Now())
	if w.leaderAddress() != "" {
		w.Nudge()
	}
}

// strandedMembers returns the sorted names of the members that recently told this member that they have lost
// contact with the leader.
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

// reachableMembers calls the other members and returns those that respond within a third of a lease. It leaves out
// one behind a blockage, which responds to this small call but would get no lease from any leader.
func (w *Watchdog) reachableMembers(ctx context.Context) reachableResponse {
	ctx, cancel := context.WithTimeout(ctx, w.timers.NestedCall())
	defer cancel()
	var a reachableResponse
	own := cluster.Report{MemberLinks: w.Links()}
	for name := range w.discoverMembers(ctx, helloRequest{}) {
		if !own.BlockageToMember(name).Lasted(0) {
			a.Members = append(a.Members, name)
		}
	}
	return a
}

// runHandover considers transferring the leadership whenever a member reports a peer that has lost contact
// with this leader. The reporting member still reaches that peer, so it may make a better leader. runHandover
// returns when ctx ends.
func (l *leadership) runHandover(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case member := <-l.handoverCandidate:
			if err := l.handOver(ctx, member); err != nil && ctx.Err() == nil {
				l.w.log.Warn("watchdog: leadership transfer failed", "to", member, "err", err)
			}
		}
	}
}

// handOver transfers the leadership to the given member if that member reaches more voters than this leader
// does.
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
	asking, cancel := context.WithTimeout(ctx, l.w.timers.Call())
	defer cancel()
	var answer reachableResponse
	if err := l.w.caller.call(asking, to.Address, "hears", struct{}{}, &answer); err != nil {
		return fmt.Errorf("ask the proposed new leader which members it can reach: %w", err)
	}
	others := slices.DeleteFunc(answer.Members, func(name string) bool { return name == member || !slices.Contains(voters, name) })
	if 1+len(others) <= len(own) {
		return nil
	}
	l.w.log.Info("watchdog: transferring leadership to a member that reaches more members", "to", member, "hears", others, "heard_here", own)
	// The wait needs no timeout, because Raft abandons a transfer after an election timeout.
	return l.n.raft.LeadershipTransferToServer(to.ID, to.Address).Error()
}

// connectedVoters returns this leader and the voters that have requested a lease within the last lease
// period. During the first two lease periods of a leadership it returns all voters: on a busy machine,
// requests are often late just after an election, and another leader change would make that worse.
func (l *leadership) connectedVoters(voters []string) []string {
	if time.Since(l.since) < l.w.timers.FirstHandover() {
		return voters
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(voters), func(name string) bool {
		h := l.mu.members[name]
		return name != l.w.deps.Name && (h == nil || time.Since(h.lastRequestAt) >= l.w.timers.Disconnected())
	})
}
