package member

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
	"github.com/pgproxy/pgproxy/pcp/pgpool"
	"github.com/pgproxy/pgproxy/proxy"
)

// newOperator returns the operator API server, or nil if the configuration has no pcp listener.
func (m *member) newOperator() (*pcp.Server, error) {
	if m.cfg.PCP.Listen == "" && m.cfg.PCP.UnixSocket == "" && m.cfg.PCP.Pgpool.Listen == "" {
		return nil, nil
	}
	deps := m.main.operatorDeps()
	deps.Token, deps.Registerer = m.secrets.token, m.registry
	deps.TestHooks = m.testHooks
	deps.Clusters = func() []*pcp.Server {
		return mapStacks(m.namedStacks(), func(s *stack) *pcp.Server { return s.operator })
	}
	if m.identity != nil {
		deps.TLS = m.identity.ServerTLS(pcp.Protocol)
	}
	return pcp.New(m.cfg.PCP, deps)
}

// newClusterOperator returns the part of the operator API for a cluster other than main, or nil if the API is
// disabled. The server of main passes requests to it, and counts them.
func (s *stack) newClusterOperator() (*pcp.Server, error) {
	if s.member.main.operator == nil {
		return nil, nil
	}
	deps := s.operatorDeps()
	deps.Registerer = prometheus.NewRegistry()
	return pcp.New(pcp.Config{}, deps)
}

// newPage creates the cluster's status page if metrics.listen is set.
func (s *stack) newPage() (err error) {
	m := s.member
	if m.cfg.Metrics.Listen == "" {
		return nil
	}
	deps := page.Deps{Operator: s.operatorDeps(), Metrics: s.registry}
	if s == m.main {
		deps.Operator.Token = m.secrets.token
		deps.Clusters = func() []*page.Page { return mapStacks(m.namedStacks(), func(s *stack) *page.Page { return s.page }) }
	} else {
		deps.Main = m.main.page
	}
	if s.page, err = page.New(deps); err != nil {
		return err
	}
	return s.statusRegistry.Register(s.page.Collector())
}

func mapStacks[T any](stacks []*stack, part func(*stack) T) (all []T) {
	for _, s := range stacks {
		all = append(all, part(s))
	}
	return all
}

// newPgpool returns the server for pgpool-II's pcp_* tools, or nil if pcp.pgpool.listen is not set. Their
// protocol cannot name a cluster, so the server uses main.
func (m *member) newPgpool() *pgpool.Server {
	if m.cfg.PCP.Pgpool.Listen == "" {
		return nil
	}
	_, port, _ := net.SplitHostPort(m.cfg.Listen.Address) // port is empty if listen.address is not set
	local := func(name string) *pcp.Client { return m.main.operator.Local(name).Cluster(pcp.MainCluster) }
	return pgpool.New(m.cfg.PCP.Pgpool, pgpool.Deps{Member: m.cfg.Name, Port: port, Operator: local, Refused: m.main.operator.CountRefusedLogin, Logger: m.log})
}

