package health

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// The Monitor compares what the servers take from their hosts: the time zones (zones.go), and the text search files that
// the agents report. It reads a server's zones when it first reaches the server, after each restart, and periodically.
// A reading costs the server about 0.2 s of CPU time, so the periodic one is left to the leader while that finds the same.

const (
	// ZonesInterval is the usual time between two readings of a server's time zones.
	ZonesInterval = time.Minute
	// minZonesGap limits the readings of an address that leads to ever different servers.
	minZonesGap = 2 * time.Second
	// refusedZonesIntervals is the number of intervals to wait after a server has refused a reading, which it also logs.
	refusedZonesIntervals = 10
)

// hostData is what the Monitor knows about the host of one backend.
type hostData struct {
	zones        *zoneRules     // nil until a reading has succeeded
	formerZones  *zoneRules     // the last reading of an earlier year than zones, or nil
	dictionaries cluster.Values // see cluster.Local.Dictionaries; nil without an agent that reports them

	run          time.Time // start time of the server at the last attempt to read its zones
	tried, read  time.Time // when that attempt began, and when the last one succeeded
	refused      bool      // the server has answered that attempt with an error
	leaderDigest string    // see cluster.Report.Zones
	// jitter is added to the interval after that attempt, so that independent installations do not read at the same time.
	jitter time.Duration
}

// CompareHosts makes the Monitor read the servers' time zones at the given interval. It must be called before Run.
func (m *Monitor) CompareHosts(interval time.Duration, readings ZoneReadings) {
	m.zonesInterval, m.zoneReadings = interval, readings
}

// ZoneReadings limits the simultaneous readings of the Monitors that share it. Each reading needs about 1 MB, and a
// process with many clusters would otherwise read all its servers at once when it starts.
type ZoneReadings chan struct{}

// NewZoneReadings returns a limit that does not delay the servers of one usual cluster.
func NewZoneReadings() ZoneReadings { return make(ZoneReadings, 6) }

// NoteHost records what other members have found out about a backend's host. dictionaries replaces the previous value
// unless it is nil. leaderDigest is the backend's entry in another member's cluster.Report.Zones, or "".
func (m *Monitor) NoteHost(backend string, dictionaries cluster.Values, leaderDigest string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i, ok := m.mu.index[backend]; ok {
		h := &m.mu.lastProbes[i].host
		if h.leaderDigest = leaderDigest; dictionaries != nil {
			h.dictionaries = dictionaries
		}
	}
}

// ZoneDigests returns a checksum of the time zones of each backend that the Monitor has recently read.
func (m *Monitor) ZoneDigests() map[string]string {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make(map[string]string)
	for i := range m.mu.lastProbes {
		if s := &m.mu.lastProbes[i]; s.host.zones != nil && time.Since(s.host.read) < m.zonesInterval+zonesTimeout {
			all[s.obs.Backend] = s.host.zones.digest
		}
	}
	return all
}

// zonesDue reports whether the zones of the server that was started at the given time should be read now. mayBorrow is
// true if another server has listed its zones.
func (h *hostData) zonesDue(started time.Time, interval time.Duration, mayBorrow bool) bool {
	switch since := time.Since(h.tried); {
	case !started.Equal(h.run), mayBorrow && h.zones != nil && !h.zones.listed() && !h.zones.borrowed && h.read.After(h.tried):
		return since >= min(minZonesGap, interval)
	case h.zones != nil && h.zones.digest == h.leaderDigest:
		return false
	case h.refused:
		return since >= refusedZonesIntervals*interval
	default:
		return since >= interval+h.jitter
	}
}

// requestZones asks for a reading of the zones if the probe s has made one due. m.mu must be held.
func (m *Monitor) requestZones(p *prober, s *lastProbe) {
	wanted := m.zonesInterval > 0 && len(m.mu.lastProbes) > 1 && s.obs.Ready && s.obs.NoPositions == ""
	other := listedZones(m.mu.lastProbes)
	if !wanted || !s.host.zonesDue(s.obs.PostmasterAt, m.zonesInterval, other != nil) {
		return
	}
	select {
	case p.zonesWanted <- other:
		s.host.run, s.host.tried = s.obs.PostmasterAt, time.Now()
		s.host.jitter = rand.N(2*m.zonesInterval/5) - m.zonesInterval/5
	default: // an earlier request is still waiting
	}
}

// listedZones returns the zones of a server that can list them, or nil.
func listedZones(probes []lastProbe) *zoneRules {
	for i := range probes {
		if z := probes[i].host.zones; z.listed() {
			return z
		}
	}
	return nil
}

