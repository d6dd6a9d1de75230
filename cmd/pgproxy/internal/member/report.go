package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/watchdog"
)

// report returns this member's periodic report for the leader.
func (m *member) report() cluster.Report {
	r := cluster.Report{
		Up: time.Since(m.began), Leaving: m.leaving.Load(), Differs: m.configDifference(), Config: m.running.Load().fingerprint,
		Version: version.Short(m.version),
	}
	r.Probes, r.Outcome, r.Unreached = m.probeResults(), m.outcome(), m.reach.Unreached()
	if m.agent != nil {
		r.Local = m.agent.Local()
		r.Local.Disk = m.localDisk()
	}
	if m.server != nil {
		r.Drained, r.BarrierAcknowledged = m.server.Drained(), m.server.BarrierAcknowledged()
		if _, last := m.server.LoopStall(); !last.IsZero() {
			r.LoopStall = max(time.Since(last), 1)
		}
		r.NoReaders = m.noReaders.reason(lb.WhyNoReaders(m.watchdog.State(), m.monitor.Observations(), &m.running.Load().Balance))
	} else if o := m.watchdog.State().Operation; o.BarrierBegun() {
		r.Drained, r.BarrierAcknowledged = o.ID, o.ID // a witness has no server connections to drain or close
	}
	if m.addresses != nil {
		r.Links = m.addresses.Links()
		m.addReadStatus(r.Links)
		m.missing.complete(r.Links, m.holdUntil)
	}
	if active, running := m.paused(); active {
		r.Pause = &cluster.PauseReport{Running: running}
	}
	return r
}

// noReadersDelay is how long no standby must have been able to serve reads before that is reported. It is
// long enough for a standby to restart.
const noReadersDelay = 10 * time.Second

// noReadersTracker tracks how long no standby has been able to serve reads.
type noReadersTracker struct {
	sync.Mutex
	since time.Time // zero while some standby serves reads
}

// reason returns why once no standby has served reads for noReadersDelay, and "" until then. The argument why
// is the current reason that no standby serves reads, or "" if one does.
func (r *noReadersTracker) reason(why string) string {
	r.Lock()
	defer r.Unlock()
	switch {
	case why == "":
		r.since = time.Time{}
	case r.since.IsZero():
		r.since = time.Now()
	}
	if why == "" || time.Since(r.since) < noReadersDelay {
		return ""
	}
	return why
}

// probeResults returns the latest probe results. It omits the result for the primary if that probe began
// before this member learned of the current primary and timeline.
func (m *member) probeResults() []cluster.ProbeResult {
	m.primary.Lock()
	defer m.primary.Unlock()
	if s := m.watchdog.State(); s.Primary != m.primary.name || s.Timeline != m.primary.timeline {
		m.primary.name, m.primary.timeline, m.primary.since = s.Primary, s.Timeline, time.Now()
	}
	known := time.Since(m.primary.since)
	return slices.DeleteFunc(m.monitor.ProbeResults(), func(s cluster.ProbeResult) bool {
		return s.Backend == m.primary.name && s.Age+s.Took > known
	})
}

// configDifference returns the error in the configuration file, or else how its backends differ from the
// cluster state. It returns "" if the file is valid and matches.
func (m *member) configDifference() string {
	if fault := m.fileError.Load(); fault != nil {
		return cluster.DiffersByFault + *fault
	}
	return m.backendsDiffer()
}

// minDataDirSpace is the free space below which the disk of data_dir is reported as nearly full. The Raft log
// grows in steps of up to 2 MB.
const minDataDirSpace = 4 << 20

