package member

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// This file connects this host's agent and virtual IPs to the stack of the cluster main.

// completeReport implements host.
func (m *member) completeReport(r *cluster.Report) {
	r.Leaving = m.leaving.Load()
	m.reach.Report(r)
	_, r.ClientPort, _ = net.SplitHostPort(m.cfg.Listen.Address) // The configuration has been validated.
	r.Interfaces, r.Compared = m.interfaces.current(), m.comparedKeys()
	r.Site, r.OpenKeys = m.running().Site, m.openKeys()
	r.BootFault = *cmp.Or(m.bootFault.Load(), new(""))
	m.reportShared(r)
	m.reportDescriptors(r)
	if m.cut != nil {
		m.cut.Report(r)
	}
	if fault := m.fileError.Load(); fault != nil {
		r.Differs = cluster.DiffersByFault + *fault
	}
	if m.agent != nil {
		r.HBAFault, r.EarlierSetUp = m.block.findings()
		r.ServerUnit = *cmp.Or(m.block.unit.Load(), new(""))
		r.Local = m.agent.Local()
		m.addDisk(r.Local)
	}
	if m.server != nil {
		if _, last := m.server.LoopStall(); !last.IsZero() {
			r.LoopStall = max(time.Since(last), 1)
		}
	}
	if cfgs, links := m.addresses.Links(); len(links) > 0 {
		m.addReadStatus(cfgs, links)
		m.missing.complete(links, m.holdUntil)
		m.noteOffline(links)
		r.Links = links
	}
}

// inspect implements host.
func (m *member) inspect(ctx context.Context) {
	if m.agent != nil {
		m.agent.Inspect(ctx)
	}
}

// suspectsWrites implements host.
func (m *member) suspectsWrites(primary string) bool {
	return m.agent != nil && m.ownBackend() == primary && m.agent.SuspectsWrites()
}

// blockers implements host.
func (m *member) blockers(ctx context.Context) string {
	if m.agent == nil {
		return ""
	}
	return m.agent.Blockers(ctx)
}

// newAgent creates the agent, which manages this host's PostgreSQL server, if the configuration has an agent
// section.
func (m *member) newAgent(registry prometheus.Registerer) (err error) {
	if m.cfg.Agent == nil {
		return nil
	}
	m.block = m.newBlockKeeper()
	backend := m.ownBackend()
	var disk func() bool
	if m.keeper = m.newKeeper(); m.keeper != nil {
		disk = m.keeper.Usable
	}
	m.agent, err = agent.New(*m.cfg.Agent, agent.Deps{
		Disk:    disk,
		Backend: backend, DataDir: m.cfg.DataDir, Password: m.secrets.replication,
		State: m.caughtUpState, Changed: m.main.watchdog.Changed, QuorumUntil: m.quorumUntil,
		Confirm: func(ctx context.Context, _ string) error { return m.confirm(ctx, backend) },
		Nudge:   m.main.watchdog.Nudge, Observations: m.main.monitor.Observations, Ended: m.reportEndedSessions,
		Loss:               func(lost *cluster.Loss, unknown string) { m.reportLoss(lost, cause.Quote(unknown)) },
		LossUnknown:        func(why *cause.Cause) { m.reportLoss(nil, why) },
		Reports:            m.main.watchdog.AllReports,
		WALGivenUp:         m.reportWALGivenUp,
		ReplicationAddress: m.replicationAddress,
		BeforeServing:      m.block.updateNow,
		Digest:             m.digest,
		Shared:             m.sharedDocument, Reversed: m.reportReversal, Login: m.logInToOwnServer,
		Monitor: func() agent.MonitorRole {
			c := m.running().Monitor
			return agent.MonitorRole{User: c.User, Database: c.Database, PasswordFile: c.PasswordFile, Certificate: m.running().BackendTLS.CertFile != ""}
		},
		Managed: m.cfg.Failover.Mode == failover.ModeManaged,
		Bounds:  m.agentBounds,
		Logger:  m.main.log, Registerer: registry,
	})
	if err == nil {
		m.agent.AlsoCheck(m.ownDefects)
	}
	return err
}

// caughtUpState returns the cluster state, or an empty state until this member has caught up with the leader.
// This keeps the agent from acting on old Raft log entries while they are replayed.
func (m *member) caughtUpState() *cluster.State {
	select {
	case <-m.main.watchdog.Ready():
		return m.main.watchdog.State()
	default:
		return &cluster.State{}
	}
}

func (m *member) newAddresses(registry prometheus.Registerer) error {
	var err error
	m.addresses, err = vip.NewGroup(m.virtualIPs(m.cfg), vip.Deps{
		Wanted: m.holdUntil, Kept: m.keepUntil, Changed: m.holdChanged, Leaving: m.onAddressMoved, Hardware: m.main.watchdog.Hardware,
		Given:  m.assignedBeforeStart,
		Logger: m.log, Registerer: registry,
	})
	return err
}

