package settings

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// This file keeps the shared settings from preventing a start. Only a start shows whether the server can run with a
// value, and it may come weeks after the change.

// GuardStart calls start, which starts the stopped server. It first writes the shared settings that need a restart.
// If start fails, it tries again with the values with which the server last started, and keeps those if that helps.
// It returns the first error if nothing helps.
func (k *Keeper) GuardStart(ctx context.Context, start func(retry bool) error) error {
	k.busy.Lock()
	defer k.busy.Unlock()
	if err := k.prepareStart(ctx); err != nil {
		k.deps.Log.Warn("could not write the shared settings before the start", "err", err)
	}
	failure := start(false)
	if failure == nil || ctx.Err() != nil || len(k.record.Started) == 0 {
		return failure
	}
	file, err := k.deps.AutoConf.Read()
	if err != nil {
		return failure
	}
	fallbacks := k.fallbacks(ctx, file)
	// Blame the values only if the failure repeats. The server may have been killed, or its port may have been in use.
	if len(fallbacks) > 0 && start(true) == nil {
		return nil
	}
	for _, previous := range fallbacks {
		k.deps.Log.Warn("the server has failed to start; retrying with the previous values of shared settings", "settings", previous.Names(), "err", failure)
		if err = k.deps.AutoConf.Write(k.deps.DataDir(), previous); err == nil {
			err = start(true)
		}
		if err == nil {
			k.rejectStart(file.Of(previous), failure)
			return nil
		}
		if err := k.deps.AutoConf.Write(k.deps.DataDir(), file.Of(previous)); err != nil || ctx.Err() != nil {
			return errors.Join(failure, err)
		}
	}
	return failure
}

// rejectStart records that the server has started only without the given entries.
func (k *Keeper) rejectStart(undone autoconf.Entries, failure error) {
	for name, entry := range undone {
		// The fallback has brought back a value that is no longer shared. It must leave when the rejection ends.
		if _, known := k.record.Own[name]; !known {
			k.record.Own[name] = entry
		}
	}
	doc := k.document()
	if doc != nil { // ALTER SYSTEM may have changed the spelling of a list
		undone = k.record.wanted(doc).Of(undone)
	}
	k.reject(doc, undone, cluster.RejectedStart, failure)
	if err := k.save(); err != nil {
		k.deps.Log.Warn("could not record the rejected settings", "err", err)
	}
	k.publish(0)
}

// prepareStart writes the changes that need a restart, so that a host that has missed them starts with them. The other
// changes wait for the running server, which can test a login with them.
func (k *Keeper) prepareStart(ctx context.Context) error {
	doc := k.document()
	if err := k.undoUnverified(ctx); err != nil || doc == nil {
		return err
	}
	file, err := k.deps.AutoConf.Read()
	if err != nil {
		return err
	}
	k.record.Postmaster = ""
	changes := k.observe(doc, file)
	if len(changes) > 0 {
		needsRestart, err := k.deps.RestartSettings(ctx)
		if err != nil {
			return err
		}
		maps.DeleteFunc(changes, func(name string, _ autoconf.Entry) bool { return !needsRestart[name] })
	}
	k.noteChange(file, changes)
	if err := k.save(); err != nil || len(changes) == 0 {
		return err
	}
	return k.deps.AutoConf.Write(k.deps.DataDir(), changes)
}

// fallbacks returns the sets of previous entries to try. It begins with the settings whose files the host lacks, and then
// with the other likely culprits, so that a harmless change of archive_command is not undone with them.
func (k *Keeper) fallbacks(ctx context.Context, file autoconf.Entries) []autoconf.Entries {
	all := maps.Clone(k.record.Started)
	maps.DeleteFunc(all, func(name string, was autoconf.Entry) bool {
		return autoconf.Same(name, file[name], was) || k.deps.AutoConf.Overridden(name)
	})
	needsRestart, _ := k.deps.RestartSettings(ctx) // after an error, the second set covers these settings
	likely := maps.Clone(all)
	maps.DeleteFunc(likely, func(name string, _ autoconf.Entry) bool {
		return !needsRestart[name] && !strings.HasPrefix(name, "ssl")
	})
	unusable, lacking := maps.Clone(all), k.lacking(file.Of(all), "")
	maps.DeleteFunc(unusable, func(name string, _ autoconf.Entry) bool { return lacking[name] == "" })
	sets := slices.DeleteFunc([]autoconf.Entries{unusable, likely, all}, func(e autoconf.Entries) bool { return len(e) == 0 })
	return slices.CompactFunc(sets, maps.Equal)
}

// confirmStart forgets the previous entries once the server has started with the current ones. A setting that the
// command line overrides, such as a limit that the agent has raised for a standby, has not been tested.
func (k *Keeper) confirmStart(ctx context.Context) error {
	if len(k.record.Started) == 0 {
		return nil
	}
	row, err := query.Row(ctx, k.deps.Conn, local.StartTimeQuery)
	if err != nil || row[0] == k.record.Postmaster {
		return err
	}
	overridden, err := query.Row(ctx, k.deps.Conn, "SELECT string_agg(lower(name), ' ') FROM pg_settings WHERE source = 'command line'")
	if err != nil {
		return err
	}
	maps.DeleteFunc(k.record.Started, func(name string, _ autoconf.Entry) bool { return !slices.Contains(strings.Fields(overridden[0]), name) })
	k.record.Postmaster = row[0]
	return nil
}
