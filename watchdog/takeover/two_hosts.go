package takeover

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Mode specifies what one of two members does when the other has failed.
type Mode string

// These are the values of Mode.
const (
	Wait             Mode = "wait"
	PrimaryContinues Mode = "primary_continues"
	Fence            Mode = "fence"
)

// fencingOrder returns the member's place in the order in which the two members fence, starting at 0. The
// primary's member comes first, unless only the other one reaches its gateway. The two never share a place.
func (s Situation) fencingOrder() (place int) {
	if !s.hasPrimary() {
		place++
	}
	if s.Unreachable {
		place += 2
	}
	return place
}

// couldServe reports whether the member could serve writes once the other host is off. A silent gateway does not
// rule that out, because the only member holds the virtual IPs anyway.
func (s Situation) couldServe() bool {
	l := s.Local
	switch {
	case s.NoCarrier, !s.hasPrimary() && !s.promotable():
		return false
	case l == nil:
		return true
	case l.Disk != nil: // DRBD blocks the owner's writes until the takeover, and the other host runs no server
		return !slices.Contains([]string{"Diskless", "Failed", "Inconsistent"}, l.Disk.State)
	case l.Storage != "" || l.WriteHangs >= timing.OutageAfter || l.Marker || l.Replaying || l.NoHotStandby:
		return false
	case l.Server == cluster.ServerStopped: // the agent restarts a primary that has crashed, or that it has stopped itself
		return s.hasPrimary() && l.Trouble == "" && (!l.Clean || l.Fenced || s.State.Operation != nil)
	}
	return l.Server != cluster.ServerMissing && l.Server != cluster.ServerHung
}

// PrimaryWorks reports whether an agent's report, which may be nil, describes a primary that can write.
func PrimaryWorks(l *cluster.Local) bool {
	return l != nil && l.Server == cluster.ServerPrimary && l.Storage == "" && l.WriteHangs < timing.PartnerPatience
}

// promotable reports whether a failover could promote the member's server. If not, fencing the primary would
// only add to the outage.
func (s Situation) promotable() bool {
	own := s.State.BackendOf(s.Member)
	if own == nil || own.Rebuild || !own.Preference.Promotable() || s.State.FailoverOff || s.Local.Lacks(s.State.Marks.Flushed[own.Name]) ||
		own.Status != cluster.StatusUp && own.Status != cluster.StatusWaiting {
		return false
	}
	if s.Local != nil && s.State.BeyondMaxLoss(own.Name, s.State.MostWAL(own.Name, s.Local)) != nil {
		return false
	}
	asynchronous := s.State.Guarantee == nil && s.State.Disk == nil
	return asynchronous || s.whyBehind(own) == ""
}

// MayIgnoreEmpty reports whether a takeover may leave the host of a partner on that has lost its data_dir. Such a
// partner has no lease and cannot take over. It may still have a DRBD disk mounted, however.
func (s Situation) MayIgnoreEmpty() bool {
	return len(s.Voters) == 2 && (s.hasPrimary() || s.State.Disk == nil)
}

// MayHandBack reports whether a member that stops in order may give up its vote (S12).
func MayHandBack(s *cluster.State, member string, voters []string) bool {
	return len(voters) == 2 && slices.Contains(voters, member) && s.Operation == nil &&
		s.LastPrimary() != "" && !(Situation{Member: member, State: s}).hasPrimary()
}

// Indispensable returns those of two members whose unplanned loss would stop writes until an operator acts.
func Indispensable(s *cluster.State, members, voters []string, mode Mode) (needed []string) {
	for i, lost := range members {
		left := Situation{Member: members[1-i], State: s}
		continues := !slices.Contains(voters, lost) || len(voters) == 2 &&
			(mode != Wait && left.hasPrimary() || mode == Fence && left.promotable())
		if !continues || left.Strict() {
			needed = append(needed, lost)
		}
	}
	return needed
}
