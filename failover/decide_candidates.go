package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// candidate is a standby that has said how far it got, cut off from the old
// primary.
type candidate struct {
	name     string
	timeline uint32
	end      cluster.LSN
	history  []cluster.Fork
	replays  uint64 // what it has yet to replay, in units of maxLag; much with recovery_min_apply_delay
	order    int    // in the list of backends: the configured priority
	copied   bool   // it is to be copied anew, and has its old data
	unfit    bool   // its disk takes no writes, or a majority does not reach it
	wanted   bool   // an operator has named it
}

// choose returns the standby to promote, or why there is none (S5):
//  1. its history is one that the recorded timeline continues
//  2. with synchronous replication enough standbys have reported that every
//     acknowledged commit is on the newest of them (unreported), and no lost standby had
//     more (hadMore): PostgreSQL may have changed its synchronous standby before that was
//     recorded
//  3. the standby with the most WAL wins; among equals the one that an operator has named, then one that can write and is
//     reached, then the one with less WAL to replay, then the order of the backends
//
// The old primary itself, when it runs as a standby, has all that it acknowledged. Only if there is no other, it is one that an
// operator wants to be copied anew.
func (p *pass) choose(reported []candidate, old string) (*candidate, string) {
	sound := slices.DeleteFunc(slices.Clone(reported), func(c candidate) bool { return c.copied })
	best, why := p.newest(sound, old)
	if best != nil || len(sound) == len(reported) {
		return best, why
	}
	best, why = p.newest(reported, old)
	if best != nil && best.copied {
		if lag, _ := p.lagOf(*best, reported, nil, false); lag != "" { // for how long has nobody looked after it?
			return nil, lag + ", and it was to be copied anew"
		}
	}
	return best, why
}

func (p *pass) newest(reported []candidate, old string) (*candidate, string) {
	reported = slices.DeleteFunc(slices.Clone(reported), func(c candidate) bool { return !p.state.Continues(c.timeline, c.end, c.history) })
	if len(reported) == 0 {
		return nil, "no standby with the recorded history can be reached"
	}
	if name := p.accepted(); name != "" {
		i := slices.IndexFunc(reported, func(c candidate) bool { return c.name == name })
		if i < 0 {
			return nil, name + " is to take over by order of an operator, and cannot be promoted yet"
		}
		return &reported[i], ""
	}
	if why := p.atStake(reported, old); why != "" {
		return nil, why
	}
	if missing := p.unreported(reported, old); missing != nil {
		return nil, fmt.Sprintf("what was acknowledged may be on %s alone", strings.Join(missing, ", "))
	}
	best := slices.MaxFunc(reported, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.timeline, b.timeline), cmp.Compare(a.end, b.end), prefer(a.wanted, b.wanted), prefer(!a.unfit, !b.unfit),
			cmp.Compare(b.replays, a.replays), cmp.Compare(b.order, a.order))
	})
	if lost := p.hadMore(best, reported); lost != "" {
		return nil, fmt.Sprintf("%s had more of the log than %s, and may hold what was acknowledged", lost, best.name)
	}
	return &best, ""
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

// hadMore returns a standby that has not reported, is not recorded as synchronous, and had more of the log than best.
// PostgreSQL may have made it synchronous before that was recorded, unless pgproxy chooses. "": there is none, or an operator has
// detached it.
func (p *pass) hadMore(best candidate, reported []candidate) string {
	if g := p.state.Guarantee; p.state.Sync.Method == cluster.SyncNone || g != nil && g.InForce {
		return ""
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if !slices.Contains(p.state.Sync.Standbys, b.Name) && b.Name != p.state.Primary && b.Name != p.state.Former && p.lacks(best, b, reported) > 0 {
			return b.Name
		}
	}
	return ""
}

// lacks returns how many bytes a candidate lacks of the log that b had. It is 0 if b is a candidate, too, or is detached or being
// rebuilt.
func (p *pass) lacks(best candidate, b *cluster.Backend, reported []candidate) uint64 {
	end := p.hadUpTo(b.Name)
	if end <= best.end || b.Status == cluster.StatusDetached || b.Status == cluster.StatusRecovering ||
		slices.ContainsFunc(reported, func(c candidate) bool { return c.name == b.Name }) {
		return 0
	}
	return uint64(end - best.end)
}

// hadUpTo returns how far the log of a server went, as far as is known; 0: nobody knows.
func (p *pass) hadUpTo(backend string) cluster.LSN {
	end := p.in.Known.Logs[backend].End
	for _, l := range p.state.Logs {
		if l.Backend == backend {
			end = max(end, l.End)
		}
	}
	return end
}

// logs returns what a later leader has to know of the servers' logs. It does not know how fast the primary wrote, so that
// what a standby may lack for that is left out.
func (p *pass) logs() []cluster.KnownLog {
	if p.state.Format < cluster.SecondRelease {
		return nil
	}
	var all []cluster.KnownLog
	for i := range p.state.Backends {
		name := p.state.Backends[i].Name
		end, pace := p.in.Known.Logs[name].End, p.in.Known.Pace
		if written := cluster.LSN(maxLagSeconds * pace.Second); p.state.Sync.Method == cluster.SyncNone && pace.Backend == name && written > maxLag {
			end = max(end, written) - written
		}
		if end > 0 {
			all = append(all, cluster.KnownLog{Backend: name, End: end})
		}
	}
	return all
}

// maxLag is how many bytes of the log a standby may lack and still take over at once. With asynchronous replication it may
// be hours behind, while another server would only have to be restarted to have the rest.
const maxLag = 64 << 20

// maxLagSeconds is how many seconds of the primary's log a standby may lack and still take over at once, if that is more than
// maxLag. Under load one that streams may lack as much.
const maxLagSeconds = 3

// lagOf returns which other server had more of the log than a candidate, and by how many bytes: the lost primary, or a
// standby that has not said how far it got. "" it is no more than maxLag, or than the primary wrote in maxLagSeconds. But
// each byte counts if old was shut down cleanly and can be started again: then nothing is lost.
func (p *pass) lagOf(best candidate, reported []candidate, old *cluster.Backend, canStart bool) (why string, most uint64) {
	if p.state.Sync.Method != cluster.SyncNone || p.accepted() != "" {
		return "", 0 // choose knows what was acknowledged, or an operator does
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.in.Reports[b.Agent].Local // the last one, however old; a new leader may have none
		if b.Rebuild || l != nil && l.Marker {
			continue
		}
		exact := canStart && b.Name == old.Name && l.Clean
		if n := p.lacks(best, b, reported); n > most && (n > max(maxLag, maxLagSeconds*p.in.Known.Pace.Second) || exact) {
			why, most = fmt.Sprintf("%s lacks log that %s has", best.name, b.Name), n
		}
	}
	return why, most
}
