package pcp

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// These are the values of RestartStep.Action.
const (
	restartStandby    = "restart_standby"
	restartPrimary    = "restart_primary"
	restartSwitchover = "switchover"
)

// RestartStep is one step of a rolling restart.
type RestartStep struct {
	Action string `json:"action"`       // "restart_standby", "restart_primary" or "switchover"
	Node   string `json:"node"`         // server that the step restarts
	To     string `json:"to,omitempty"` // new primary of a switchover
}

// String describes the step for the operator.
func (s RestartStep) String() string {
	switch s.Action {
	case restartPrimary:
		return "restart the primary " + s.Node + " in place, while writes wait"
	case restartSwitchover:
		return "switch over to " + s.To + ", which restarts " + s.Node + " as a standby"
	}
	return "restart the standby " + s.Node
}

// restartServer is a server that takes part in a rolling restart.
type restartServer struct {
	cluster.RestartCheck
	name         string
	position     int  // index among the backends
	due          bool // true if the server has to be restarted
	outdated     bool // the server runs a replaced program, and may be unable to reconnect to a primary
	disconnected bool // the server is outdated and does not stream
	// passedOver is the reason why the restart does not promote this standby, or "".
	passedOver string
}

// These functions select one value of a limit.
func running(l cluster.Limit) uint64    { return l.Running }
func configured(l cluster.Limit) uint64 { return l.Configured }
func replayed(l cluster.Limit) uint64   { return l.Replayed }

// below returns the index of a limit whose value own on s is lower than its value theirs on other, or -1.
func (s *restartServer) below(own func(cluster.Limit) uint64, other *restartServer, theirs func(cluster.Limit) uint64) int {
	for i, l := range s.Limits[:min(len(s.Limits), len(other.Limits))] {
		if own(l) < theirs(other.Limits[i]) {
			return i
		}
	}
	return -1
}

// orderRestart returns the steps that restart the servers that are due. PostgreSQL requires each standby's
// limits, such as max_connections, to be at least as high as the primary's. That holds after every step, and at
// the end each server runs with the limits of its own files. standbys has the best successor first.
func orderRestart(primary *restartServer, standbys []*restartServer) ([]RestartStep, error) {
	target := switchoverTarget(primary, standbys)
	// The order of the steps must not depend on lag, because it has to equal the one that the operator has confirmed.
	standbys = slices.SortedStableFunc(slices.Values(standbys), func(a, b *restartServer) int { return a.position - b.position })
	// A disconnected standby comes first, so that it can confirm commits while the others restart.
	disconnected := slices.DeleteFunc(slices.Clone(standbys), func(s *restartServer) bool { return !s.disconnected })
	standbys = append(disconnected, slices.DeleteFunc(slices.Clone(standbys), func(s *restartServer) bool { return s.disconnected })...)
	if primary.due && target != nil {
		var steps []RestartStep
		for _, s := range standbys {
			if s.due {
				steps = append(steps, RestartStep{Action: restartStandby, Node: s.name})
			}
		}
		return append(steps, RestartStep{Action: restartSwitchover, Node: primary.name, To: target.name}), nil
	}
	var before, after []RestartStep
	stopsStream := slices.ContainsFunc(standbys, func(s *restartServer) bool { return s.due && !s.disconnected })
	for _, s := range standbys {
		if i := s.below(configured, primary, configured); i >= 0 && (s.due || primary.due) {
			return nil, conflict("%s is %d in the files of %s, but a standby needs at least the %d of the primary %s; make the change on every server",
				s.Limits[i].Name, s.Limits[i].Configured, s.name, primary.Limits[i].Configured, primary.name)
		}
		step := RestartStep{Action: restartStandby, Node: s.name}
		lowered, raised := s.below(configured, primary, running), s.below(running, primary, configured)
		switch {
		case !s.due && primary.due && raised >= 0:
			return nil, conflict("the restart raises %s on %s, but a standby needs that value first; restart %s before it", s.Limits[raised].Name, primary.name, s.name)
		case !s.due && s.outdated && (primary.due || s.disconnected && stopsStream):
			return nil, conflict("PostgreSQL was updated on %s, which may be unable to stream until its own restart; restart %[1]s first", s.name)
		case !s.due:
		case !primary.due && lowered >= 0:
			return nil, conflict("the restart lowers %s on %s, but the primary needs that value first; restart %s before it", s.Limits[lowered].Name, s.name, primary.name)
		case lowered < 0:
			before = append(before, step)
		case raised < 0 && !(s.outdated && s.Overrides):
			after = append(after, step)
		case s.Overrides:
			// At the first restart, the agent keeps the limits that are to be lowered at the primary's values.
			before, after = append(before, step), append(after, step)
		default:
			return nil, conflict("%s cannot raise %s and lower %s at once, because it has agent.start_command; make one change, run pgproxy restart, and then make the other",
				s.name, s.Limits[raised].Name, s.Limits[lowered].Name)
		}
	}
	if primary.due {
		before = append(before, RestartStep{Action: restartPrimary, Node: primary.name})
	}
	return append(before, after...), nil
}

