package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/failover/agent/internal/archive"
	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// upgradeKeeper carries out this host's part of a major upgrade. plan.Next chooses the steps, and package pgupgrade
// knows the programs.
type upgradeKeeper struct {
	a *Agent
	// archiving empties the archive settings of each upgraded server until Plan.BeforeArchiving has succeeded on the primary.
	archiving *autoconf.Override
	// held and oldWAL are the last results of noteArchiveWork. A report must not wait for the disk.
	held, oldWAL atomic.Bool
	// failure is the last error of beginArchiving, or nil.
	failure   atomic.Pointer[string]
	analyzing atomic.Bool // see beginAnalysis

	busy sync.Mutex // held while a rehearsal or a step uses the private socket
	mu   struct {
		sync.Mutex
		rehearsal *rehearsal
	}
}

// Paths returns the data directory, the configuration file and the programs of the server. After a major upgrade they
// differ from those in the configuration.
func (a *Agent) Paths() pgupgrade.Paths { return a.server.Paths() }

// LogFile is like Paths for the key log_file.
func (a *Agent) LogFile() string { return a.server.LogFile() }

// LogFiles returns the files that have the recent server log, newest first.
func (a *Agent) LogFiles() []string { return a.server.LogFiles() }

// path returns the path of one of the upgrade's records.
func (k *upgradeKeeper) path(name string) string {
	return filepath.Join(pgupgrade.Directory(k.a.deps.DataDir), name)
}

// load reads the plan of an upgrade. If an earlier run of pgproxy has switched the server to the new major version,
// load makes the agent use that version's paths, because pgproxy.yaml may still have the old ones.
func (k *upgradeKeeper) load() error {
	p, err := pgupgrade.ReadPlan(k.a.deps.DataDir)
	k.a.server.UsePaths(p.Current(k.a.cfg.Paths()), p.CurrentLog(k.a.cfg.Paths(), k.a.cfg.LogFile))
	k.noteArchiveWork()
	return err
}

// files reads the records of the upgrade.
func (k *upgradeKeeper) files() (f plan.UpgradeFiles, err error) {
	p, err := pgupgrade.ReadPlan(k.a.deps.DataDir)
	if p == nil {
		return plan.UpgradeFiles{Known: err == nil}, err
	}
	if p.Switched && k.a.Paths() != p.Old {
		if f.Known, f.Switched = true, p.To; k.keepsOldData(p) {
			f.Kept = p.From
		}
		return f, nil
	}
	recorded, err := disk.ReadJSON[plan.UpgradeFiles](k.path("progress.json"))
	if recorded != nil {
		f = *recorded
	}
	f.Known, f.Prepared = err == nil, p.To
	return f, err
}

func (k *upgradeKeeper) record(f plan.UpgradeFiles) error {
	return disk.WriteJSON(k.path("progress.json"), f)
}

// host returns the means to upgrade to the given version. progress may be nil.
func (k *upgradeKeeper) host(version int, progress func(step string)) (*pgupgrade.Host, error) {
	p, err := pgupgrade.ReadPlan(k.a.deps.DataDir)
	live, connectErr := k.a.server.ConnConfig()
	if err = errors.Join(err, connectErr); err != nil {
		return nil, err
	}
	if p == nil || version != 0 && (p.To != version || p.Switched) {
		return nil, fmt.Errorf("the host is not prepared; run pgproxy upgrade prepare %d there", version)
	}
	startup, _ := k.a.server.Startup() // The agent reports this error when it starts the server.
	return &pgupgrade.Host{
		Plan: p, Dir: k.path(""), Live: live, Env: k.a.server.ProgramEnvironment(), Stop: local.StopPrivate, Progress: progress, Options: startup.Options,
		CopyConfiguration: func(to string) error { return copyConfiguration(p.Old.Data, to) },
	}, nil
}

