package health

import (
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// lastProbe is the latest probe result for one backend.
type lastProbe struct {
	// obs lacks the fields that need a comparison with other servers, such as the lag. derive adds those.
	obs   cluster.Observation
	info  *serverInfo // from the last successful probe; nil before the first
	seen  bool        // true if any probe has found the backend alive
	round uint64      // sampling round for which info has the primary's position, or 0

	// The Monitor sets the following fields, not the prober.
	clock    clockRange
	caughtUp caughtUp // when the standby last had all of the primary's WAL
	host     hostData
}

// standby reports whether the probe succeeded and found a standby.
func (s lastProbe) standby() bool { return s.obs.Ready && s.obs.Role == cluster.RoleStandby }

// trackLength is the maximum number of recorded WAL positions of the primary. With the default interval, they
// cover about a minute.
const trackLength = 64

// primaryReference holds this member's last successful probe of the primary, with which the standbys are
// compared. It is kept while there is no primary.
type primaryReference struct {
	name  string
	info  *serverInfo
	track []walPosition // WAL positions on one timeline, oldest first
	sync  cluster.SyncWatch
}

// walPosition is the end of the primary's WAL at one point in time.
type walPosition struct {
	at    time.Time
	lsn   cluster.LSN
	round uint64 // see lastProbe.round
}

// observe returns r updated with s, a successful probe of the current primary. probes holds the latest probes
// of all backends. The list of WAL positions is copied, so earlier values of r stay valid.
func (r primaryReference) observe(s lastProbe, probes []lastProbe) primaryReference {
	next := primaryReference{name: s.obs.Backend, info: s.info}
	if r.info != nil && r.name == next.name && r.info.timeline == next.info.timeline {
		next.track, next.sync = r.track, r.sync
		if n := len(next.track); n >= trackLength {
			next.track = next.track[n-trackLength+1:]
		}
	}
	next.track = append(next.track[:len(next.track):len(next.track)], walPosition{s.obs.At, next.info.insert, s.round})
	// If synchronous_standby_names has a syntax that this version cannot parse, keep the previous state.
	if names, err := cluster.ParseSyncNames(next.info.syncNames); err == nil {
		next.sync = next.sync.Next(names, next.info.insert, syncStandbys(next.name, next.info.replicas, probes))
	}
	return next
}

// streamedLSN returns the primary's WAL position from three seconds (streamDelay) before its last successful
// probe, or the oldest recorded position if the records do not go back that far. A streaming standby is
// expected to have that much WAL, even under load.
func (r primaryReference) streamedLSN() cluster.LSN {
	last := len(r.track) - 1
	for i := last; i > 0; i-- {
		if r.track[last].at.Sub(r.track[i].at) >= streamDelay {
			return r.track[i].lsn
		}
	}
	return r.track[0].lsn
}

// derive returns the observations of all probed backends. It adds the fields that require comparing several
// servers: lag, replication state and compatibility with the primary.
func derive(probes []lastProbe, ref primaryReference, wal *primaryWAL) map[string]cluster.Observation {
	primaryReady := false
	var clock clockRange
	var host hostData
	for _, s := range probes {
		if s.obs.Backend == ref.name {
			clock, host = s.clock, s.host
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
		if s.standby() && o.NoPositions != "" {
			o.Incompatible = "provides no WAL positions"
		} else if s.standby() {
			age, _ := wal.lag(s)
			o.LagBytes, o.LagSeconds = wal.lagBytes(s), age.Seconds()
		}
		if s.standby() && o.NoPositions == "" && ref.info != nil {
			o.Incompatible, o.Host = incompatibility(s.info, ref.info), hostDifference(&s.host, &host)
			if o.Incompatible == "" && o.Host != nil || o.Incompatible != "" && o.Incompatible == otherResults(s.info, ref.info) {
				o.DiffersSince = o.At
			}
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

// receiversWithoutSlot describes the WAL receivers that use no replication slot and are not configured
// backends. Base backups are left out, because they are temporary. A backend's own connection also has no slot while
// it starts or ends, and that can overlap with its next or previous connection.
func receiversWithoutSlot(replicas []replica, probes []lastProbe) []string {
	var all []string
	for j := range replicas {
		r := &replicas[j]
		outside := r.slot == "" && r.state != "backup" && r.state != "startup" && r.appName != "pg_basebackup" && r.addr.IsValid()
		for i := range probes {
			outside = outside && replicaOf(probes, i, replicas) != r && !cluster.IsUniqueName(r.appName, probes[i].obs.Backend)
		}
		if outside {
			all = append(all, r.appName+" at "+r.addr.String())
		}
	}
	return all
}

// syncStandbys returns the standbys that a commit on the primary may wait for. It sets Backend for each one
// that it can match to a configured standby, which is possible even while this member cannot reach that
// standby.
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

// incompatibility returns the reason why a query could give different results on the standby than on the
// primary, or "" if it finds none. It compares the timeline, the major version, the collation versions and
// the settings.
func incompatibility(standby, primary *serverInfo) string {
	if primary.noPositions != "" {
		return "has a primary that provides no WAL positions"
	}
	if standby.timeline != primary.timeline && standby.major() == primary.major() {
		return fmt.Sprintf("timeline is %d, but the primary's is %d", standby.timeline, primary.timeline)
	}
	return otherResults(standby, primary)
}

// otherResults returns the part of incompatibility that lasts until an operator acts: another major version, or other
// collation versions or settings.
func otherResults(standby, primary *serverInfo) string {
	if a, b := standby.major(), primary.major(); a != b {
		return fmt.Sprintf("major version is %d, but the primary's is %d", a, b)
	}
	if standby.collation != primary.collation {
		return fmt.Sprintf("collation versions are %q, but the primary's are %q", standby.collation, primary.collation)
	}
	return differingSettings(standby.settings, primary.settings)
}

// replicaOf returns the primary's pg_stat_replication row for the standby probes[i], or nil if no row can be
// identified. Rows of clients such as pg_receivewal are ignored, even if they run on the standby's host and
// use its slot. PostgreSQL has no server name that both sides know, so the first of these criteria that
// matches exactly one row decides:
//  1. The replication slot that the standby reports.
//  2. The application_name that the standby reports, unless another standby reports the same one.
//  3. An application_name equal to the standby's name in the configuration.
//  4. The IP address that the probe connected to, unless another backend has the same one.
func replicaOf(probes []lastProbe, i int, replicas []replica) *replica {
	self := probes[i].info
	if self == nil {
		self = &serverInfo{} // the backend has never been probed successfully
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
