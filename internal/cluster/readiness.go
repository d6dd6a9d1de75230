package cluster

import (
	"slices"
	"strings"
	"time"
)

// Ability is a set of the things that a failover, a switchover, a rejoin or a restart asks of a server.
type Ability uint8

// The abilities of a server.
const (
	CanStart  Ability = 1 << iota // start again, and then work as it does now
	CanLead                       // become the primary, and serve clients and standbys
	CanFollow                     // follow another server, if necessary after a rewind or a rebuild

	AllAbilities = CanStart | CanLead | CanFollow
)

// String lists the abilities, to complete the phrase "not ready to".
func (a Ability) String() string {
	var texts []string
	for i, text := range []string{"restart", "become the primary", "follow another server"} {
		if a&(1<<i) != 0 {
			texts = append(texts, text)
		}
	}
	if len(texts) == 3 {
		return texts[0] + ", " + texts[1] + " or " + texts[2]
	}
	return strings.Join(texts, " or ")
}

// Defect is something that a server lacks. Package readiness has the list.
type Defect struct {
	// Blocks has the abilities that the defect takes away. It is 0 if the defect only makes them slower.
	Blocks Ability `json:"blocks,omitempty"`
	// Peer is set if the defect only keeps the server from following that backend.
	Peer   string `json:"peer,omitempty"`
	Text   string `json:"text"`             // the cause; only for operators
	Advice string `json:"advice,omitempty"` // the repair, unless Text has it
	// Since is the time of the first check that found the defect. It is on the agent's clock, and only for display.
	Since time.Time `json:"since,omitzero"`
}

// String returns the cause and the advice.
func (d Defect) String() string {
	if d.Advice == "" {
		return d.Text
	}
	return d.Text + "; " + d.Advice
}

// Prevents reports whether the defect takes away one of the abilities. For CanFollow, source is the server to follow.
func (d Defect) Prevents(a Ability, source string) bool {
	return d.Blocks&a != 0 && (d.Peer == "" || d.Peer == source)
}

// Readiness is the result of an agent's periodic check of its server.
type Readiness struct {
	Age     time.Duration `json:"age"`               // time since the last check that could query the server
	Defects []Defect      `json:"defects,omitempty"` // the defects that two consecutive checks have found
}

// Endangers returns the abilities that a defect of the named backend takes away, and that the cluster may need without
// an operator's choice. A single server follows no other, and a standby with failover_priority 0 is not promoted.
func (s *State) Endangers(backend string, d Defect) Ability {
	mayBePrimary := func(b Backend) bool { return b.Name == s.LastPrimary() || b.Preference.Promotable() }
	own := s.Backend(backend)
	if own == nil || own.Status == StatusDetached {
		return 0
	}
	needed := CanStart
	for _, b := range s.Backends {
		if b.Name == backend || b.Status == StatusDetached {
			continue
		}
		if mayBePrimary(*own) {
			needed |= CanLead
		}
		// A server that is out of service is itself the likely cause of a failed login to it.
		if mayBePrimary(b) && (d.Peer == "" || d.Peer == b.Name && b.Up()) {
			needed |= CanFollow
		}
	}
	return d.Blocks & needed
}

// DescribeDanger returns the detail of ProblemNotReady for a defect of the named backend.
func (s *State) DescribeDanger(backend string, d Defect) string {
	return s.Endangers(backend, d).String() + ": " + d.String()
}

// Dangers returns those confirmed defects of the named backend that endanger an ability.
func (all Reports) Dangers(s *State, backend string) []Defect {
	return slices.DeleteFunc(slices.Clone(all.Defects(s, backend)), func(d Defect) bool { return s.Endangers(backend, d) == 0 })
}

// Defects returns the confirmed defects of the named backend. It returns nil if its agent has reported no check.
func (all Reports) Defects(s *State, backend string) []Defect {
	if l := all.agent(s.Backend(backend)); l != nil && l.Readiness != nil {
		return l.Readiness.Defects
	}
	return nil
}

// Lacks reports whether a confirmed defect takes an ability from the named backend. See Defect.Prevents.
func (all Reports) Lacks(s *State, backend string, a Ability, source string) bool {
	return slices.ContainsFunc(all.Defects(s, backend), func(d Defect) bool { return d.Prevents(a, source) })
}

// CannotFollow returns the active backends that a confirmed defect would keep from following the named one.
func (all Reports) CannotFollow(s *State, source string) (names []string) {
	for i := range s.Backends {
		b := &s.Backends[i]
		sharesDisk := s.OnDisk(b.Name) && s.OnDisk(source)
		if b.Name != source && b.Active() && !sharesDisk && all.Lacks(s, b.Name, CanFollow, source) {
			names = append(names, b.Name)
		}
	}
	return names
}

// DefectWeight is the lowest result of Reports.Drawbacks that involves a defect.
const DefectWeight = 1 << 10

// Drawbacks ranks the standbys by what would not work if the named one became the primary; lower is better. A defect
// or damage of its own outweighs the servers that could not follow it, and each of those outweighs the mismatches of its host.
func (all Reports) Drawbacks(s *State, backend string) int {
	n := min(all.agent(s.Backend(backend)).Mismatches()+all.HostMismatches(backend), DefectWeight-1)
	for _, other := range all.CannotFollow(s, backend) {
		if !all.Lacks(s, other, CanFollow, "") { // A server that can follow none says nothing about this one.
			n += DefectWeight
		}
	}
	if b := s.Backend(backend); all.Lacks(s, backend, CanLead, "") || b != nil && b.Damage.Error != "" {
		n += DefectWeight * DefectWeight
	}
	return n
}
