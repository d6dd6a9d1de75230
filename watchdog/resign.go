package watchdog

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// Raft keeps a leader whose small heartbeats pass, even if it can do nothing else. Such a leader resigns: it stops
// sending to the other members, who then elect another. That needs no message, and is as safe as a crash.

// resignation records that this member has given up the leadership of a term.
type resignation struct {
	term  uint64
	until time.Time // the member asks for no vote before this time
}

var errResigned = errors.New("this member has just resigned")

// checkNotResigned returns an error while this member leaves the election to the others.
func (n *node) checkNotResigned() error {
	if r := n.resigned.Load(); r != nil && time.Now().Before(r.until) {
		return errResigned
	}
	return nil
}

// resignIfUseless resigns if this leader cannot do its job for timing.OutageAfter. It returns when it has done so, or
// when ctx ends. It counts checks instead of time, so that a pause of this process is no evidence.
func (l *leadership) resignIfUseless(ctx context.Context) {
	const interval = time.Second
	for useless := time.Duration(0); ctx.Err() == nil; sleep.For(ctx, interval) {
		why := l.whyUseless()
		if why == "" {
			useless = 0
		} else if useless += interval; useless > timing.OutageAfter {
			l.w.log.Warn("watchdog: this member resigns as the leader", "reason", why)
			l.n.resigned.Store(&resignation{term: l.term, until: time.Now().Add(l.w.timers.Resigned())})
			return
		}
	}
}

// whyUseless returns the reason why another member should lead, or "". With two voters, none could do better.
func (l *leadership) whyUseless() string {
	voters := l.w.Voters()
	majority := len(voters)/2 + 1
	if len(voters) < 3 || l.w.Split() != "" {
		return ""
	}
	if len(l.connectedVoters(voters)) < majority {
		return "no majority asks it for a lease"
	}
	l.mu.Lock()
	reports := l.connectedReports()
	l.mu.Unlock()
	// These voters lose large packets on their way to this leader, and to no other voter.
	cut := slices.DeleteFunc(slices.Clone(voters), func(voter string) bool {
		return slices.ContainsFunc(voters, func(to string) bool {
			b := reports[voter].BlockageToMember(to)
			if to == l.w.deps.Name {
				return b.Of != cluster.LargePackets || !b.Lasted(timing.OutageAfter)
			}
			return b.Of == cluster.LargePackets
		})
	})
	if len(cut) >= majority {
		return "a majority cannot exchange large messages with it"
	}
	return ""
}
