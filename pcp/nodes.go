package pcp

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Node is one backend as operators see it: what the cluster has agreed on, and
// what this member observed last.
type Node struct {
	Name             string     `json:"name"`
	Address          string     `json:"address"`
	Status           string     `json:"status"` // of the State; quarantine also where this member alone does not reach it
	Role             string     `json:"role"`
	Weight           int        `json:"weight"`
	Timeline         *uint32    `json:"timeline"`             // null: not known
	LagBytes         *uint64    `json:"lag_bytes"`            // null: not known, or on another timeline; 0 of the primary
	LagSeconds       *float64   `json:"lag_seconds"`          // as LagBytes; an upper bound of the age of what is read there
	ReplicationState string     `json:"replication_state"`    // pg_stat_replication.state, or how its copy of the primary's disk stands; "" none
	SyncState        string     `json:"sync_state"`           // pg_stat_replication.sync_state; "" none
	SyncSince        *time.Time `json:"sync_since,omitempty"` // of SyncState, with failover.synchronous
	Since            time.Time  `json:"since"`                // when status or role last changed in the State
	Why              string     `json:"why,omitempty"`        // why it is not up, or answers late
	Reason           string     `json:"reason,omitempty"`     // Why, without what Status says already
	Problem          string     `json:"problem,omitempty"`    // kind of what is wrong although it is up
	Was              string     `json:"was,omitempty"`        // the role that it had when the asked member was cut off
}

// Nodes returns the backends in the order of the configuration.
func Nodes(s *cluster.State, observed map[string]cluster.Observation) []Node {
	nodes := make([]Node, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		o, seen := observed[b.Name]
		seen = seen && o.Address == b.Address && !o.At.IsZero()
		n := Node{
			Name: b.Name, Address: b.Address, Status: b.Status.String(), Role: b.Role.String(),
			Weight: b.Weight, Since: b.Since,
		}
		if !seen {
			o = cluster.Observation{}
		}
		n.explain(s, b, o)
		if seen && !o.Alive && b.Status == cluster.StatusUp {
			n.Status = cluster.StatusQuarantined.String()
		}
		if seen && o.Ready {
			n.observe(s, b, o)
		}
		nodes[i] = n
	}
	return nodes
}

// reasonKinds are the events that say why a backend has a status.
var reasonKinds = map[cluster.Status][]cluster.EventKind{
	cluster.StatusWaiting:     {cluster.EventNodeWaiting, cluster.EventNodeAdded, cluster.EventNodeChanged, cluster.EventNodeAttached, cluster.EventNodeRecovered},
	cluster.StatusDown:        {cluster.EventNodeDown, cluster.EventNodeStopped, cluster.EventFailoverBegins},
	cluster.StatusDetached:    {cluster.EventNodeDetached},
	cluster.StatusQuarantined: {cluster.EventNodeQuarantined, cluster.EventNodeToRebuild},
	cluster.StatusRecovering:  {cluster.EventRecoveryBegins, cluster.EventRecoveryFailed},
}

// explain says why a backend is not as it should be, unless all is well or nobody knows any more. o is what is seen of it now.
func (n *Node) explain(s *cluster.State, b *cluster.Backend, o cluster.Observation) {
	if p := s.Problem(b.Name); b.Status == cluster.StatusUp || p != nil && b.Name == s.LastPrimary() { // why nobody takes its place
		if p != nil {
			n.Why, n.Reason, n.Problem = p.Text(), p.Text(), p.Kind.String()
		}
		return
	}
	if b.Status == cluster.StatusDown && o.Ready && o.Role == cluster.RoleStandby && s.Primary != "" && !b.Rebuild {
		n.Why = "it runs again, and does not stream from " + s.Primary // else it would be up
		n.Reason = n.Why
		return
	}
	for _, e := range slices.Backward(s.Events) {
		if e.Backend == b.Name && slices.Contains(reasonKinds[b.Status], e.Kind) {
			n.Why, n.Reason = e.Text(), e.Reason
			return
		}
	}
}

// OnlySlow reports whether the node is up and answers late, which ends by itself.
func (n *Node) OnlySlow() bool { return n.Problem == cluster.ProblemSlow.String() }

// observe fills in what a server that answers says.
func (n *Node) observe(s *cluster.State, b *cluster.Backend, o cluster.Observation) {
	if o.Timeline != 0 {
		n.Timeline = &o.Timeline
	}
	switch {
	case b.Role == cluster.RolePrimary:
		n.LagBytes, n.LagSeconds = new(uint64), new(float64)
	case o.Role == cluster.RoleStandby && o.Timeline == s.Timeline && s.Primary != "":
		n.LagBytes, n.LagSeconds = &o.LagBytes, &o.LagSeconds
	}
	if b.Role != cluster.RolePrimary {
		n.ReplicationState, n.SyncState = o.ReplicaState, o.SyncState
		if s.Guarantee != nil {
			n.guarantee(s, b)
		}
	}
}

// guarantee says how a standby takes part where synchronous_standby_names is pgproxy's. PostgreSQL calls one synchronous as soon as it
// is in the list, while it may lack what was acknowledged before.
func (n *Node) guarantee(s *cluster.State, b *cluster.Backend) {
	primary := s.Backend(s.LastPrimary()) // a new one begins with a new list
	if n.SyncState == "" || primary == nil {
		return
	}
	since := slices.MaxFunc([]time.Time{b.Since, b.Listed, primary.Since}, time.Time.Compare)
	switch g, by := s.Guarantee, s.Guarantee.By(b.Name); {
	case by == nil || n.SyncState == "async":
	case !by.Since.IsZero():
		since = by.Since
	case g.Num == len(g.Standbys):
		n.SyncState = "potential"
	}
	n.SyncSince = &since
}
