package takeover

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Situation is the knowledge of a member that has no majority.
type Situation struct {
	Member string
	// State results from all entries of the member's Raft log. The last of them may have been committed
	// without the member learning of it.
	State  *cluster.State
	Voters []string
	// Paired is true if the leader has confirmed this member's vote since the member started. The member's own
	// Raft log is no proof, because an entry that withdraws one of two votes is committed by the other voter.
	Paired bool
	Mode   Mode
	// Unreachable is true if each virtual IP for clients lacks a carrier or a response from its gateway.
	Unreachable bool
	NoCarrier   bool           // no interface of those virtual IPs has a carrier
	DiskFailed  bool           // the member cannot write to its data_dir
	Local       *cluster.Local // report of the member's agent, or nil
	// Survivors has the other members whose hosts are on, by name.
	Survivors map[string]Survivor
}

// hasPrimary reports whether the member's server is the primary, or was the last one.
func (s Situation) hasPrimary() bool {
	b := s.State.BackendOf(s.Member)
	return b != nil && b.Name == s.State.LastPrimary()
}

// Strict reports whether every commit needs both of two servers, so that neither can have committed alone.
func (s Situation) Strict() bool {
	g := s.State.Guarantee
	return g != nil && g.Rule.Strict && g.InForce && g.Suspended.IsZero() && s.State.StrictSuspended.IsZero() && len(s.State.Backends) == 2
}

// Loss describes the acknowledged commits that a takeover may lose. It returns "" if there are none.
func (s Situation) Loss() string {
	own := s.State.BackendOf(s.Member)
	if own == nil || s.State.LastPrimary() == "" {
		// The other members rejoin by themselves only if an operator has given up what they did alone (S11).
		if why := s.whyOutdated(); why != "" && !s.Strict() {
			return why + ", so there may be commits on a primary that " + s.Member + " does not know of"
		}
		return ""
	}
	if why := s.whyBehind(own); why != "" {
		return why
	}
	if why := s.whyOutdated(); why != "" && !s.Strict() {
		return why + ", so there may be commits that " + own.Name + " has not received"
	}
	return ""
}

// whyBehind returns the reason why the State does not prove that own has every acknowledged commit, or "".
func (s Situation) whyBehind(own *cluster.Backend) string {
	primary, g := s.State.LastPrimary(), s.State.Guarantee
	switch {
	case own.Name == primary:
		return ""
	case s.State.Shares(primary, own.Name):
		return s.State.Disk.MayHold(own.Name)
	case g.AtStake(primary) != "":
		return g.AtStake(primary)
	case g != nil && g.InForce && g.By(own.Name) != nil && g.Num == len(g.Standbys):
		return ""
	}
	return fmt.Sprintf("pgproxy has not made commits wait for %s, so the latest commits of %s may be missing", own.Name, primary)
}

// whyOutdated returns the reason why the other members may have continued without this one, or "".
func (s Situation) whyOutdated() string {
	switch {
	case !slices.Contains(s.Voters, s.Member):
		return s.Member + " has no vote, and the cluster may have continued without it"
	case len(s.Voters) > 2:
		return "the other members are a majority and may have continued without " + s.Member
	case len(s.Voters) == 1:
	case s.Mode == PrimaryContinues && !s.hasPrimary():
		return "the primary may have continued alone (watchdog.two_hosts: primary_continues)"
	case !s.Paired && (s.Mode == Fence || !s.hasPrimary()):
		return s.Member + " has not reached the other member since it started, and that member may have continued alone"
	}
	return ""
}
