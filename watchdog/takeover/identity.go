package takeover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Identity describes a member's cluster and its descent.
type Identity struct {
	Cluster   string             `json:"cluster"`
	Takeovers []cluster.Takeover `json:"takeovers,omitempty"` // oldest first
	// Needs lists the members without whose vote the cluster has no majority.
	Needs []string `json:"needs,omitempty"`
	// Now is the member's clock reading. It converts the times of the takeovers to ages, so that the clocks of
	// two clusters are never compared.
	Now time.Time `json:"now"`
	// Idle is the time since the member last held a lease or wrote a Raft log entry. Only the entry survives a
	// restart. A leader writes one before it grants a lease, and then every few seconds.
	Idle time.Duration `json:"idle"`
	// Relaxed is true if the member's own Raft log does not prescribe strict replication. An operator may have
	// changed that setting while the member that later took over was away.
	Relaxed bool `json:"relaxed,omitempty"`
}

// Relation is the result of comparing a member's Identity with that of another member.
type Relation uint8

// These are the values of Relation.
const (
	Unrelated  Relation = iota // the clusters were created separately
	Same                       // both members belong to one cluster
	Superseded                 // this member must discard its cluster state and join the other cluster
	Supersedes                 // the other member must join this cluster
	Split                      // both clusters may have accepted writes, so both must stop
)

// Meet returns the relation of own to other.
func Meet(own, other Identity) Relation {
	switch {
	case own.Cluster == other.Cluster:
		return Same
	case own.origin() != other.origin():
		return Unrelated
	}
	switch behind, ahead := own.supersededBy(other), other.supersededBy(own); {
	case behind == ahead:
		return Split
	case behind:
		return Superseded
	}
	return Supersedes
}

// origin returns the ID with which the cluster was created.
func (id Identity) origin() string {
	if len(id.Takeovers) > 0 {
		return id.Takeovers[0].From
	}
	return id.Cluster
}

// supersededBy reports whether id's cluster can be discarded in favor of other's. It examines the takeover at
// which other left their common history. One of these conditions must hold:
//  1. id's cluster has no majority without the member that took over, so it cannot have continued.
//  2. id's cluster had stopped before the takeover, and an operator has given up its commits.
//  3. id's cluster had stopped before the takeover, and strict replication kept it from committing alone.
func (id Identity) supersededBy(other Identity) bool {
	common := 0
	for common < min(len(id.Takeovers), len(other.Takeovers)) && id.Takeovers[common].To == other.Takeovers[common].To {
		common++
	}
	if common == len(other.Takeovers) {
		return false
	}
	fork, since := other.Takeovers[common], id.Takeovers[common:]
	if len(since) == 0 && slices.Contains(id.Needs, fork.Member) {
		return true
	}
	stoppedBefore := id.Idle > max(other.Now.Sub(fork.At), 0) && !other.Now.Before(fork.At)
	strict := fork.Strict && !id.Relaxed && !slices.ContainsFunc(since, func(t cluster.Takeover) bool { return t.Manual })
	return stoppedBefore && (fork.LossAccepted || strict)
}

// Needed returns those of the voters that belong to every majority.
func Needed(voters []string) []string {
	if len(voters) > 2 {
		return nil
	}
	return voters
}
