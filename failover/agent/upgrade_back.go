package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// This file returns a host to the old version, after an operator has given up a committed upgrade (S14).

// These records have the agent's own files as they were before the switch to the new version.
const (
	oldLayoutRecord   = "old_server.json"
	oldSettingsRecord = "old_shared_settings.json"
)

// saveForDowngrade writes the records for switchBack. A repeated switch keeps those of its first attempt.
func (k *upgradeKeeper) saveForDowngrade() error {
	if disk.Exists(k.path(oldLayoutRecord)) {
		return nil
	}
	if err := k.a.shared.Export(k.path(oldSettingsRecord)); err != nil {
		return err
	}
	return disk.WriteJSON(k.path(oldLayoutRecord), k.a.server.Layout())
}

// keepsOldData reports whether a host that has switched to the new version could start a standby on its old data. A
// base backup never touches the old data directory, but it replaces the tablespaces, which both versions use.
func (k *upgradeKeeper) keepsOldData(p *pgupgrade.Plan) bool {
	s, err := k.a.files.swap()
	switch {
	case err != nil || !disk.Exists(filepath.Join(p.Old.Data, "standby.signal")) || !disk.Exists(k.path(oldLayoutRecord)):
		return false
	case pgupgrade.Disabled(p.Old.Data), s != nil && s.LinkedFrom != "" && s.Phase != swapCopying:
		return false
	case s == nil:
		return !disk.Exists(filepath.Join(p.New.Data, "PG_VERSION"))
	}
	tablespace := func(dir string) bool {
		return dir != s.Dirs[len(s.Dirs)-1] && (p.NewWAL() == "" || dir != disk.Resolve(p.NewWAL()))
	}
	return !slices.ContainsFunc(s.Dirs, tablespace) || s.Phase == swapCopying && !s.InPlace
}

// switchBack makes the agent use the old version again. It sets the new version's data aside, and the old one's too if
// no standby can start on that. The step can be repeated until it has written the plan.
func (k *upgradeKeeper) switchBack(ctx context.Context, t *task, h *pgupgrade.Host) error {
	a, id := k.a, t.state.Upgrade.ID
	l, err := disk.ReadJSON[local.Layout](k.path(oldLayoutRecord))
	if l == nil {
		return errors.Join(fmt.Errorf("read %s: the host has no record of the old server", k.path(oldLayoutRecord)), err)
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.server.StopHard(ctx); err != nil {
		return err
	}
	if disk.Exists(h.Old.Data) { // A rebuild takes its configuration files from the saved copy.
		if err := a.files.saveConfiguration(h.Old.Data, &local.Layout{}); err != nil {
			return err
		}
	}
	f := plan.UpgradeFiles{Operation: id, Undone: true, Result: cluster.Conversion{SetAside: t.step.SetAside || !k.keepsOldData(h.Plan)}}
	if err := errors.Join(a.files.unmark(h.New.Data), h.Abandon(ctx, id, !f.Result.SetAside)); err != nil {
		return err
	}
	if err := k.forgetNewVersion(); err != nil {
		return err
	}
	l.PrimaryOf, h.Switched = 0, false
	if err := errors.Join(k.record(f), a.shared.Import(k.path(oldSettingsRecord)), a.server.SaveLayout(*l)); err != nil {
		return err
	}
	if err := h.Write(a.deps.DataDir); err != nil {
		return err
	}
	a.server.UseLayout(l)
	a.server.UsePaths(h.Old, h.Reversed().Rewrite(a.server.LogFile()))
	return disk.Remove(k.path(oldLayoutRecord))
}

// forgetNewVersion removes an unfinished copy of the new version, and the records of the work that was left for it.
func (k *upgradeKeeper) forgetNewVersion() error {
	a := k.a
	s, err := a.files.swap()
	if s != nil && s.Phase != swapDone {
		err = a.removeNewDirs(s)
	}
	if err != nil {
		return err
	}
	for _, record := range []string{pgupgrade.OldWALRecord, pgupgrade.ArchivingRecord, "analyze"} {
		err = errors.Join(err, disk.Remove(k.path(record)))
	}
	return errors.Join(err, a.files.setSwap(nil), disk.Remove(a.files.path(replayRecord)), a.files.setFenced(false), a.archive.ForgetHole())
}
