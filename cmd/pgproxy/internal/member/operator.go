package member

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy"
)

// newOperator returns the operator API server, or nil if the configuration has no pcp listener.
func (m *member) newOperator(registry prometheus.Registerer) (*pcp.Server, error) {
	if m.cfg.PCP.Listen == "" && m.cfg.PCP.UnixSocket == "" && m.cfg.PCP.Pgpool.Listen == "" {
		return nil, nil
	}
	var members *tls.Config
	if m.identity != nil {
		members = m.identity.ServerTLS(pcp.Protocol)
	}
	return pcp.New(m.cfg.PCP, m.operatorDeps(members, m.secrets.token, registry))
}

// newPgpool returns the server for pgpool-II's pcp_* tools, or nil if pcp.pgpool.listen is not set.
func (m *member) newPgpool() *pgpool.Server {
	if m.cfg.PCP.Pgpool.Listen == "" {
		return nil
	}
	_, port, _ := net.SplitHostPort(m.cfg.Listen.Address) // port is empty if listen.address is not set
	return pgpool.New(m.cfg.PCP.Pgpool, pgpool.Deps{Member: m.cfg.Name, Port: port, Operator: m.operator.Local, Refused: m.operator.CountRefusedLogin, Logger: m.log})
}

func (m *member) operatorDeps(members *tls.Config, token string, registry prometheus.Registerer) pcp.Deps {
	return pcp.Deps{
		Member: m.cfg.Name, Managed: m.cfg.Failover.Mode == failover.ModeManaged,
		Cluster: m.watchdog, Ready: m.watchdog.Ready(), Reports: m.watchdog.AllReports,
		Watchdog: m.watchdogStatus, LeaseEnd: m.leaseEnd, AddMember: m.watchdog.Add, RemoveMember: m.watchdog.Remove,
		Outcome: m.outcome, Fault: m.watchdog.DiskFault, Synchronous: func() bool { return m.running.Load().Failover.Rule() != nil },
		Observations: m.monitor.Observations, Checks: m.checks,
		Pools: m.pools, Sessions: m.sessions, Kill: m.kill, Paused: m.paused, Operate: m.watchdog.Operate, Activity: m.activity, Blockers: m.blockers,
		Stop: func() { m.stop() }, Reload: m.reload, Running: m.runningConfig,
		TLS: members, Token: token, Logger: m.log, Registerer: registry,
	}
}

func (m *member) pools() []pcp.Pool {
	if m.server == nil {
		return nil
	}
	var all []pcp.Pool
	for _, p := range m.server.Pools() {
		all = append(all, pcp.Pool{
			Backend: p.Backend, Database: p.Database, User: p.User, Idle: p.Idle, Used: p.Used, Waiting: p.Waiting, Size: p.Size,
		})
	}
	return all
}

func (m *member) sessions() []pcp.Session {
	if m.server == nil {
		return nil
	}
	var all []pcp.Session
	for _, s := range m.server.Sessions() {
		pinned := make([]pcp.Pin, len(s.Pinned))
		for i, p := range s.Pinned {
			pinned[i] = pcp.Pin{Reason: p.Reason, End: p.End}
		}
		since := s.For.Seconds()
		all = append(all, pcp.Session{
			TransactionSeconds: s.Transaction.Seconds(),
			ID:                 s.ID, User: s.User, Database: s.Database, Client: s.Client, Application: s.Application,
			State: s.State, StateSeconds: &since, Began: s.Began, Pinned: pinned,
			Backend: strings.Join(s.Backends, " "), ServerPIDs: s.PIDs,
		})
	}
	return all
}

func (m *member) activity(ctx context.Context, backend string, pids []uint32) (map[uint32]pcp.Activity, error) {
	doing, err := m.proxyServer.Activity(ctx, backend, pids)
	all := make(map[uint32]pcp.Activity, len(doing))
	for pid, a := range doing {
		all[pid] = pcp.Activity(a)
	}
	return all, err
}

// blockers describes the sessions that block WAL replay on this host's server.
func (m *member) blockers(ctx context.Context) string {
	if m.agent == nil {
		return ""
	}
	return m.agent.Blockers(ctx)
}

