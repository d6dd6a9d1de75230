package takeover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Mode specifies what one of two members does when the other is silent.
type Mode string

// These are the values of Mode.
const (
	Wait             Mode = "wait"
	PrimaryContinues Mode = "primary_continues"
	Fence            Mode = "fence"
)

// Action is the step that one of two members takes by itself.
type Action uint8

// These are the values of Action.
const (
	None       Action = iota
	Continue          // take over
	FenceFirst        // switch the other host off, and take over if that is confirmed
)

// Next returns the action of a member whose partner has been silent for the given time (S12). No member acts
// before wait has passed, and each place in the fencing order adds one delay.
func (s Situation) Next(silent, wait, delay time.Duration) Action {
	if !s.Paired || len(s.Voters) != 2 || !slices.Contains(s.Voters, s.Member) || silent < wait {
		return None
	}
	switch {
	// A committed change of the primary is in both Raft logs. The caller must rule out an uncommitted one.
	case s.Mode == PrimaryContinues && s.hasPrimary() && s.State.Operation == nil:
		return Continue
	case s.Mode == Fence && (s.hasPrimary() || s.promotable()) && silent >= wait+time.Duration(s.fencingOrder())*delay:
		return FenceFirst
	}
	return None
}

// fencingOrder returns the member's place in the order in which the two members fence, starting at 0. The
// primary's member comes first, unless only the other one can serve clients. The two never share a place.
func (s Situation) fencingOrder() (place int) {
	if !s.hasPrimary() {
		place++
	}
	if s.Unreachable {
		place += 2
	}
	return place
}

// promotable reports whether a failover could promote the member's server. If not, fencing the primary would
// only add to the outage.
func (s Situation) promotable() bool {
	own := s.State.BackendOf(s.Member)
	if own == nil || own.Rebuild || !own.Preference.Promotable() || s.State.FailoverOff ||
		own.Status != cluster.StatusUp && own.Status != cluster.StatusWaiting {
		return false
	}
	asynchronous := s.State.Guarantee == nil && s.State.Disk == nil
	return asynchronous || s.whyBehind(own) == ""
}

// MayHandBack reports whether a member that stops in order may give up its vote (S12).
func MayHandBack(s *cluster.State, member string, voters []string) bool {
	return len(voters) == 2 && slices.Contains(voters, member) && s.Format >= cluster.FourthRelease && s.Operation == nil &&
		s.LastPrimary() != "" && !(Situation{Member: member, State: s}).hasPrimary()
}