// operatorDeps returns the data and the commands of the cluster for the operator API, without credentials.
func (s *stack) operatorDeps() pcp.Deps {
	deps := pcp.Deps{
		Member: s.cfg.Name, Managed: s.cfg.Failover.Mode == failover.ModeManaged, Patroni: s.cfg.FollowsPatroni(),
		Name: s.name, NoBackends: func() bool { return !s.running.Load().HasMain() }, Retired: s.retired, Timers: s.cfg.Timers(),
		StandbyCluster: s.standbyCluster,
		Cluster:        shownCluster{s.watchdog, s.leaseEnd}, Ready: s.watchdog.Ready(), Reports: s.watchdog.AllReports, CreateCluster: s.watchdog.Create,
		Watchdog: func() pcp.WatchdogStatus { return s.watchdogStatus(context.Background()) },
		LeaseEnd: s.leaseEnd, AddMember: s.watchdog.Add, RemoveMember: s.removeMember,
		PlanTakeover: s.planTakeover, Takeover: s.watchdog.Takeover, Rejoin: s.watchdog.Rejoin, NewJoinToken: s.watchdog.NewToken,
		TakeoverIgnoringStopped: s.watchdog.TakeoverIgnoringStopped,

		Outcome: s.outcome, Fault: s.fault, FenceError: s.watchdog.FenceError,
		Synchronous:  func() bool { return s.running.Load().Failover.Synchronous.Required() },
		AutoSync:     func() bool { return s.running.Load().Failover.AutoSynchronous() },
		Observations: s.monitor.Observations, Checks: s.checks, Hints: s.hints, Routing: s.routing, Lagging: s.lagging.confirmed,
		RefusedClients: s.upstream.RefusedClients,
		Pools:          s.pools, Sessions: s.sessions, Kill: s.kill, Paused: s.paused, Operate: s.watchdog.Operate, Activity: s.activity, Blockers: s.host.blockers,
		DrainAddress: s.member.drainForMove,
		Rehearse:     s.host.rehearse, Checkpoints: s.host.checkpoints, HoldTimeout: func() time.Duration { return s.running.Load().Hold.Timeout },
		CheckRestart: s.host.checkRestart, LogicalSlots: s.member.logicalSlots, Describe: s.member.describe, Shared: s.member.sharedDeps(),
		Stop: func() { s.member.stop() }, Reload: s.member.reload, Running: s.member.runningConfig, BugReport: s.member.bugReport,
		Logger: s.log,
	}
	if s.name == pcp.MainCluster { // Only that cluster has agents.
		s.member.addServerDeps(&deps)
	}
	return deps
}

func (s *stack) planTakeover(ctx context.Context) (pcp.TakeoverPlan, error) {
	plan, err := s.watchdog.PlanTakeover(ctx)
	if err != nil {
		return pcp.TakeoverPlan{}, err
	}
	shown := pcp.NewTakeoverPlan(s.cfg.Name, plan.Off, plan.Loss, plan.State)
	shown.Standbys, shown.Stopped = plan.Standbys, plan.Stopped
	return shown, nil
}

func (s *stack) hints() []string {
	if s.cfg.Witness() {
		return nil
	}
	return s.upstream.Hints()
}

func (s *stack) routing() []pcp.Routing {
	if s.cfg.Witness() {
		return nil
	}
	return s.upstream.Routing()
}

func (s *stack) pools() []pcp.Pool {
	if s.cfg.Witness() {
		return nil
	}
	var all []pcp.Pool
	for _, p := range s.upstream.Pools() {
		all = append(all, pcp.Pool{
			Backend: p.Backend, Database: p.Database, User: p.User, Idle: p.Idle, Used: p.Used, Waiting: p.Waiting, Size: p.Size,
		})
	}
	return all
}

func (s *stack) sessions() []pcp.Session {
	if s.cfg.Witness() {
		return nil
	}
	var all []pcp.Session
	for _, c := range s.upstream.Sessions() {
		pinned := make([]pcp.Pin, len(c.Pinned))
		for i, p := range c.Pinned {
			pinned[i] = pcp.Pin{Reason: p.Reason, End: p.End}
		}
		since := c.For.Seconds()
		all = append(all, pcp.Session{
			TransactionSeconds: c.Transaction.Seconds(),
			ID:                 c.ID, User: c.User, Database: c.Database, Client: c.Client, Application: c.Application,
			State: c.State, StateSeconds: &since, Began: c.Began, Pinned: pinned,
			Backend: strings.Join(c.Backends, " "), ServerPIDs: c.PIDs,
			RunsOn: c.RunsOn, WaitsFor: c.WaitsFor, Statement: c.Statement,
		})
	}
	return all
}