// switchoverTarget returns the first standby that is not passed over, and that all other servers can follow after their
// restarts. It returns nil if there is none, or if a standby has to wait for the primary to lower a limit.
func switchoverTarget(primary *restartServer, standbys []*restartServer) *restartServer {
	if slices.ContainsFunc(standbys, func(s *restartServer) bool { return s.below(configured, primary, running) >= 0 }) {
		return nil
	}
	all := append([]*restartServer{primary}, standbys...)
	for _, target := range standbys {
		if target.passedOver == "" && !slices.ContainsFunc(all, func(s *restartServer) bool { return s.below(configured, target, configured) >= 0 }) {
			return target
		}
	}
	return nil
}

// whyPassedOver returns the reason why a restart does not promote s, or "". It can keep the primary instead, so it accepts
// no drawback.
func (s *restartServer) whyPassedOver(as planned.Standby, primary *restartServer) string {
	switch lacks := s.lacksPending(primary); {
	case as.Barred != "":
		return as.Barred
	case as.Remote:
		return "it is at another site"
	case lacks != "":
		return "it is not known to have the new value of " + lacks
	case as.Differs:
		return "its host does not match the databases; see pgproxy status"
	case len(as.LostSlots) > 0:
		return "it has no ready copy of these logical slots: " + slotNames(as.LostSlots)
	}
	return ""
}

// lacksPending returns the name of a setting that waits for a restart on the primary, and that would have another
// value on s after a restart. It returns "" if there is none.
func (s *restartServer) lacksPending(primary *restartServer) string {
	for _, name := range primary.Pending {
		same := cluster.SameValue(inBytes(s.Files[name]), inBytes(primary.Files[name]))
		// An agent may have reported no values, and none reports those for huge pages.
		if s.Files == nil || primary.Files == nil || strings.HasPrefix(name, "huge_page") {
			same = slices.Contains(s.Pending, name)
		}
		if i := slices.IndexFunc(primary.Limits, func(l cluster.Limit) bool { return l.Name == name }); i >= 0 && i < len(s.Limits) {
			same = s.Limits[i].Configured == primary.Limits[i].Configured
		}
		if !same {
			return name
		}
	}
	return ""
}

var sizeValue = regexp.MustCompile(`^(\d{1,7}) *([kMGT])B$`)

// inBytes returns a size such as 1GB with the unit B, and any other value unchanged.
func inBytes(value string) string {
	m := sizeValue.FindStringSubmatch(value)
	if m == nil {
		return value
	}
	n, _ := strconv.ParseUint(m[1], 10, 64) // it has at most seven digits
	return fmt.Sprint(n<<(10*strings.Index(" kMGT", m[2])), "B")
}

// describePending lists the settings that a restart would change on s, or returns "" if there are none.
func (s *restartServer) describePending() string {
	if len(s.Pending) == 0 {
		return ""
	}
	return s.name + " needs a restart for " + strings.Join(s.Pending, ", ")
}