// fileProblems returns the detail text for each kind of problem with this member's files. An empty text means
// that the problem is absent.
func (m *member) fileProblems() map[cluster.ProblemKind]string {
	all := map[cluster.ProblemKind]string{cluster.ProblemFileFaulty: "", cluster.ProblemCertificate: "", cluster.ProblemRestart: "", cluster.ProblemDiskFilling: ""}
	var disk unix.Statfs_t
	if unix.Statfs(m.cfg.DataDir, &disk) == nil && disk.Blocks > 0 && disk.Bavail*uint64(disk.Bsize) < minDataDirSpace {
		all[cluster.ProblemDiskFilling] = m.cfg.DataDir
	}
	if keys := m.restartKeys.Load(); keys != nil {
		all[cluster.ProblemRestart] = *keys
	}
	if fault := m.fileError.Load(); fault != nil {
		all[cluster.ProblemFileFaulty] = *fault
	}
	cfg := m.running.Load()
	for i, path := range []string{cfg.BackendTLS.CertFile, cfg.Listen.TLS.CertFile} {
		if end, soon := m.certificates[i].Soon(path, time.Now()); soon {
			all[cluster.ProblemCertificate] = path + " until " + end.UTC().Format(time.DateTime) + " UTC"
		}
	}
	return all
}

// reportFileProblems records the results of fileProblems in the cluster state, and clears them when they are
// resolved. It runs until ctx is canceled.
func (m *member) reportFileProblems(ctx context.Context) error {
	select { // wait for the cluster state, which holds the problems reported before a restart
	case <-m.watchdog.Ready():
	case <-ctx.Done():
		return nil
	}
	retry := time.NewTicker(requestTimeout)
	defer retry.Stop()
	for {
		changed := m.fileStatusChanged.Next()
		for kind, now := range m.fileProblems() {
			c := cluster.Command{Kind: cluster.KindFault, Member: m.cfg.Name, Reason: now}
			// Leave Problem empty for ProblemFileFaulty. Up to cluster.SecondRelease that was the only kind
			// of problem in this command, so the command did not name it.
			if kind != cluster.ProblemFileFaulty {
				c.Problem = kind
			}
			if s := m.watchdog.State(); c.Known(s) && s.Fault(m.cfg.Name, kind) != now {
				_ = m.propose(ctx, c) // a failed proposal is retried in a later iteration
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry.C: // retry in case there was no leader or a member still ran an earlier release
		}
	}
}

// propose submits a command to the Raft log and waits up to requestTimeout for the result.
func (m *member) propose(ctx context.Context, c cluster.Command) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c.At = time.Now()
	_, err := m.watchdog.Propose(ctx, c)
	return err
}

// backendsDiffer describes how the backends in the active configuration differ from those in the cluster
// state. It returns "" if they match.
func (m *member) backendsDiffer() string {
	s := m.watchdog.State()
	if len(s.Backends) == 0 {
		return ""
	}
	var all []string
	specs := m.running.Load().specs
	for _, spec := range specs {
		b := s.Backend(spec.Name)
		switch {
		case b == nil:
			all = append(all, fmt.Sprintf("backend %s is only in the file", spec.Name))
		case b.Address != spec.Address:
			all = append(all, fmt.Sprintf("backend %s has address %s in the file, not %s", spec.Name, spec.Address, b.Address))
		default:
			for _, d := range b.Spec().Differences(spec) {
				all = append(all, fmt.Sprintf("%s of %s is %v in the file, not %v", d.Key, b.Name, d.Is, d.Was))
			}
		}
	}
	for i := range s.Backends {
		name := s.Backends[i].Name
		if !slices.ContainsFunc(specs, func(c cluster.Spec) bool { return c.Name == name }) {
			all = append(all, fmt.Sprintf("backend %s is not in the file", name))
		}
	}
	return strings.Join(all, "; ")
}

// probe probes a backend and inspects the local server immediately. If login is true, the probe opens a new
// connection.
func (m *member) probe(ctx context.Context, backend string, login bool) {
	var both sync.WaitGroup
	if m.agent != nil {
		both.Go(func() { m.agent.Inspect(ctx) })
	}
	look := m.monitor.Probe
	if login {
		look = m.monitor.ProbeLogin
	}
	_, _ = look(ctx, backend) // the result reaches the leader in the next report
	both.Wait()
}