// runStep runs a step of an upgrade, or what an upgrade adds to ActionCheckpoint.
func (k *upgradeKeeper) runStep(ctx context.Context, t *task) error {
	k.cancelRehearsal()
	k.busy.Lock()
	defer k.busy.Unlock()
	h, err := k.host(0, func(step string) { t.progress.set(0, step) })
	f, filesErr := k.files()
	if err = errors.Join(err, filesErr); err != nil {
		return err
	}
	switch t.step.Action {
	case plan.ActionCheckpoint:
		if f.Prepared != t.state.Upgrade.Version {
			return fmt.Errorf("the host is not prepared for PostgreSQL %d", t.state.Upgrade.Version)
		}
		if err := errors.Join(h.CheckCurrent(k.a.Paths()), checkShared(t.state, h.Plan), k.recordOldCommand(ctx)); err != nil {
			return err
		}
		return h.Create(ctx, k.circumstances(true)) // The operator has seen the slots, and each loss is reported.
	case plan.ActionConvert:
		return k.convert(ctx, t, h)
	case plan.ActionUndoConvert:
		return k.undo(ctx, t, h, f)
	default:
		if t.step.Back {
			return k.switchBack(ctx, t, h)
		}
		if t.state.Links(k.a.deps.Backend) {
			k.stopInOrder(ctx)
		}
		return k.switchVersion(ctx, h, f)
	}
}

// convert runs pg_upgrade and tests the result, within the operator's limit, which excludes the shutdown. After any
// failure, ActionUndoConvert is the next step.
func (k *upgradeKeeper) convert(ctx context.Context, t *task, h *pgupgrade.Host) error {
	f := plan.UpgradeFiles{Operation: t.step.Operation}
	if err := k.record(f); err != nil {
		return &finalError{err}
	}
	if standby := t.state.Upgrade.Link; standby != "" {
		h.StandbySlot = plan.SlotName(standby)
	}
	limit := t.state.Upgrade.MaxPause
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("the pause has reached its limit of %v", limit))
	defer cancel()
	err := k.a.server.EndLingering(ctx, k.a.cfg.StopTimeout) // The archiver may still have the last segments to archive.
	if err == nil {
		k.a.server.AwaitUnitStopped(ctx)
		err = k.skipOldWAL(h)
	}
	if err == nil {
		err = h.Link(ctx)
	}
	if err == nil {
		f.Linked = true
		err = k.record(f)
	}
	if err == nil {
		f.Result.SystemID, f.Result.Timeline, err = h.Verify(ctx)
	}
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if errors.Is(err, context.Canceled) {
		f.Result = cluster.Conversion{}
	} else if err != nil {
		f.Result = cluster.Conversion{Failed: err.Error()}
	}
	return errors.Join(err, k.record(f))
}

// undo ends a conversion that was not committed.
func (k *upgradeKeeper) undo(ctx context.Context, t *task, h *pgupgrade.Host, f plan.UpgradeFiles) (err error) {
	if f.Operation != t.step.Operation {
		f = plan.UpgradeFiles{Operation: t.step.Operation}
	}
	// The record on disk decides, because the step may be based on an earlier inspection.
	f.Result = cluster.Conversion{Failed: f.Result.Failed, SetAside: t.step.SetAside || f.Linked}
	if f.Result.SetAside {
		// The rebuild restores the saved configuration files.
		if err := k.a.saveCurrentConfiguration(); err != nil {
			return err
		}
		err = h.SetAside(ctx, f.Operation)
	} else {
		err = h.Undo(ctx)
	}
	if err != nil {
		return err
	}
	f.Undone = true
	return k.record(f)
}