// operate handles a request that another member has forwarded, for an operator or for its status page.
func (m *member) operate(_ context.Context, verb string, order json.RawMessage) (json.RawMessage, error) {
	if verb == page.LoadVerb && m.page != nil {
		return m.page.Answer()
	}
	deps := m.operatorDeps(nil, "", nil)
	return pcp.Answer(&deps, verb, order)
}

// paused reports whether a pause is in effect on this member, and how many of its sessions still run on the
// primary. A witness has no sessions.
func (m *member) paused() (active bool, running int) {
	if m.server == nil {
		return m.watchdog.State().Paused != nil, 0
	}
	return m.server.Paused()
}

func (m *member) kill(id uint64) error {
	if m.server == nil {
		return proxy.ErrNoSession
	}
	return m.server.Kill(id)
}

// leaseEnd returns when this member's lease expires or expired. It returns the start time of the member if it
// never had a lease.
func (m *member) leaseEnd() time.Time {
	if end := m.watchdog.LeaseEnd(); !end.IsZero() {
		return end
	}
	return m.began
}

func (m *member) watchdogStatus() pcp.WatchdogStatus {
	s := m.watchdog.Status(context.Background())
	out := pcp.WatchdogStatus{Leader: s.Leader, Term: s.Term, Quorum: s.Quorum}
	for _, member := range s.Members {
		out.Members = append(out.Members, pcp.MemberStatus{
			Name: member.Name, Address: member.Address, Witness: member.Witness, State: string(member.State),
		})
	}
	return out
}

// problems returns the lines that /readyz prints for problems that need an operator.
func (m *member) problems() []string { return problemLines(m.public.Cluster.State()) }

// problemLines returns a line for each problem that needs an operator.
func problemLines(s *cluster.State) []string {
	var all []string
	for _, p := range s.Standing() {
		if !p.Note(time.Now()) {
			all = append(all, cmp.Or(p.Backend, p.Member, "cluster")+": "+pcp.Brief(p.Text()))
		}
	}
	return all
}

func (m *member) checks(backend string) pcp.Checks {
	s := m.monitor.Stats(backend)
	c := pcp.Checks{
		Total: s.Total, Success: s.Success, Fail: s.Fail, Skip: s.Skip, Retry: s.Retry, MaxRetry: s.MaxRetry,
		MaxDuration: s.MaxDuration.Seconds(), MinDuration: s.MinDuration.Seconds(), AverageDuration: s.AverageDuration().Seconds(),
	}
	for at, to := range map[*time.Time]**time.Time{&s.LastSuccess: &c.LastSuccess, &s.LastFail: &c.LastFail, &s.LastSkip: &c.LastSkip} {
		if !at.IsZero() {
			*to = at
		}
	}
	return c
}

// reportLoss records in the cluster state which WAL this host's server is discarding, or why that is unknown.
// It does nothing while a member may run a release that does not know that command.
func (m *member) reportLoss(lost *cluster.Loss, unknown string) {
	c := cluster.Command{Kind: cluster.KindLoss, Backend: m.ownBackend(), Lost: lost, Reason: unknown}
	if !c.Known(m.watchdog.State()) {
		return
	}
	if err := m.propose(context.Background(), c); err != nil {
		m.log.Warn("cannot record the discarded WAL in the cluster state", "error", err)
	}
}

// reportEndedSessions records in the cluster state which sessions this host's server terminated in order to
// be promoted. It does nothing while a member may run a release that does not know that command.
func (m *member) reportEndedSessions(sessions string) {
	c := cluster.Command{Kind: cluster.KindSessionsEnded, Backend: m.ownBackend(), Reason: sessions}
	if c.Known(m.watchdog.State()) {
		_ = m.propose(context.Background(), c) // a failure is harmless, because the pgproxy log also lists the sessions
	}
}

// ownBackend returns the name of the backend that this member's agent manages. The member must have an agent.
func (m *member) ownBackend() string {
	i := slices.IndexFunc(m.cfg.Backends, func(b proxy.BackendConfig) bool { return b.Agent == m.cfg.Name })
	return m.cfg.Backends[i].Name // validation guarantees that such a backend exists
}
