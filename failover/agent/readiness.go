package agent

import (
	"context"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/check"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
)

// newCheck creates the keeper that checks whether the server is ready for a failover.
func (a *Agent) newCheck() *check.Keeper {
	d := a.deps
	return check.New(check.Deps{
		Backend: d.Backend, StateDir: a.files.dir, OnDRBD: a.cfg.Storage != nil, StartCommand: a.cfg.StartCommand != "", TrialStart: a.cfg.TrialStart,
		Server: a.server, Log: a.log,
		Peers: check.Peers{Address: a.addressOf, Connect: a.connectWith, Libpq: a.logInWithLibpq, Identify: Identify, Compare: a.compareServers},
		State: d.State, Observations: d.Observations, Shared: d.Shared, Login: d.Login, Roles: a.roles,
		Local:      func() *cluster.Local { return &a.local.Load().Local },
		Postmaster: func() int { return int(a.postmasterPID.Load()) },
		Synchronous: func() bool {
			return d.Bounds().Synchronous || d.Bounds().AutoSynchronous && d.State != nil && d.State().AutoSyncApplies()
		},
		IsOwnName: a.isOwnName, OwnsSyncNames: a.synchronous.OwnsNames, WalkConfiguration: walkConfiguration,
		Host: a.hostDefects, CheckPassfile: a.checkPassfile, CanRebuild: a.checkReplaceable, CanRewind: a.checkUserFiles, Leftovers: a.leftovers,
		Member: func(ctx context.Context) []cluster.Defect {
			if a.checkMember == nil {
				return nil
			}
			return a.checkMember(ctx)
		},
	})
}

// AlsoCheck adds the defects of pgproxy itself to each check of the server. It must be called before Run.
func (a *Agent) AlsoCheck(member func(context.Context) []cluster.Defect) { a.checkMember = member }

// Defects checks the server now, and returns what it lacks. Unlike those in the agent's report, the defects are not
// confirmed by a second check. The error says why the server could not be queried; the result is then incomplete.
func (a *Agent) Defects(ctx context.Context) ([]cluster.Defect, error) {
	if !a.deps.Managed || a.deps.State().Backend(a.deps.Backend) == nil {
		return nil, nil
	}
	return a.readiness.Defects(ctx)
}

func (a *Agent) roles() (replication, monitor readiness.Role) {
	r := a.cfg.Replication
	replication = readiness.Role{User: r.User, Database: "postgres", Replication: true, Key: "agent.replication.user", PasswordFile: r.PasswordFile}
	replication.Certificate = libpq.OffersCertificate(r.Options)
	if a.deps.Monitor != nil {
		m := a.deps.Monitor()
		monitor = readiness.Role{User: m.User, Database: m.Database, Key: "monitor.user", PasswordFile: m.PasswordFile, Certificate: m.Certificate}
	}
	return replication, monitor
}

// hostDefects implements check.Deps.Host.
func (a *Agent) hostDefects(passive bool) []cluster.Defect {
	cfg := a.cfg
	cfg.SetPaths(a.server.Paths()) // A major upgrade may have changed them.
	if passive {
		cfg.ConfigFile = "" // It may be on the disk.
	}
	return cfg.defects()
}

// checkPassfile checks the file from which the server and its tools read the replication role's password. The agent's
// own logins do not use it. libpq ignores the file if other users can read it.
func (a *Agent) checkPassfile() []cluster.Defect {
	password, path := *a.password.Load(), a.files.passfile()
	if password == "" {
		return nil
	}
	content, _ := os.ReadFile(path)
	if info, err := os.Stat(path); err != nil || info.Mode()&0o077 != 0 || string(content) != passfileLine(a.cfg.Replication.User, password) {
		return []cluster.Defect{{
			Blocks: cluster.CanFollow, Text: "pgproxy's password file " + path + " was changed or removed",
			Advice: readiness.Run(a.deps.Backend, "sudo systemctl restart pgproxy"),
		}}
	}
	return nil
}

// leftoversQuery returns the recovery targets of a primary, and restore_command.
const leftoversQuery = `SELECT (SELECT string_agg(name, ', ') FROM pg_settings WHERE name LIKE 'recovery_target%' AND name NOT IN ('recovery_target_timeline',
		'recovery_target_action', 'recovery_target_inclusive') AND setting <> '' AND NOT pg_is_in_recovery()
		AND NOT pending_restart), -- a target that has been removed stays in effect until the next start
	current_setting('restore_command')`

// leftovers describes the settings and slots that earlier work has left behind, and a missing restore_command.
func (a *Agent) leftovers(ctx context.Context, conn query.Conn) (notes []string, err error) {
	data := a.server.DataDir()
	row, err := query.Row(ctx, conn, leftoversQuery)
	if err != nil {
		return notes, err
	}
	if row[0] != "" {
		notes = append(notes, row[0]+" is left from a restore: if this server is started as a standby outside pgproxy, WAL replay stops at that target")
	}
	overrides := targetOverrides(data, a.server.ConfigFile())
	needed := slices.DeleteFunc(overrides.Names(), func(name string) bool { return !overrides[name].Set })
	if len(needed) > 0 && disk.Exists(filepath.Join(data, "standby.signal")) {
		notes = append(notes, needed[0]+" is left from a restore: remove it from postgresql.conf; until then pgproxy overrides it, and backups of this standby contain the override")
	}
	if row[1] == "" && len(a.cfg.RebuildCommand) > 0 && !a.restoreCommand.Active() {
		notes = append(notes, noRestoreCommandText+": set it, or remove that key")
	}
	copies, err := a.files.mirroredSlots()
	if err != nil {
		return notes, err
	}
	idle, err := idleSlots(ctx, conn, idleSlotThreshold, copies)
	return append(notes, idle...), err
}