// watchZones reads the zones of p's backend on request until ctx ends.
func (m *Monitor) watchZones(ctx context.Context, p *prober) {
	for {
		var other *zoneRules
		select {
		case <-ctx.Done():
			return
		case other = <-p.zonesWanted:
		}
		select {
		case <-ctx.Done():
			return
		case m.zoneReadings <- struct{}{}:
		}
		zones, err := readZones(ctx, m.conn, p.target.Name, time.Now(), other)
		<-m.zoneReadings
		if err != nil && ctx.Err() == nil {
			p.log.Warn("cannot compare the server's time zones with those of the other servers", "err", err)
		}
		changed := false
		m.mu.Lock()
		if i, ok := m.mu.index[p.target.Name]; ok && (*m.probers.Load())[p.target.Name] == p {
			h := &m.mu.lastProbes[i].host
			if h.refused = isServerResponse(err) && !serverFull(err) && !startingOrStopping(err); err == nil {
				changed = h.zones == nil || h.zones.digest != zones.digest
				h.setZones(zones)
			}
		}
		m.mu.Unlock()
		if changed {
			p.request() // its result publishes the comparison
		}
	}
}

// setZones records a successful reading.
func (h *hostData) setZones(zones *zoneRules) {
	if h.zones != nil && h.zones.year < zones.year {
		h.formerZones = h.zones
	}
	h.zones, h.read = zones, time.Now()
}

// comparableZones returns the latest readings of two hosts that have the same samples, or nil. Around New Year, one host is
// read before the other.
func comparableZones(a, b *hostData) (ofA, ofB *zoneRules) {
	for _, ofA := range [...]*zoneRules{a.zones, a.formerZones} {
		for _, ofB := range [...]*zoneRules{b.zones, b.formerZones} {
			if ofA != nil && ofB != nil && ofA.year == ofB.year {
				return ofA, ofB
			}
		}
	}
	return nil, nil
}

// hostDifference compares the host of a standby with the primary's. It ignores what is known for only one of them.
func hostDifference(standby, primary *hostData) *cluster.HostDifference {
	d := cluster.HostDifference{Zones: differingZones(comparableZones(standby, primary))}
	for _, item := range d.Zones {
		d.ZoneLost = d.ZoneLost || item.InUse && (item.StandbyLacks || item.PrimaryLacks)
	}
	for name, own := range standby.dictionaries {
		if theirs, known := primary.dictionaries[name]; known && own != theirs {
			d.Dictionaries = append(d.Dictionaries, cluster.HostItem{
				Kind: cluster.ItemDictionary, Name: name, InUse: true,
				StandbyLacks: own == cluster.FileMissing, PrimaryLacks: theirs == cluster.FileMissing,
			})
		}
	}
	if len(d.Zones)+len(d.Dictionaries) == 0 {
		return nil
	}
	return &d
}

// TryComparison probes the backends and reads their time zones once, as a Monitor does. It returns the result of
// cluster.Observation.Exclusion for each standby that has one. It ignores the servers that it cannot probe, and returns
// nil unless exactly one is a primary. ctx must have a deadline.
func TryComparison(ctx context.Context, conn ConnConfig, backends []string) map[string]string {
	if len(backends) < 2 {
		return nil
	}
	now, probes := time.Now(), make([]lastProbe, len(backends))
	var asking sync.WaitGroup
	for i, name := range backends {
		asking.Go(func() {
			s := &probes[i]
			if s.info, _ = probeOnce(ctx, conn, name, false); s.info != nil { // TryProbe reports the error
				s.host.zones, _ = readZones(ctx, conn, name, now, nil) // a running Monitor logs the error
			}
		})
	}
	asking.Wait()
	for i, name := range backends {
		if z, other := probes[i].host.zones, listedZones(probes); z != nil && !z.listed() && other != nil {
			probes[i].host.zones, _ = readZones(ctx, conn, name, now, other)
		}
	}
	isPrimary := func(s lastProbe) bool { return s.info != nil && s.info.role == cluster.RolePrimary }
	p := slices.IndexFunc(probes, isPrimary)
	if p < 0 || slices.ContainsFunc(probes[p+1:], isPrimary) {
		return nil
	}
	all := make(map[string]string)
	for i, s := range probes {
		if i != p && s.info != nil {
			o := cluster.Observation{Incompatible: otherResults(s.info, probes[p].info), Host: hostDifference(&s.host, &probes[p].host)}
			all[backends[i]] = o.Exclusion()
		}
	}
	maps.DeleteFunc(all, func(_, exclusion string) bool { return exclusion == "" })
	return all
}

// keepDiffersSince gives each difference in now the time at which it began.
func keepDiffersSince(now, before map[string]cluster.Observation) {
	for name, o := range now {
		if !o.DiffersSince.IsZero() {
			o.DiffersSince = cmp.Or(before[name].DiffersSince, o.DiffersSince)
			now[name] = o
		}
	}
}
