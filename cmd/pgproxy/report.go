package main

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
	buildversion "github.com/pgproxy/pgproxy/internal/version"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/watchdog"
)

// report is what this member tells the leader.
func (m *member) report() cluster.Report {
	r := cluster.Report{
		Up: time.Since(m.began), Leaving: m.leaving.Load(), Differs: m.differs(), Config: m.running.Load().file,
		Version: buildversion.Short(version),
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
		r.NoReaders = m.readers.missing(lb.WhyNoReaders(m.watchdog.State(), m.monitor.Observations(), &m.running.Load().Balance))
	} else if o := m.watchdog.State().Operation; o.BarrierBegun() {
		r.Drained, r.BarrierAcknowledged = o.ID, o.ID // a witness has no connections
	}
	if m.addresses != nil {
		r.Links = m.addresses.Links()
		m.addLateness(r.Links)
		m.missing.complete(r.Links, m.wanted)
	}
	if active, running := m.paused(); active {
		r.Pause = &cluster.PauseReport{Running: running}
	}
	return r
}

// readersWait is for how long no standby must have taken reads until that is told: one that restarts is back by then.
const readersWait = 10 * time.Second

// readers knows since when no standby has taken reads.
type readers struct {
	sync.Mutex
	gone time.Time // zero: one does
}

// missing returns why when there has been a reason for long.
func (r *readers) missing(why string) string {
	r.Lock()
	defer r.Unlock()
	switch {
	case why == "":
		r.gone = time.Time{}
	case r.gone.IsZero():
		r.gone = time.Now()
	}
	if why == "" || time.Since(r.gone) < readersWait {
		return ""
	}
	return why
}

// probeResults returns what the probes saw, but of the primary only what they saw of it since
// this member has known that it is the primary.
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

// differs says what is wrong with the configuration file, or how it differs from what the
// cluster has agreed on; "" nothing.
func (m *member) differs() string {
	if fault := m.fileFault.Load(); fault != nil {
		return cluster.DiffersByFault + *fault
	}
	return m.backendsDiffer()
}

// dataDirRoom is the free space below which the disk of data_dir is nearly full. The Raft log grows in steps of up to 2 MB.
const dataDirRoom = 4 << 20

// faults returns what is wrong with the files of this member, by kind of problem; "" nothing.
func (m *member) faults() map[cluster.ProblemKind]string {
	all := map[cluster.ProblemKind]string{cluster.ProblemFileFaulty: "", cluster.ProblemCertificate: "", cluster.ProblemRestart: "", cluster.ProblemDiskFilling: ""}
	var disk unix.Statfs_t
	if unix.Statfs(m.cfg.DataDir, &disk) == nil && disk.Blocks > 0 && disk.Bavail*uint64(disk.Bsize) < dataDirRoom {
		all[cluster.ProblemDiskFilling] = m.cfg.DataDir
	}
	if keys := m.restartKeys.Load(); keys != nil {
		all[cluster.ProblemRestart] = *keys
	}
	if fault := m.fileFault.Load(); fault != nil {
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

// tellFaults has the cluster know when something is wrong with the files of this member, and when nothing is any more.
func (m *member) tellFaults(ctx context.Context) error {
	select { // before that it does not know what it told before its start
	case <-m.watchdog.Ready():
	case <-ctx.Done():
		return nil
	}
	retry := time.NewTicker(askTimeout)
	defer retry.Stop()
	for {
		changed := m.faultChanged.Next()
		for kind, now := range m.faults() {
			c := cluster.Command{Kind: cluster.KindFault, Member: m.cfg.Name, Reason: now}
			if kind != cluster.ProblemFileFaulty { // the only one up to SecondRelease, where it is not named
				c.Problem = kind
			}
			if s := m.watchdog.State(); c.Known(s) && s.Fault(m.cfg.Name, kind) != now {
				_ = m.propose(ctx, c) // else again
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry.C: // there was no leader, or a member of an earlier release
		}
	}
}

// propose adds a command to the log of all members, in bounded time.
func (m *member) propose(ctx context.Context, c cluster.Command) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	c.At = time.Now()
	_, err := m.watchdog.Propose(ctx, c)
	return err
}

// backendsDiffer says how the backends in force here differ from those of the State.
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

// probe looks at a backend and at the local server afresh; login: by a new session.
func (m *member) probe(ctx context.Context, backend string, login bool) {
	var both sync.WaitGroup
	if m.agent != nil {
		both.Go(func() { m.agent.Inspect(ctx) })
	}
	look := m.monitor.Probe
	if login {
		look = m.monitor.ProbeLogin
	}
	_, _ = look(ctx, backend) // what it saw is in the next report
	both.Wait()
}

// tellChanges has the leader told at once what a probe has seen to be different.
func (m *member) tellChanges(ctx context.Context) error {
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

// decisionKey changes when the leader could decide differently by these results.
func decisionKey(results []cluster.ProbeResult) string {
	var b strings.Builder
	for _, s := range results {
		fmt.Fprintln(&b, s.Backend, s.Address, s.Alive, s.Ready, s.Refused, min(s.Failures, 3), s.Role, s.Timeline, s.SystemID, s.Streaming, s.SyncState, s.Sync)
	}
	return b.String()
}

// tellLinks has the leader told at once when an interface changed.
func (m *member) tellLinks(ctx context.Context) error {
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

// wanted returns until when this member holds a virtual address (S8).
func (m *member) wanted(address string) time.Time {
	a := m.watchdog.State().Address(address)
	if a == nil || a.Holder != m.cfg.Name {
		return time.Time{}
	}
	return m.watchdog.LeaseEnd()
}

// givenBefore reports whether a member was given a virtual address before this process began.
func (m *member) givenBefore(address string) bool {
	a := m.watchdog.State().Address(address)
	return a != nil && a.Holder != "" && a.Since.Before(m.began)
}

// wantedChanged is closed when wanted may have changed.
func (m *member) wantedChanged() <-chan struct{} { return m.changes.Next() }

// joinChanges notifies changes of every change of the State or of the lease.
func (m *member) joinChanges(ctx context.Context) error {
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

// confirm asks the leader whether what this member has applied about its own server
// still stands (S3).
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

// lease is the watchdog's, as the proxy asks for it.
type lease struct{ *watchdog.Watchdog }

func (l lease) Changed() <-chan struct{} { return l.LeaseChanged() }

// leader is the watchdog's view of the leader, as failover asks for it.
type leader struct{ *watchdog.Watchdog }

// Propose is for decisions of this leadership only. When it has ended they were made on
// what is no longer so.
func (l leader) Propose(ctx context.Context, c cluster.Command) (cluster.State, error) {
	s, err := l.ProposeLeading(ctx, c)
	if errors.Is(err, watchdog.ErrNotLeader) {
		err = fmt.Errorf("%w: %w", cluster.ErrEpoch, err)
	}
	return s, err
}

// ProbeAll is bounded by ctx. Members that have not answered are missing from the reports.
func (l leader) ProbeAll(ctx context.Context, backend string) { _ = l.Watchdog.ProbeAll(ctx, backend) }

// ProbeLogin is bounded by ctx. Its outcome, if there is one, is in the reports.
func (l leader) ProbeLogin(ctx context.Context, member, backend string) {
	_ = l.Watchdog.ProbeLogin(ctx, member, backend)
}
