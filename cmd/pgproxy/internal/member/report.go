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

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/watchdog"
)

// report returns this member's periodic report for the leader.
func (s *stack) report() cluster.Report {
	r := cluster.Report{
		Up: time.Since(s.member.began), Differs: s.backendsDiffer(), Config: s.watchdog.State().FingerprintInEffect(s.running.Load().fingerprint),
		Version: version.Short(s.member.version), Managed: s.cfg.Failover.Mode == failover.ModeManaged,
		Keys: map[string]string{"failover.mode": string(s.cfg.Failover.Mode)},
	}
	r.Probes, r.Outcome, r.Patroni = s.probeResults(), s.outcome(), s.patroniReport()
	r.AddressFaults = s.addressFaults()
	if _, _, leads := s.watchdog.Leading(); leads {
		r.Zones = s.monitor.ZoneDigests()
	}
	if s.operator != nil {
		r.RestartRun = s.operator.RestartRun()
	}
	r.FailingHooks, r.FailingHooksFor = s.hooks.Failing()
	if faults := s.certificateFaults.Load(); faults != nil {
		r.Certificates = *faults
	}
	if !s.cfg.Witness() {
		r.Drained, r.BarrierAcknowledged = s.upstream.Drained(), s.upstream.BarrierAcknowledged()
		r.Unwatched = s.upstream.DatabasesBeyondLimit()
		r.NoReaders = s.noReaders.reason(lb.WhyNoReaders(s.watchdog.State(), s.monitor.Observations(), &s.running.Load().Balance))
	} else if o := s.watchdog.State().Operation; o.BarrierBegun() {
		r.Drained, r.BarrierAcknowledged = o.ID, o.ID // a witness has no server connections to drain or close
	}
	s.host.completeReport(&r)
	if active, running := s.paused(); active {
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
func (s *stack) probeResults() []cluster.ProbeResult {
	s.primary.Lock()
	defer s.primary.Unlock()
	if state := s.watchdog.State(); state.Primary != s.primary.name || state.Timeline != s.primary.timeline {
		s.primary.name, s.primary.timeline, s.primary.since = state.Primary, state.Timeline, time.Now()
	}
	known := time.Since(s.primary.since)
	return slices.DeleteFunc(s.monitor.ProbeResults(), func(r cluster.ProbeResult) bool {
		return r.Backend == s.primary.name && r.Age+r.Took > known
	})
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
	check := func(expiry *certfile.Expiry, path string) {
		if detail := expiry.Soon(path, time.Now()); detail != "" {
			all[cluster.ProblemCertificate] = detail
		}
	}
	for _, s := range append(m.clusters.stacks(), m.main) {
		check(&s.certificate, s.running.Load().BackendTLS.CertFile)
		if p := s.running.Load().Failover.Patroni; s.patroni != nil && p != nil {
			check(&s.patroniCertificate, p.CertFile)
		}
	}
	if m.cfg.Agent != nil {
		check(&m.replicationCertificate, libpq.ClientCertificate(m.cfg.Agent.Replication.Options))
	}
	check(&m.certificate, m.running().Listen.TLS.CertFile)
	return all
}

// reportFileProblems records the results of fileProblems in the cluster state, and clears them when they are
// resolved. It does the same for each cluster's auth query. It runs until ctx is canceled.
func (m *member) reportFileProblems(ctx context.Context) error {
	select { // wait for the cluster state, which holds the problems reported before a restart
	case <-m.main.watchdog.Ready():
	case <-ctx.Done():
		return nil
	}
	retry := time.NewTicker(requestTimeout)
	defer retry.Stop()
	for {
		changed := m.fileStatusChanged.Next()
		for kind, now := range m.fileProblems() {
			m.main.recordFault(ctx, kind, now)
		}
		for _, s := range append(m.clusters.stacks(), m.main) {
			if s.upstream != nil {
				s.recordFault(ctx, cluster.ProblemNoAuthQuery, s.upstream.AuthQueryFault())
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry.C: // retry in case there was no leader
		}
	}
}

// recordFault records a problem of this member in the cluster state, or clears it if detail is empty.
func (s *stack) recordFault(ctx context.Context, kind cluster.ProblemKind, detail string) {
	c := cluster.Command{Kind: cluster.KindFault, Member: s.member.cfg.Name, Problem: kind, Reason: detail}
	if s.watchdog.State().Fault(c.Member, kind) != detail {
		_ = s.propose(ctx, c) // the caller repeats a failed proposal
	}
}

// propose submits a command to the Raft log and waits up to requestTimeout for the result.
func (s *stack) propose(ctx context.Context, c cluster.Command) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	c.At = time.Now()
	_, err := s.watchdog.Propose(ctx, c)
	return err
}

// backendsDiffer describes how the backends in the active configuration differ from those in the cluster
// state. It returns "" if they match.
func (s *stack) backendsDiffer() string {
	state := s.watchdog.State()
	if len(state.Backends) == 0 {
		return ""
	}
	var all []string
	now := s.running.Load()
	if now.hostsEpoch != state.HostsEpoch && now.hostsEpoch != hostsUnknown {
		return "" // followHosts is about to apply a change
	}
	specs := now.specs
	if s.patroni != nil && len(specs) == 0 {
		return "" // the backends come from Patroni
	}
	for _, spec := range specs {
		b := state.Backend(spec.Name)
		switch {
		case b == nil:
			all = append(all, fmt.Sprintf("backend %s is only in the file", spec.Name))
		case b.Address != spec.Address:
			all = append(all, fmt.Sprintf("backend %s has address %s in the file, not %s", spec.Name, spec.Address, b.Address))
		default:
			if s.patroni != nil && b.Weight == 0 {
				spec.Weight = 0 // the server may have Patroni's tag noloadbalance
			}
			for _, d := range b.Spec().Differences(spec) {
				all = append(all, fmt.Sprintf("%s of %s is %v in the file, not %v", d.Key, b.Name, d.Is, d.Was))
			}
		}
	}
	for i := range state.Backends {
		name := state.Backends[i].Name
		if !slices.ContainsFunc(specs, func(c cluster.Spec) bool { return c.Name == name }) {
			all = append(all, fmt.Sprintf("backend %s is not in the file", name))
		}
	}
	return strings.Join(all, "; ")
}

// probe probes a backend and inspects the local server immediately. If login is true, the probe opens a new
// connection.
func (s *stack) probe(ctx context.Context, backend string, login bool) {
	var both sync.WaitGroup
	both.Go(func() { s.host.inspect(ctx) })
	look := s.monitor.Probe
	if login {
		look = s.monitor.ProbeLogin
	}
	_, _ = look(ctx, backend) // the result reaches the leader in the next report
	both.Wait()
}

// probeAll probes all backends at once, and inspects the local server. It omits a backend that it could not probe.
func (s *stack) probeAll(ctx context.Context) map[string]cluster.Observation {
	targets := s.targets(s.running.Load())
	results, failures := make([]cluster.Observation, len(targets)), make([]error, len(targets))
	var all sync.WaitGroup
	all.Go(func() { s.host.inspect(ctx) })
	for i, t := range targets {
		all.Go(func() { results[i], failures[i] = s.monitor.Probe(ctx, t.Name) })
	}
	all.Wait()
	seen := make(map[string]cluster.Observation)
	for i, t := range targets {
		if failures[i] == nil {
			seen[t.Name] = results[i]
		}
	}
	return seen
}

// nudgeOnProbeChange sends a report to the leader immediately whenever the probe results change in a way that
// the leader may have to act on (see decisionKey).
func (s *stack) nudgeOnProbeChange(ctx context.Context) error {
	var before string
	for {
		changed := s.monitor.Changed()
		if now := decisionKey(s.monitor.ProbeResults()); now != before {
			before = now
			s.watchdog.Nudge()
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

// lease adapts the watchdog to the lease interface of package proxy.
type lease struct{ *watchdog.Watchdog }

var _ pool.TolerantLease = lease{}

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