// nudgeOnProbeChange sends a report to the leader immediately whenever the probe results change in a way that
// the leader may have to act on (see decisionKey).
func (m *member) nudgeOnProbeChange(ctx context.Context) error {
	var before string
	for {
		changed := m.monitor.Changed()
		if now := decisionKey(m.monitor.ProbeResults()); now != before {
			before = now
			m.watchdog.Nudge()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// decisionKey summarizes the parts of the probe results whose changes the leader should learn of at once. It
// leaves out values that change continuously, such as WAL positions.
func decisionKey(results []cluster.ProbeResult) string {
	var b strings.Builder
	for _, s := range results {
		fmt.Fprintln(&b, s.Backend, s.Address, s.Alive, s.Ready, s.Refused, min(s.Failures, 3), s.Role, s.Timeline, s.SystemID, s.Streaming, s.SyncState, s.Sync)
	}
	return b.String()
}

// nudgeOnLinkChange sends a report to the leader immediately whenever a network interface changes.
func (m *member) nudgeOnLinkChange(ctx context.Context) error {
	for {
		changed := m.addresses.LinkChanged()
		m.watchdog.Nudge()
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// holdUntil returns the time until which this member may hold a virtual IP, or the zero time if the IP is not
// assigned to it (rule S8 in docs/failover.md).
func (m *member) holdUntil(address string) time.Time {
	a := m.watchdog.State().Address(address)
	if a == nil || a.Holder != m.cfg.Name {
		return time.Time{}
	}
	return m.watchdog.LeaseEnd()
}

// assignedBeforeStart reports whether the virtual IP's current assignment, to whichever member, was made
// before this process started.
func (m *member) assignedBeforeStart(address string) bool {
	a := m.watchdog.State().Address(address)
	return a != nil && a.Holder != "" && a.Since.Before(m.began)
}

// holdChanged returns a channel that is closed when the result of holdUntil may have changed.
func (m *member) holdChanged() <-chan struct{} { return m.changes.Next() }

// forwardChanges notifies m.changes whenever the cluster state or the lease changes.
func (m *member) forwardChanges(ctx context.Context) error {
	for {
		state, lease := m.watchdog.Changed(), m.watchdog.LeaseChanged()
		m.changes.Notify()
		select {
		case <-ctx.Done():
			return nil
		case <-state:
		case <-lease:
		}
	}
}

// confirm verifies with the leader that the operation, primary and rebuild in this member's cluster state are
// still current. The agent calls it before it acts on its server (rule S3 in docs/failover.md).
func (m *member) confirm(ctx context.Context, backend string) error {
	s := m.watchdog.State()
	var c watchdog.Check
	if o := s.Operation; o != nil {
		c.Operation, c.Phase, c.Candidate = o.ID, o.Phase, o.Candidate
	}
	c.Idle = s.Operation == nil
	if c.Primary = s.Primary; c.Primary == "" {
		c.Vacant, c.Former, c.Timeline = true, s.Former, s.Timeline
	}
	if b := s.Backend(backend); b != nil && b.Recovery != nil {
		c.Backend, c.Recovery = b.Name, b.Recovery.ID
	}
	return m.watchdog.Confirm(ctx, c)
}

// lease adapts the watchdog to the lease interface of package proxy.
type lease struct{ *watchdog.Watchdog }

func (l lease) Changed() <-chan struct{} { return l.LeaseChanged() }

// leader adapts the watchdog to the leader interface of package failover.
type leader struct{ *watchdog.Watchdog }

// Propose submits c only while this member is the leader. Otherwise it returns cluster.ErrEpoch, because the
// decision was based on a state that may be outdated.
func (l leader) Propose(ctx context.Context, c cluster.Command) (cluster.State, error) {
	s, err := l.ProposeLeading(ctx, c)
	if errors.Is(err, watchdog.ErrNotLeader) {
		err = fmt.Errorf("%w: %w", cluster.ErrEpoch, err)
	}
	return s, err
}

// ProbeAll requests a probe of backend from all voting members and waits at most until ctx ends. It ignores
// errors: a member that does not respond simply contributes no new report.
func (l leader) ProbeAll(ctx context.Context, backend string) { _ = l.Watchdog.ProbeAll(ctx, backend) }

// ProbeLogin requests a login probe of backend from one member and waits at most until ctx ends. Any result
// appears in that member's report.
func (l leader) ProbeLogin(ctx context.Context, member, backend string) {
	_ = l.Watchdog.ProbeLogin(ctx, member, backend)
}
