package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// AutoSyncApplies reports whether the cluster is one that failover.synchronous: auto protects. It needs Release160, a
// primary with an agent and a disk of its own, and a server that could be a synchronous standby. PostgreSQL must also be
// able to tell the servers' names apart.
func (s *State) AutoSyncApplies() bool {
	primary := s.Backend(s.LastPrimary())
	if s.Format < Release160 || primary == nil || primary.Agent == "" || s.OnDisk(primary.Name) {
		return false
	}
	hasStandby := false
	for i := range s.Backends {
		b := &s.Backends[i]
		if slices.ContainsFunc(s.Backends[:i], func(other Backend) bool { return strings.EqualFold(other.Name, b.Name) }) {
			return false
		}
		hasStandby = hasStandby || b.Name != primary.Name && b.Agent != "" && !s.OnDisk(b.Name) && b.Preference.MayBeSynchronous()
	}
	return hasStandby
}

// syncCauses are the codes that Release160 adds for synchronous replication.
var syncCauses = []cause.Code{cause.OwnSyncNames, cause.ReplacesOwnSyncNames, cause.AutoSyncUnused}

// autoFingerprint begins the part of a fingerprint that describes failover.synchronous: auto.
const autoFingerprint = "\nauto"

// Fingerprint returns the end of Report.Config for a member with this rule, which is nil for off. It omits the unset
// fields that release 1.5.0 omits or lacks.
func (r *SyncRule) Fingerprint() string {
	if r == nil {
		return ""
	}
	text := fmt.Sprintf(" {Strict:%t Method:%v Standbys:%d", r.Strict, r.Method, r.Standbys)
	if r.OtherSite {
		text += " OtherSite:true"
	}
	if r.Auto {
		text = autoFingerprint + text
	}
	return text + "}"
}

// FingerprintInEffect returns the fingerprint of a configuration as the members compare it. Below Release160, auto has
// the fingerprint of off, which is the default of the earlier releases.
func (s *State) FingerprintInEffect(fingerprint string) string {
	if s.Format < Release160 {
		fingerprint, _, _ = strings.Cut(fingerprint, autoFingerprint)
	}
	return fingerprint
}
