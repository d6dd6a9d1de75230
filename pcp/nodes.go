package pcp

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
)

// Node describes one backend for operators. It combines the cluster state with this member's latest probe.
type Node struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	// Status is the backend's status according to the cluster state. The exception is "quarantine" for a
	// backend that the cluster considers up but that this member cannot reach.
	Status   string  `json:"status"`
	Role     string  `json:"role"`
	Weight   int     `json:"weight"`
	Timeline *uint32 `json:"timeline"`  // null if unknown
	LagBytes *uint64 `json:"lag_bytes"` // 0 for the primary; null if unknown or on another timeline
	// LagSeconds is an upper bound on the age of the standby's data. It is null whenever LagBytes is null.
	LagSeconds *float64 `json:"lag_seconds"`
	// ReplicationState is pg_stat_replication.state. For a host that keeps the passive copy of a DRBD disk
	// and runs no server, it is the state of that copy. It is empty if neither applies.
	ReplicationState string     `json:"replication_state"`
	SyncState        string     `json:"sync_state"`           // pg_stat_replication.sync_state; empty if not replicating
	SyncSince        *time.Time `json:"sync_since,omitempty"` // when SyncState began; only set with failover.synchronous
	Since            time.Time  `json:"since"`                // when the status or role last changed in the cluster state
	Why              string     `json:"why,omitempty"`        // why the backend is not up, or which problem it has
	Reason           string     `json:"reason,omitempty"`     // same as Why, without the part that repeats Status
	Problem          string     `json:"problem,omitempty"`    // kind of the backend's current problem, if any
	// FailoverPriority and Synchronous are the backend's settings. They are omitted if they have their defaults.
	FailoverPriority *int  `json:"failover_priority,omitempty"`
	Synchronous      *bool `json:"synchronous,omitempty"`

	Task string `json:"task,omitempty"` // stage of the backend's rebuild, such as "restore" or "replay 40%"

	Site string `json:"site,omitempty"` // empty in a cluster without sites
	Was  string `json:"was,omitempty"`  // last known role, if the responding member has lost its majority
}

// Nodes returns the backends in the order of the configuration.
func Nodes(s *cluster.State, observed map[string]cluster.Observation) []Node {
	nodes := make([]Node, len(s.Backends))
	for i := range s.Backends {
		b := &s.Backends[i]
		o, seen := diagnosis.Observed(observed, b)
		n := Node{
			Name: b.Name, Address: b.Address, Status: b.Status.String(), Role: b.Role.String(),
			Weight: b.Weight, Since: b.Since, Site: s.BackendSite(b.Name),
		}
		if priority := b.Preference.Priority(); priority != cluster.DefaultPriority {
			n.FailoverPriority = &priority
		}
		if b.Preference.Async {
			n.Synchronous = new(false)
		}
		why := diagnosis.Explain(s, b, o)
		if n.Why, n.Reason = why.Text, why.Reason; why.Problem != nil {
			n.Problem = why.Problem.Kind.String()
		}
		if seen && !o.Alive && b.Status == cluster.StatusUp {
			n.Status = cluster.StatusQuarantined.String()
		}
		if seen && o.Ready {
			n.applyObservation(s, b, o)
		}
		nodes[i] = n
	}
	return nodes
}

// OnlySlow reports whether the backend's problem is only that it responds slowly, which resolves without an
// operator.
func (n *Node) OnlySlow() bool { return n.Problem == cluster.ProblemSlow.String() }

// applyObservation fills in the timeline, lag and replication state from a successful probe.
func (n *Node) applyObservation(s *cluster.State, b *cluster.Backend, o cluster.Observation) {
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
			n.setSyncState(s, b)
		}
	}
}

// setSyncState sets SyncSince and corrects SyncState while pgproxy manages synchronous_standby_names.
// PostgreSQL reports a standby as synchronous as soon as it is listed there, even though it may still be
// missing commits that were acknowledged earlier.
func (n *Node) setSyncState(s *cluster.State, b *cluster.Backend) {
	// Look up the primary, because a standby's sync state cannot be older than the primary: each new primary
	// starts a new list of synchronous standbys.
	primary := s.Backend(s.LastPrimary())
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
