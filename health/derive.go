package health

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// lastProbe is the last result of one backend's prober.
type lastProbe struct {
	obs  cluster.Observation // without what derive adds
	info *serverInfo         // of the last Ready probe, nil before it
	seen bool                // it was Alive once

	// The Monitor adds these:
	clock    clockRange
	caughtUp caughtUp // of a standby
}

// standby reports whether the probe succeeded and found a standby.
func (s lastProbe) standby() bool { return s.obs.Ready && s.obs.Role == cluster.RoleStandby }

// trackLength bounds a track of the primary's positions. With the default interval it covers a minute.
const trackLength = 64

// reference is what the standbys are compared with: this member's last successful probe of the
// last primary. It stays while there is no primary.
type primaryReference struct {
	name  string
	info  *serverInfo
	track []walPosition // oldest first, one timeline
	sync  cluster.SyncWatch
}

// position is where a primary's log ended.
type walPosition struct {
	at  time.Time
	lsn cluster.LSN
}

// observe returns r after a Ready probe of the backend that the cluster calls its
// primary; probes are the last ones of all. It makes a new track, so that older snapshots may be kept.
func (r primaryReference) observe(s lastProbe, probes []lastProbe) primaryReference {
	next := primaryReference{name: s.obs.Backend, info: s.info}
	if r.info != nil && r.name == next.name && r.info.timeline == next.info.timeline {
		next.track, next.sync = r.track, r.sync
		if n := len(next.track); n >= trackLength {
			next.track = next.track[n-trackLength+1:]
		}
	}
	next.track = append(next.track[:len(next.track):len(next.track)], walPosition{s.obs.At, next.info.insert})
	if names, err := cluster.ParseSyncNames(next.info.syncNames); err == nil { // else it is a form that is not known here
		next.sync = next.sync.Next(names, next.info.insert, syncStandbys(next.name, next.info.replicas, probes))
	}
	return next
}

// streamed returns where the primary's log ended three seconds before it was last seen, or when it was first seen if that is
// later. A standby that streams has that much, also under load.
func (r primaryReference) streamedLSN() cluster.LSN {
	last := len(r.track) - 1
	for i := last; i > 0; i-- {
		if r.track[last].at.Sub(r.track[i].at) >= streamDelay {
			return r.track[i].lsn
		}
	}
	return r.track[0].lsn
}

// derive returns the observations of all backends with what only several servers
// together tell: lag, replication state, compatibility.
func derive(probes []lastProbe, ref primaryReference, wal *primaryWAL) map[string]cluster.Observation {
	primaryReady := false
	var clock clockRange
	for _, s := range probes {
		if s.obs.Backend == ref.name {
			clock = s.clock
		}
		if s.obs.Backend == ref.name && s.obs.Ready && s.obs.Role == cluster.RolePrimary {
			primaryReady = true
		}
	}
	out := make(map[string]cluster.Observation, len(probes))
	for i, s := range probes {
		if s.obs.At.IsZero() {
			continue // not probed yet
		}
		o := s.obs
		if s.standby() {
			age, _ := wal.lag(s)
			o.LagBytes, o.LagSeconds = wal.lagBytes(s), age.Seconds()
		}
		if s.standby() && ref.info != nil {
			o.Incompatible = incompatibility(s.info, ref.info)
			o.ClockOff = s.clock.mayDifferFrom(clock)
			if rep := replicaOf(probes, i, ref.info.replicas); rep != nil && primaryReady {
				o.ReplicaState, o.SyncState = rep.state, rep.syncState
			}
		}
		if o.Ready && s.info != nil {
			o.Unslotted = receiversWithoutSlot(s.info.replicas, probes)
		}
		out[o.Backend] = o
	}
	if o, ok := out[ref.name]; ok && primaryReady {
		o.Sync = ref.sync.View()
		out[ref.name] = o
	}
	return out
}

// unslotted names the receivers that follow a server without a slot and are none of the backends. A backup ends by itself.
func receiversWithoutSlot(replicas []replica, probes []lastProbe) []string {
	var all []string
	for j := range replicas {
		r := &replicas[j]
		outside := r.slot == "" && r.state != "backup" && r.appName != "pg_basebackup" && r.addr.IsValid()
		for i := range probes {
			outside = outside && replicaOf(probes, i, replicas) != r
		}
		if outside {
			all = append(all, r.appName+" at "+r.addr.String())
		}
	}
	return all
}

// syncStandbys returns the standbys that a commit on the primary may wait for. One of the backends counts as such
// also while this member does not reach it.
func syncStandbys(primary string, replicas []replica, probes []lastProbe) []cluster.SyncStandby {
	backends := make(map[*replica]string)
	for i, s := range probes {
		if s.obs.Backend != primary {
			backends[replicaOf(probes, i, replicas)] = s.obs.Backend
		}
	}
	var all []cluster.SyncStandby
	for i := range replicas {
		if r := &replicas[i]; r.synchronous() {
			all = append(all, cluster.SyncStandby{Backend: backends[r], Flush: r.flush, Receiver: r.receiver})
		}
	}
	return all
}

// incompatible returns why the answers of a standby could differ from those of
// the primary, "" when they do not.
func incompatibility(standby, primary *serverInfo) string {
	if standby.timeline != primary.timeline {
		return fmt.Sprintf("timeline %d, the primary's is %d", standby.timeline, primary.timeline)
	}
	if a, b := standby.version/10000, primary.version/10000; a != b {
		return fmt.Sprintf("version %d, the primary's is %d", a, b)
	}
	if standby.collation != primary.collation {
		return fmt.Sprintf("collation versions %q, the primary's are %q", standby.collation, primary.collation)
	}
	for i, name := range outputSettings {
		if a, b := standby.settings[i], primary.settings[i]; a != b {
			return fmt.Sprintf("%s is %q, the primary's is %q", name, a, b)
		}
	}
	return ""
}

// replicaOf returns the row of pg_stat_replication that is the standby probes[i],
// nil when none can be told from the others. What only receives log is no standby, though it
// may run on its host and use its slot. PostgreSQL has no name for a server
// that both sides know, so the first of these that fits exactly one row decides:
//  1. the replication slot that the standby says it uses
//  2. the application_name with which it says it connects, unless another standby
//     says the same
//  3. an application_name that is its name in the configuration
//  4. the address that its probe is connected to, unless another backend has it
func replicaOf(probes []lastProbe, i int, replicas []replica) *replica {
	self := probes[i].info
	if self == nil {
		self = &serverInfo{} // it has not answered yet
	}
	shared := func(same func(*serverInfo) bool) bool {
		for j := range probes {
			if f := probes[j].info; j != i && f != nil && same(f) {
				return true
			}
		}
		return false
	}
	only := func(fits func(*replica) bool) *replica {
		var found *replica
		for j := range replicas {
			if !replicas[j].receiver && fits(&replicas[j]) {
				if found != nil {
					return nil
				}
				found = &replicas[j]
			}
		}
		return found
	}
	if self.slot != "" {
		if r := only(func(r *replica) bool { return r.slot == self.slot }); r != nil {
			return r
		}
	}
	if name := self.appName; name != "" && !shared(func(f *serverInfo) bool { return f.appName == name }) {
		if r := only(func(r *replica) bool { return r.appName == name }); r != nil {
			return r
		}
	}
	name := probes[i].obs.Backend
	if r := only(func(r *replica) bool { return r.appName == name }); r != nil {
		return r
	}
	if self.remote.IsValid() && !shared(func(f *serverInfo) bool { return f.remote == self.remote }) {
		return only(func(r *replica) bool { return r.addr == self.remote })
	}
	return nil
}
