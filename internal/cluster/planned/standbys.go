package planned

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Lags that differ by less than these amounts count as equal, so that a plan does not change with every probe.
const (
	lagStep      = 30 * time.Second
	lagBytesStep = 64 << 20
)

// View is what a member knows about the cluster at one time.
type View struct {
	Now      time.Time
	State    *cluster.State
	Reports  cluster.Reports                // of the members that are in contact with the leader
	Observed map[string]cluster.Observation // the last probe of each backend
	Slots    []cluster.SlotCopies           // the primary's logical slots
}

// Standby describes a server as the possible next primary.
type Standby struct {
	Name string
	// Barred is the reason why pgproxy never chooses the server for a planned change, or "".
	Barred    string
	Streams   bool
	Differs   bool                 // its host matches the databases less well than the primary's
	Remote    bool                 // it is at another site than the primary
	LostSlots []cluster.SlotCopies // the logical slots that its promotion would lose

	rank []int64 // lower is better
}

// Ready reports whether a switchover to the server may be chosen now.
func (s Standby) Ready() bool { return s.Barred == "" && s.Streams }

// Standbys returns all servers except the primary, the best successor first. The criteria are, in this order:
//  1. It is Ready.
//  2. It could work as the primary, the others could follow it, and its host matches the databases.
//  3. It loses fewer logical slots.
//  4. It is at the primary's site.
//  5. It has less WAL to replay, and lags less.
//  6. It has the higher failover_priority.
//  7. It comes first in the list of backends.
func (v View) Standbys() (all []Standby) {
	primary, streaming := v.State.LastPrimary(), v.Streaming()
	for i := range v.State.Backends {
		b := &v.State.Backends[i]
		if b.Name == primary {
			continue
		}
		l, o := cmp.Or(v.agent(b.Name), new(cluster.Local)), v.Observed[b.Name]
		s := Standby{
			Name: b.Name, Barred: v.barred(b), Streams: slices.Contains(streaming, b.Name),
			Differs: l.Mismatches() > v.agent(primary).Mismatches() || v.Reports.HostMismatches(b.Name) > 0,
			Remote:  v.State.OtherSite(b.Name, primary), LostSlots: cluster.LostBy(v.Slots, b.Name),
		}
		s.rank = []int64{
			unless(s.Ready()), int64(v.Reports.Drawbacks(v.State, b.Name)), int64(len(s.LostSlots)), unless(v.State.SameSite(b.Name, primary)),
			int64(l.ReplayTime / cluster.LongReplay), int64(o.LagSeconds / lagStep.Seconds()), int64(o.LagBytes / lagBytesStep), -int64(b.Preference.Priority()),
		}
		all = append(all, s)
	}
	slices.SortStableFunc(all, func(a, b Standby) int { return slices.Compare(a.rank, b.rank) })
	return all
}

// unless returns the rank of a condition that should hold.
func unless(holds bool) int64 {
	if holds {
		return 0
	}
	return 1
}

// Successor returns the best standby that is Ready and that accept agrees to, or "". accept may be nil.
func (v View) Successor(accept func(Standby) bool) string {
	for _, s := range v.Standbys() {
		if s.Ready() && (accept == nil || accept(s)) {
			return s.Name
		}
	}
	return ""
}

func (v View) barred(b *cluster.Backend) string {
	switch l, member := v.agent(b.Name), v.Reports[b.Agent]; {
	case !b.Preference.Promotable():
		return "its failover_priority is 0"
	case l == nil:
		return "no agent reports on it"
	case !b.EligibleWith(l):
		return "it is detached or has to be rebuilt"
	case l.Delayed:
		return "it is delayed"
	case l.Storage != "":
		return "it cannot write its files"
	case member.Leaving || member.Fault != "":
		return "its member is stopping or has a fault"
	}
	return ""
}

// Streaming returns the standbys that are up and stream from the primary.
func (v View) Streaming() (names []string) {
	for _, b := range v.State.Backends {
		o := v.Observed[b.Name]
		current := o.Ready && o.Address == b.Address && o.Timeline == v.State.Timeline
		if b.InUseAsStandby() && current && (o.Streaming || o.ReplicaState == "streaming") {
			names = append(names, b.Name)
		}
	}
	return names
}

// agent returns the report on a server, or nil.
func (v View) agent(name string) *cluster.Local {
	if b := v.State.Backend(name); b != nil && v.Reports[b.Agent].Local.Describes(b) {
		return v.Reports[b.Agent].Local
	}
	return nil
}