// virtualIPs returns the virtual IPs in cfg that this member can hold. A witness holds none.
func (m *member) virtualIPs(cfg *configs.Config) []vip.Config {
	if m.cfg.Witness() {
		return nil
	}
	return cfg.VIP
}

// prepareAddresses prepares the reload of the virtual IPs, and returns a function that completes it. It also
// applies listen.read_only, so it must be the last step of a reload that can fail.
func (m *member) prepareAddresses(next *configs.Config) (use func(), err error) {
	if use, err = m.addresses.PrepareReload(m.virtualIPs(next)); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	return use, m.proxyServer.SetReadOnlyPort(ctx, next.Listen.ReadOnly)
}

// holdAddresses manages the virtual IPs until ctx is canceled.
func (m *member) holdAddresses(ctx context.Context) error {
	if err := m.addresses.Run(ctx); err != nil {
		return fmt.Errorf("vip: %w", err)
	}
	return nil
}

// nudgeOnLinkChange sends a report to the leader immediately whenever a network interface changes.
func (m *member) nudgeOnLinkChange(ctx context.Context) error {
	for {
		changed := m.addresses.LinkChanged()
		m.main.watchdog.Nudge()
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// holdUntil returns the time until which this member may hold a virtual IP, or the zero time if the IP is not
// assigned to it (rule S8 in docs/dev/safety.md).
func (m *member) holdUntil(address string) time.Time {
	a := m.main.watchdog.State().Address(address)
	if a == nil || a.Holder != m.cfg.Name {
		return time.Time{}
	}
	return m.main.watchdog.LeaseEnd()
}

// assignedBeforeStart reports whether the virtual IP's current assignment, to whichever member, was made
// before this process started.
func (m *member) assignedBeforeStart(address string) bool {
	a := m.main.watchdog.State().Address(address)
	return a != nil && a.Holder != "" && a.Since.Before(m.began)
}

// holdChanged returns a channel that is closed when the result of holdUntil may have changed.
func (m *member) holdChanged() <-chan struct{} { return m.changes.Next() }

// forwardChanges notifies m.changes whenever the cluster state or the lease changes.
func (m *member) forwardChanges(ctx context.Context) error {
	for {
		state, lease := m.main.watchdog.Changed(), m.main.watchdog.LeaseChanged()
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
// still current. The agent calls it before it acts on its server (rule S3 in docs/dev/safety.md).
func (m *member) confirm(ctx context.Context, backend string) error {
	s := m.main.watchdog.State()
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
	return m.main.watchdog.Confirm(ctx, c)
}

// reportLoss records in the cluster state which WAL this host's server is discarding, or why that is unknown.
func (m *member) reportLoss(lost *cluster.Loss, unknown *cause.Cause) {
	c := cluster.Command{Kind: cluster.KindLoss, Backend: m.ownBackend(), Lost: lost, Cause: unknown}.For(m.main.watchdog.State())
	if err := m.main.propose(context.Background(), c); err != nil {
		m.main.log.Warn("cannot record the discarded WAL in the cluster state", "error", err)
	}
}

// reportEndedSessions records in the cluster state which sessions this host's server terminated in order to
// be promoted.
func (m *member) reportEndedSessions(sessions string) {
	c := cluster.Command{Kind: cluster.KindSessionsEnded, Backend: m.ownBackend(), Reason: sessions}
	_ = m.main.propose(context.Background(), c) // a failure is harmless, because the pgproxy log also lists the sessions
}

// reportWALGivenUp records the event that this host's server has given up the WAL for a standby.
func (m *member) reportWALGivenUp(standby string) {
	c := cluster.Command{Kind: cluster.KindWALGivenUp, Backend: standby}
	_ = m.main.propose(context.Background(), c) // the log and the problem wal_given_up also report it
}

// ownBackend returns the name of the backend that this member's agent manages. The member must have an agent.
func (m *member) ownBackend() string {
	i := slices.IndexFunc(m.cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent == m.cfg.Name })
	return m.cfg.Backends[i].Name // validation guarantees that such a backend exists
}

// checkpoints implements host.
func (m *member) checkpoints(ctx context.Context) cluster.Checkpoints {
	if m.agent == nil {
		return noHost{}.checkpoints(ctx)
	}
	return m.agent.Checkpoints(ctx)
}

func (noHost) checkpoints(context.Context) cluster.Checkpoints {
	return cluster.Checkpoints{Done: true, Failed: errNoAgent.Error()}
}

// quorumUntil implements agent.Deps.QuorumUntil.
func (m *member) quorumUntil() time.Time {
	w := m.main.watchdog
	until := w.QuorumUntil()
	if time.Now().Before(until) {
		return until
	}
	if followed := (cluster.Report{MemberLinks: w.Links()}).FollowedAt(w.State(), m.main.monitor.Observations()); followed.After(until) {
		return followed
	}
	return until
}
