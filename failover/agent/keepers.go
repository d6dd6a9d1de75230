package agent

import (
	"context"

	"github.com/pgproxy/pgproxy/failover/agent/internal/archive"
	"github.com/pgproxy/pgproxy/failover/agent/internal/commits"
	"github.com/pgproxy/pgproxy/failover/agent/internal/logical"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/internal/settings"
	"github.com/pgproxy/pgproxy/failover/agent/internal/stream"
	"github.com/pgproxy/pgproxy/failover/agent/internal/synchronous"
	"github.com/pgproxy/pgproxy/failover/agent/internal/timelines"
	"github.com/pgproxy/pgproxy/failover/agent/internal/update"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
)

// addKeepers creates the keepers of the packages below the agent, and passes each what it declares.
func (a *Agent) addKeepers() {
	d, s := a.deps, a.server
	inspected := func() *cluster.Local { return &a.local.Load().Local }
	connectTo := func(ctx context.Context, b *cluster.Backend) (query.Session, error) {
		return a.connectTo(ctx, b, false)
	}
	a.archive = archive.New(archive.Deps{
		Backend: d.Backend, Managed: d.Managed, OnDRBD: d.Disk != nil, OwnLabel: backupLabel,
		Server: s, Conn: s.Conn, AutoConf: s.AutoConf, Log: a.log,
		State: d.State, Changed: d.Changed, Nudge: d.Nudge, Local: inspected, Agents: a.agentReports,
		Rewinding: func() bool { return a.files.marked(s.DataDir()) },
	})
	a.timelines = timelines.New(timelines.Deps{
		Backend: d.Backend, Server: s, Log: a.log, State: d.State, Confirm: a.confirmSetting,
		Idle: a.serverIdle, Agents: a.agentReports, ArchivedTo: a.archive.KeepFrom,
		Command: func(ctx context.Context) (string, error) {
			if a.upgrade.held.Load() { // The command may still read the old version's archive.
				return "", nil
			}
			return a.ownRestoreCommand(ctx)
		},
	})
	a.shared = settings.New(settings.Deps{
		Managed: d.Managed, RecordFile: s.StateFile("shared_settings.json"),
		Conn: s.Conn, AutoConf: s.AutoConf, DataDir: s.DataDir, RestartSettings: s.RestartSettings, Log: a.log,
		Connect:    func(ctx context.Context) (settings.Session, error) { return s.Connect(ctx) },
		ConfigFile: func() string { return s.Layout().ConfigFile },
		Shared:     a.sharedForServer, Changed: d.Changed, Nudge: d.Nudge, Reversed: d.Reversed, Login: d.Login, Idle: a.serverIdle,
	})
	a.synchronous = synchronous.New(synchronous.Deps{
		Backend: d.Backend, Managed: d.Managed, Timeout: a.cfg.Timeout,
		Server: s, Conn: s.Conn, AutoConf: s.AutoConf, Log: a.log,
		State: d.State, Changed: d.Changed, Nudge: d.Nudge, Observations: d.Observations,
		Enabled: func() bool {
			return d.Bounds().Synchronous || d.Bounds().AutoSynchronous && d.State().AutoSyncApplies()
		},
		Local: inspected, Agents: a.agentReports, Confirm: a.confirmSetting, ConnectTo: connectTo,
	})
	a.stream = stream.New(stream.Deps{
		Conn: s.Conn, DataDir: s.DataDir, Log: a.log, State: d.State, Observations: d.Observations, ConnectTo: connectTo,
		IdleStandby: func() bool { return a.serverIdle() && inspected().Server == cluster.ServerStandby },
	})
	a.logical = logical.New(logical.Deps{
		Backend: d.Backend, Managed: d.Managed, Timeout: a.cfg.Timeout,
		Server: s, Conn: s.Conn, AutoConf: s.AutoConf, Log: a.log,
		State: d.State, Changed: d.Changed, Nudge: d.Nudge, Reports: d.Reports,
		Local: inspected, Confirm: a.confirmSetting, ConnectTo: connectTo, ReadSenders: a.synchronous.ReadSenders,
		Releases: a.slots.releases,
	})
	a.commits = commits.NewKeeper(commits.Deps{Backend: d.Backend, Conn: s.Conn, Log: a.log, State: d.State, WAL: a.primaryWAL})
	a.readiness = a.newCheck()
	a.update = update.New(update.Deps{
		Postmaster: func() int { return int(a.postmasterPID.Load()) },
		Replaced:   func() bool { return inspected().Update != nil },
		Enabled:    func() bool { return d.Managed && d.Bounds().RestartAfterUpdate },
		Installing: update.PackageManagerRunning, Stamp: a.binaryStamp, Idle: a.serverIdle, Check: a.checkUpdate, Limits: a.updateLimits,
	})
}

// sharedForServer returns the shared configuration, or nil while its settings are meant for another major version than
// the server has.
func (a *Agent) sharedForServer() *cluster.Shared {
	if a.deps.Shared == nil {
		return nil
	}
	doc := a.deps.Shared() // Read it first, because the command that replaces it also changes the version.
	if u, version := a.deps.State().Upgrade, a.server.Layout().Version/10000; u != nil && version != 0 &&
		(u.Committed && version < u.Version || u.Downgraded && version >= u.Version) {
		return nil
	}
	return doc
}

// confirmSetting asks the leader whether this member's cluster state is current, before a keeper changes a setting
// that a failover relies on.
func (a *Agent) confirmSetting(ctx context.Context, what string) error {
	ctx, cancel := context.WithTimeout(ctx, a.deps.Bounds().timers().Confirmation())
	defer cancel()
	if err := a.deps.Confirm(ctx, what); err != nil {
		return &unconfirmedError{err}
	}
	return nil
}

// serverIdle reports whether the server accepts queries, and neither a step nor an operation is in progress.
func (a *Agent) serverIdle() bool {
	l := a.local.Load()
	return (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby) && l.Task == "" && a.deps.State().Operation == nil
}

// agentReports returns the last report that each agent sent to the leader, by backend name. The map is empty
// while there is no leader.
func (a *Agent) agentReports(ctx context.Context) map[string]*cluster.Local {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	reports, _ := a.deps.Reports(ctx)
	all := make(map[string]*cluster.Local)
	for _, r := range reports {
		if r.Local != nil {
			all[r.Local.Backend] = r.Local
		}
	}
	return all
}

// CheckShared returns an error if the server cannot take the changed settings of doc. It changes nothing. It checks
// nothing if the server is not running.
func (a *Agent) CheckShared(ctx context.Context, doc *cluster.Shared) error {
	return a.shared.Check(ctx, doc)
}

// SharedWarnings returns what the operator should know before doc replaces the shared configuration.
func (a *Agent) SharedWarnings(doc *cluster.Shared) []string { return a.shared.Warnings(doc) }

// TryShared puts the settings of doc into effect on the running server, logs in, and undoes them again. It returns
// an error if the server rejects a value or a login.
func (a *Agent) TryShared(ctx context.Context, doc *cluster.Shared) error {
	return a.shared.Try(ctx, doc)
}

// Claim records the sessions that another member has opened on the server. The agent ends them if that member's host dies.
func (a *Agent) Claim(q claim.Request) claim.Response { return a.orphans.Claim(q) }

// LogicalSlots returns the current logical slots of the running server.
func (a *Agent) LogicalSlots(ctx context.Context) ([]cluster.SlotState, error) {
	return a.logical.Slots(ctx)
}