// switchVersion makes the agent use the new version. A standby has no data directory afterward, and is rebuilt. The
// step can be repeated until its last write, the plan.
func (k *upgradeKeeper) switchVersion(ctx context.Context, h *pgupgrade.Host, f plan.UpgradeFiles) error {
	a := k.a
	if !f.Converted() {
		if err := a.server.StopInOrder(ctx); err != nil {
			return err
		}
		// The old value must not reappear in the new version's files.
		if err := a.restoreCommand.UndoStopped(h.Old.Data); err != nil {
			return err
		}
		if err := disk.Remove(k.path(pgupgrade.OldWALRecord)); err != nil { // from an attempt in which this was the primary
			return err
		}
	} else if err := k.install(h); err != nil {
		return err
	}
	if err := k.saveForDowngrade(); err != nil {
		return err
	}
	// A rebuild takes its configuration files from the saved copy.
	l := *a.server.Layout()
	if err := a.files.saveConfiguration(h.Old.Data, &local.Layout{}); err != nil {
		return err
	}
	l.DataDirectory, l.ConfigFile, l.HBAFile, l.IdentFile = h.New.Data, h.New.Config, h.Rewrite(l.HBAFile), h.Rewrite(l.IdentFile)
	l.Version, l.PrimaryOf, l.WALDirectory = h.To*10000, 0, h.NewWAL()
	if l.Startup != nil {
		l.Startup = &local.Startup{Environment: h.RewriteAll(l.Startup.Environment), Options: h.RewriteAll(l.Startup.Options)}
	}
	if err := errors.Join(h.ConvertFiles(a.files.configurationCopy()), a.shared.Convert(h.CarryOver), a.server.SaveLayout(l)); err != nil {
		return err
	}
	if err := k.holdArchiving(h, a.files.configurationCopy()); err != nil {
		return err
	}
	h.Switched = true
	if err := h.Write(a.deps.DataDir); err != nil {
		return err
	}
	a.server.UseLayout(&l)
	a.server.UsePaths(h.New, h.Rewrite(a.server.LogFile()))
	return nil
}

// install puts the converted data of the primary in place, and records the work that follows its start.
func (k *upgradeKeeper) install(h *pgupgrade.Host) error {
	if err := errors.Join(h.Install(), disk.Write(k.path("analyze"), nil)); err != nil {
		return err
	}
	if k.a.server.Layout().ArchiveMode == "off" {
		return nil
	}
	if err := k.holdArchiving(h, h.New.Data); err != nil {
		return err
	}
	// No server archives the named file, so only a base backup closes this hole.
	return k.a.archive.RecordHole(fmt.Sprintf("backups from before the upgrade to PostgreSQL %d cannot use the new WAL", h.To), "FFFFFFFF.history")
}

// run does the work that follows the start of an upgraded server, until ctx ends.
func (k *upgradeKeeper) run(ctx context.Context) {
	// A rehearsal's servers outlive a killed pgproxy.
	if h, err := k.host(0, nil); err == nil && k.busy.TryLock() {
		_ = h.ClearRehearsal(ctx) // The next rehearsal tries again, and reports an error.
		k.busy.Unlock()
	}
	for wait := inspectInterval; ; {
		if !sleep.For(ctx, wait) {
			return
		}
		wait = inspectInterval
		if k.noteArchiveWork(); !k.held.Load() && !k.oldWAL.Load() {
			k.failure.Store(nil) // pgproxy upgrade finish may have given up the WAL.
			if !disk.Exists(k.path("analyze")) {
				continue
			}
		}
		if !k.a.serverIdle() || k.a.local.Load().SystemID != k.a.deps.State().SystemID {
			continue
		}
		h, err := k.host(0, nil)
		if err == nil && h.Switched {
			err = k.beginArchiving(ctx, h)
			k.beginAnalysis(ctx, h)
		}
		if err != nil && ctx.Err() == nil {
			k.a.log.Warn("could not complete the work that follows the upgrade", "err", err)
			wait = archive.RetryInterval
		}
	}
}

// beginAnalysis runs analyze in the background, unless it is running. It can take hours, and archiving must be retried meanwhile.
func (k *upgradeKeeper) beginAnalysis(ctx context.Context, h *pgupgrade.Host) {
	if k.analyzing.CompareAndSwap(false, true) {
		k.a.background.Go(func() {
			defer k.analyzing.Store(false)
			if err := k.analyze(ctx, h); err != nil && ctx.Err() == nil {
				k.a.log.Warn("could not complete the analysis that follows the upgrade", "err", err)
			}
		})
	}
}

// report adds the remaining work of beginArchiving and its failure to l.
func (k *upgradeKeeper) report(l *cluster.Local) {
	l.ArchivingHeld, l.OldWALWaits = k.held.Load(), k.oldWAL.Load()
	if failure := k.failure.Load(); failure != nil {
		l.Trouble = *failure
	}
}
