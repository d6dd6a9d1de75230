package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// candidate is a standby that is being considered for promotion, with the WAL position that it has reported.
type candidate struct {
	name     string
	timeline uint32
	end      cluster.LSN
	history  []cluster.Fork
	// replayBacklog is the WAL that the standby has yet to replay, in multiples of maxLag bytes. It can be
	// large if recovery_min_apply_delay is set.
	replayBacklog uint64
	replay        time.Duration // see cluster.Local.ReplayTime
	replays       bool          // the standby is working off a backlog, so that replay is measured

	order      int  // index in the list of backends
	copies     int  // number of protected logical slots of which the standby has a copy
	mismatches int  // see cluster.Reports.Drawbacks
	rebuilding bool // a rebuild is pending, but the server still has its old data
	unfit      bool // the server cannot write to its disk, or a majority does not reach it
	target     bool // an operator has named the server as the target of a switchover
	near       bool // the server is at the old primary's site
	preference cluster.Preference
	// source is set only in the result of choose. It names a standby that has more WAL but must not be
	// promoted. The fields timeline and end are then those of source.
	source string
}

// choose returns the standby to promote, or the reason why there is none. It applies the rules of S5:
//  1. The standby's WAL must be part of the recorded timeline's history.
//  2. With synchronous replication, so many standbys must have reported that the most advanced of them is
//     certain to have every acknowledged commit (see unreported). No lost standby may have had more WAL (see
//     lostStandbyAhead), because PostgreSQL may have made it synchronous before that was recorded.
//     A standby that has lost flushed WAL does not count (see withoutRestored).
//  3. The standby with the most WAL wins. Ties go to the target of a switchover, then to a standby that is
//     reachable and can write, then to the one without defects whose host matches the databases (see also decide_matching.go),
//     then to the one with less WAL to replay, then to the one with more copies of logical slots, then to one at
//     the old primary's site, then to the higher failover_priority, and then to the first in the list of backends.
//  4. If the winner has failover_priority 0, the best of the other standbys is chosen, and has to fetch any
//     missing WAL from the winner (see catchUp).
//
// Rules 2 to 4 do not apply if an operator has named a standby in promote --accept-loss. If the old primary
// runs as a standby, it has all commits that it acknowledged. A standby with a pending rebuild is chosen only
// if no other standby qualifies.
func (p *pass) choose(reported []candidate, old string) (*candidate, *cause.Cause) {
	sound := slices.DeleteFunc(slices.Clone(reported), func(c candidate) bool { return c.rebuilding })
	best, why := p.mostAdvanced(sound, old)
	if best != nil || len(sound) == len(reported) {
		return best, why
	}
	best, why = p.mostAdvanced(reported, old)
	if best != nil && best.rebuilding {
		// A standby that is waiting for a rebuild may have stopped receiving WAL long ago, so check its lag.
		if lag, _ := p.excessiveLag(*best, reported, nil, false); lag != "" {
			return nil, cause.Quote(lag + ", and it is waiting for a rebuild")
		}
	}
	return best, why
}

func (p *pass) mostAdvanced(reported []candidate, old string) (*candidate, *cause.Cause) {
	reported = slices.DeleteFunc(slices.Clone(reported), func(c candidate) bool { return !p.state.Continues(c.timeline, c.end, c.history) })
	if len(reported) == 0 {
		return nil, cause.Quote("no standby on the cluster's timeline history is reachable")
	}
	if name := p.acceptedStandby(); name != "" {
		i := slices.IndexFunc(reported, func(c candidate) bool { return c.name == name })
		if i < 0 {
			return nil, cause.Quote(name + " was chosen by an operator, but cannot be promoted yet")
		}
		return &reported[i], nil
	}
	reported, why := p.withoutRestored(reported, old)
	if why != nil {
		return nil, why
	}
	if why := p.commitsAtRisk(reported, old); why != "" {
		return nil, p.withLossAdvice(why, reported)
	}
	if missing := p.unreported(reported, old); missing != nil {
		return nil, p.withLossAdvice("acknowledged commits may exist only on "+strings.Join(missing, ", "), reported)
	}
	best := slices.MaxFunc(reported, compareCandidates)
	if lost := p.lostStandbyAhead(best, reported); lost != "" {
		return nil, cause.Quote(fmt.Sprintf("%s had more WAL than %s, which may include acknowledged commits", lost, best.name))
	}
	return p.bestPromotable(reported, best, old)
}

