package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// Blockage describes a path on which an open connection still exchanges small messages, while a check of what a new
// client needs has failed. The zero value means that there is none.
type Blockage struct {
	Of  Traffic       `json:"of"`
	For time.Duration `json:"for"`           // time from the start of the first failed check to now, or to the end
	Ago time.Duration `json:"ago,omitempty"` // time since the end; 0 while it lasts
}

// Traffic is what a Blockage affects.
type Traffic string

// The kinds of a Blockage.
const (
	LargePackets       Traffic = "large_packets"       // a small exchange has succeeded on a connection, and a large one stalls
	RejectedConnection Traffic = "rejected_connection" // a new connection is refused or rejected
	SilentConnection   Traffic = "silent_connection"   // a new connection gets no response
	LocalPorts         Traffic = "local_ports"         // the reporting member's host has no free port for a new connection
)

// Lasted reports whether the blockage continues, and has lasted for at least d.
func (b Blockage) Lasted(d time.Duration) bool { return b.Of != "" && b.Ago == 0 && b.For >= d }

// Within reports whether the blockage continues, and has begun within the last d.
func (b Blockage) Within(d time.Duration) bool { return b.Lasted(0) && b.For < d }

// blockageMemory is how long a member reports a blockage after its end. A fault of all hosts ends on one path after
// another, and the last of them must not look like the fault of one host. A member may need a new connection to see the
// end, so this exceeds timing.ConnectInterval.
const blockageMemory = 20 * time.Second

// BlockageWatch follows the checks of one path.
type BlockageWatch struct {
	of           Traffic
	since, until time.Time
	earlier      time.Duration // length of the blockage that was remembered when this one began
}

// Failed records a failed check that began at the given time.
func (w *BlockageWatch) Failed(of Traffic, began time.Time) {
	if !w.Failing() || (of == LargePackets) != (w.of == LargePackets) {
		w.since, w.earlier = began, w.Report(began).For
	}
	w.of, w.until = of, time.Time{}
}

// End records that a check has passed, or that the small messages have failed too.
func (w *BlockageWatch) End(now time.Time) {
	if w.Failing() {
		w.until = now
	}
}

// Failing reports whether a blockage lasts.
func (w *BlockageWatch) Failing() bool { return w.of != "" && w.until.IsZero() }

// Report returns the current or recent blockage. One that has ended counts as the longest of its series, because lost
// probes cut a long blockage into short ones.
func (w *BlockageWatch) Report(now time.Time) Blockage {
	switch {
	case w.Failing():
		return Blockage{Of: w.of, For: now.Sub(w.since)}
	case w.of != "" && now.Sub(w.until) < blockageMemory:
		return Blockage{Of: w.of, For: max(w.until.Sub(w.since), w.earlier), Ago: max(now.Sub(w.until), 1)}
	}
	return Blockage{}
}

// BlockageToMember returns the blockage of the reporting member's links to another member, unless one of them works.
func (r Report) BlockageToMember(member string) (b Blockage) {
	for _, l := range r.MemberLinks {
		if l.To != member || l.State != LinkUp {
			continue
		}
		if b.Of == "" || !l.Blockage.Lasted(b.For) {
			b = l.Blockage
		}
		if b.Of == "" {
			break
		}
	}
	return b
}

// BlockageToServer returns the blockage between the reporting member and a server. The size of packets normally concerns
// a whole network, so the link to the member on the server's host stands in for the server, until the server passes its own test.
func (r Report) BlockageToServer(b *Backend) Blockage { return r.blockageTo(b, r.evidenceOn(b)) }

func (r Report) blockageTo(b *Backend, e Evidence) Blockage {
	packets := r.BlockageToMember(b.Agent)
	if i := slices.IndexFunc(r.MemberLinks, func(l MemberLink) bool { return l.To == b.Agent && sameHost(l.Address, b.Address) }); i >= 0 {
		packets = r.MemberLinks[i].Blockage
	}
	if e.ExchangedLarge > 0 {
		packets.For = min(packets.For, e.ExchangedLarge)
	}
	refuted := e.ExchangedLarge > 0 && e.ExchangedLarge < timing.PathCheckInterval+timing.PathCheckTimeout
	if packets.Of == LargePackets && !refuted && (packets.Ago == 0 || e.Blockage.Of == "") {
		return packets
	}
	return e.Blockage
}

// CanUse reports whether the member has no blockage on its way to b, and has had no long one lately. It cannot know that
// before its first checks have ended, or while b does not respond to it.
func (r Report) CanUse(b *Backend) bool {
	// The server's own test does not count, because it succeeds as soon as a fault of all hosts begins to end.
	blockage := r.blockageTo(b, Evidence{Blockage: r.ConnectionsTo(b)})
	hasChecked := r.Up >= timing.PathCheckInterval+timing.PathCheckTimeout
	responds := slices.ContainsFunc(r.Probes, func(s ProbeResult) bool { return s.Backend == b.Name && s.Alive })
	return hasChecked && responds && !blockage.Lasted(0) && blockage.For < timing.OutageAfter
}

// ConnectionsTo returns the blockage of the reporting member's new connections to a server.
func (r Report) ConnectionsTo(b *Backend) Blockage { return r.evidenceOn(b).Blockage }

func (r Report) evidenceOn(b *Backend) Evidence {
	for i := range r.Probes {
		if p := &r.Probes[i]; p.Backend == b.Name && p.Address == b.Address {
			return p.Evidence
		}
	}
	return Evidence{}
}

// FollowedAt returns the last time at which all other servers were seen streaming from the primary, or the zero time. None
// of them can have been promoted then. That stands in for the confirmation of another member (S7), but only while the
// reporting member's links show that those members run and that a blockage keeps it from them.
func (r Report) FollowedAt(s *State, seen map[string]Observation) (at time.Time) {
	blocked := map[string]bool{}
	for _, l := range r.MemberLinks {
		if r.BlockageToMember(l.To).Lasted(0) {
			blocked[l.To] = true
		}
	}
	if len(blocked) < 2 { // A pair has its own rules (S12).
		return time.Time{}
	}
	for i := range s.Backends {
		switch name := s.Backends[i].Name; {
		case name == s.Primary:
		case !seen[name].Streaming || !s.OnTimeline(seen[name].SystemID, seen[name].Timeline):
			return time.Time{}
		case at.IsZero() || seen[name].At.Before(at):
			at = seen[name].At
		}
	}
	return at
}

func sameHost(a, b string) bool {
	return a[:strings.LastIndex(a, ":")+1] == b[:strings.LastIndex(b, ":")+1]
}