func (s *stack) activity(ctx context.Context, backend string, pids []uint32) (map[uint32]pcp.Activity, error) {
	doing, err := s.upstream.Activity(ctx, backend, pids)
	all := make(map[uint32]pcp.Activity, len(doing))
	for pid, a := range doing {
		shown := pcp.Activity{
			WaitType: a.WaitType, Wait: a.Wait, Statement: a.Statement, State: a.State, Age: a.Age,
			User: a.User, Application: a.Application, Client: a.Client,
		}
		if len(a.Blockers) > 0 {
			shown.Lock = &pcp.LockWait{Blockers: a.Blockers}
		}
		all[pid] = shown
	}
	return all, err
}

// operate handles a request that another member has sent for an operator, for its status page, or to claim sessions.
func (s *stack) operate(ctx context.Context, verb string, order json.RawMessage) (json.RawMessage, error) {
	if verb == postgresVerb {
		return s.member.answerPostgresVerb()
	}
	if verb == roomVerb {
		return nil, s.upstream.MakeRoom(ctx, order)
	}
	if verb == claim.Verb {
		return s.member.answerClaim(order)
	}
	if verb == page.LoadVerb && s.page != nil {
		return s.page.Answer()
	}
	deps := s.operatorDeps()
	return pcp.Answer(&deps, verb, order)
}

// paused reports whether a pause is in effect on this member, and how many of its sessions still run on the
// primary. A witness has no sessions.
func (s *stack) paused() (active bool, running int) {
	if s.cfg.Witness() {
		return s.watchdog.State().Paused != nil, 0
	}
	return s.upstream.Paused()
}

func (s *stack) kill(id uint64) error {
	if s.cfg.Witness() {
		return proxy.ErrNoSession
	}
	return s.upstream.Kill(id)
}

// leaseEnd returns when this member's lease expires or expired. It returns s.began if the stack never had a
// lease.
func (s *stack) leaseEnd() time.Time {
	if end := s.watchdog.LeaseEnd(); !end.IsZero() {
		return end
	}
	return s.began
}

// fault returns the local error that keeps this member from serving the cluster, or "".
func (s *stack) fault() string {
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	if s.member.shared.current().err != nil {
		return cluster.ClosedText
	}
	return cmp.Or(s.watchdog.DiskFault(), s.watchdog.Split())
}

func (s *stack) watchdogStatus(ctx context.Context) pcp.WatchdogStatus {
	status := s.watchdog.Status(ctx)
	out := pcp.WatchdogStatus{Leader: status.Leader, Term: status.Term, Quorum: status.Quorum, Links: s.watchdog.Links(), Awaited: status.Awaited}
	out.Empty = s.watchdog.EmptyMembers()
	out.AwaitedSite, out.TakeoverOn = status.AwaitedSite, s.watchdog.TakeoverHost(s.monitor.Observations())
	out.AddressFaults = s.addressFaults()
	if s.cfg.Watchdog != nil {
		out.Interfaces, out.Started = s.member.interfaces.current(), s.member.began
		out.Indispensable, out.SlowDevices = s.watchdog.Indispensable(), s.watchdog.SlowDevices()
		out.Broken, out.Healthy = s.watchdog.Stuck()
	}
	for _, member := range status.Members {
		out.Members = append(out.Members, pcp.MemberStatus{
			Name: member.Name, Address: member.Address, Witness: member.Witness, State: string(member.State), Tolerated: member.Tolerated, NoVote: member.NoVote,
		})
	}
	return out
}

func (s *stack) checks(backend string) pcp.Checks {
	stats := s.monitor.Stats(backend)
	c := pcp.Checks{
		Total: stats.Total, Success: stats.Success, Fail: stats.Fail, Skip: stats.Skip, Retry: stats.Retry, MaxRetry: stats.MaxRetry,
		MaxDuration: stats.MaxDuration.Seconds(), MinDuration: stats.MinDuration.Seconds(), AverageDuration: stats.AverageDuration().Seconds(),
	}
	for at, to := range map[*time.Time]**time.Time{&stats.LastSuccess: &c.LastSuccess, &stats.LastFail: &c.LastFail, &stats.LastSkip: &c.LastSkip} {
		if !at.IsZero() {
			*to = at
		}
	}
	return c
}