// compareCandidates orders the better candidate above the worse one.
func compareCandidates(a, b candidate) int {
	return cmp.Or(cmp.Compare(a.timeline, b.timeline), cmp.Compare(a.end, b.end), prefer(a.target, b.target), prefer(!a.unfit, !b.unfit),
		prefer(!a.replaysLong(), !b.replaysLong()), cmp.Compare(b.mismatches, a.mismatches), cmp.Compare(b.replayBacklog, a.replayBacklog),
		cmp.Compare(a.copies, b.copies), prefer(a.near, b.near), cmp.Compare(a.preference.Priority(), b.preference.Priority()), cmp.Compare(b.order, a.order))
}

// prefer orders true above false.
func prefer(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// lostStandbyAhead returns the name of a standby that is not among the candidates but had more WAL than best,
// or "" if there is none. Such a standby may have acknowledged commits although the State does not list it as
// synchronous, because PostgreSQL can make a standby synchronous before that is recorded.
//
// The result is "" if replication is asynchronous or pgproxy's own choice of synchronous standbys is in
// effect. Standbys that are detached or being rebuilt are ignored.
func (p *pass) lostStandbyAhead(best candidate, reported []candidate) string {
	if p.state.Sync.Method == cluster.SyncNone || p.state.Guarantee.Enforced() {
		return ""
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		standby := b.Name != p.state.Primary && b.Name != p.state.Former
		recordedAsSynchronous := slices.Contains(p.state.Sync.Standbys, b.Name)
		if standby && !recordedAsSynchronous && p.missingBytes(best, b, reported) > 0 {
			return b.Name
		}
	}
	return ""
}

// missingBytes returns how many bytes of WAL b had that best does not have. It returns 0 if b is also a
// candidate, is detached or is being rebuilt.
func (p *pass) missingBytes(best candidate, b *cluster.Backend, reported []candidate) uint64 {
	end := p.knownWALEnd(b.Name)
	isCandidate := slices.ContainsFunc(reported, func(c candidate) bool { return c.name == b.Name })
	if end <= best.end || !b.Active() || isCandidate {
		return 0
	}
	return uint64(end - best.end)
}

// knownWALEnd returns the highest known WAL position of a server, or 0 if none is known.
func (p *pass) knownWALEnd(backend string) cluster.LSN {
	end := p.in.Known.Logs[backend].End
	for _, l := range p.state.Logs {
		if l.Backend == backend {
			end = max(end, l.End)
		}
	}
	return end
}

// knownWALEnds returns the servers' WAL positions to store in the State, so that a later leader can tell how
// far a standby is behind. With asynchronous replication, a standby may lack maxLagSeconds of a busy
// primary's WAL. A later leader does not know the primary's WAL rate, so that amount is subtracted from the
// primary's position here if it exceeds maxLag.
func (p *pass) knownWALEnds() []cluster.KnownLog {
	var all []cluster.KnownLog
	for i := range p.state.Backends {
		name := p.state.Backends[i].Name
		end, pace := p.in.Known.Logs[name].End, p.in.Known.Pace
		if written := cluster.LSN(maxLagSeconds * pace.Second); p.state.LimitsLoss() && pace.Backend == name && written > maxLag {
			end = max(end, written) - written
		}
		if end > 0 {
			all = append(all, cluster.KnownLog{Backend: name, End: end})
		}
	}
	return all
}

// maxLag is how many bytes of WAL a standby may lack and still be promoted immediately. An asynchronous
// standby can be hours behind, while a server that has the missing WAL may only need a restart.
const maxLag = 64 << 20

// maxLagSeconds is how many seconds of the primary's WAL a standby may lack and still be promoted
// immediately, if that is more than maxLag. Under load, a healthy standby can lag that much.
const maxLagSeconds = 3

// excessiveLag checks whether best is far behind the lost primary or a standby that has not reported. If so,
// it returns a description and the number of missing bytes. A lag of up to maxLag or maxLagSeconds is
// tolerated. No lag behind the lost primary old is tolerated if it was shut down cleanly and can be restarted
// (canStart), because a restart loses nothing.
func (p *pass) excessiveLag(best candidate, reported []candidate, old *cluster.Backend, canStart bool) (why string, most uint64) {
	if !p.state.LimitsLoss() || p.acceptedStandby() != "" {
		// The lag does not matter. With synchronous replication, choose has verified that best has all
		// acknowledged commits. Otherwise an operator has accepted the loss.
		return "", 0
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		// Use the agent's last report regardless of its age. A new leader may have none.
		l := p.in.Reports[b.Agent].Local
		halfRewritten := l != nil && l.Marker
		if b.Rebuild || halfRewritten {
			continue
		}
		exact := canStart && b.Name == old.Name && l.Clean
		n := p.missingBytes(best, b, reported)
		tolerated := !exact && n <= max(maxLag, maxLagSeconds*p.in.Known.Pace.Second)
		if n > most && !tolerated {
			why, most = fmt.Sprintf("%s lacks WAL that %s has", best.name, b.Name), n
		}
	}
	return why, most
}
