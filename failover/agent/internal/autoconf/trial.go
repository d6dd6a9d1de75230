package autoconf

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// Try makes changes that Revert may have to undo, with ALTER SYSTEM on conn. It first passes the previous entries to
// record. Unlike Alter, it takes an error of that command as final. It does not reload the configuration.
func (f *File) Try(ctx context.Context, conn query.Conn, changes Entries, record func(previous Entries) error) error {
	return f.locked(ctx, func() error {
		names := changes.Names()
		if i := slices.IndexFunc(names, f.Overridden); i >= 0 {
			return fmt.Errorf("the agent has changed %s temporarily", names[i])
		}
		file, err := f.Read()
		if err != nil {
			return err
		}
		if err := record(file.Of(changes)); err != nil {
			return err
		}
		for _, name := range names {
			if err := f.alterSystem(ctx, conn, name, changes[name]); err != nil {
				return err
			}
		}
		return nil
	})
}

// Revert puts back the entries that Try has recorded, and makes a running server reload them. It works in any state
// of the server, and also after ctx has ended, because the tried values may prevent every login.
func (f *File) Revert(ctx context.Context, previous Entries) error {
	ctx = context.WithoutCancel(ctx)
	return f.locked(ctx, func() error {
		changes, err := f.passToOverrides(previous)
		if err != nil {
			return err
		}
		dir := f.dir()
		// A rebuild waits for an empty directory, and then installs the saved configuration files.
		if !disk.Exists(filepath.Join(dir, "PG_VERSION")) {
			return nil
		}
		pid, pidErr := datadir.Postmaster(dir)
		if pid != 0 {
			if err = f.revertInSession(ctx, changes); err == nil {
				return nil
			}
			f.log.Warn("could not undo settings with ALTER SYSTEM; editing postgresql.auto.conf instead", "settings", changes.Names(), "err", err)
		}
		if err := errors.Join(rewrite(dir, changes), pidErr); err != nil || pid == 0 {
			return err
		}
		return datadir.Signal(pid, syscall.SIGHUP)
	})
}

// passToOverrides returns the entries that no Override covers. An Override that began during the trial has recorded
// the tried value, so it gets the previous entry instead, and writes that when it ends.
func (f *File) passToOverrides(previous Entries) (rest Entries, err error) {
	rest = maps.Clone(previous)
	for name, entry := range previous {
		o := f.overrideOf(name)
		if o == nil {
			continue
		}
		recorded, err := o.load()
		if err != nil {
			return nil, err
		}
		if _, has := recorded[name]; has {
			recorded[name] = entry
			delete(rest, name)
			if err := o.save(recorded); err != nil {
				return nil, err
			}
		}
	}
	return rest, nil
}

// revertInSession applies the entries that differ from the file. The server would refuse the others if it has
// refused their change, for example because it does not know the name.
func (f *File) revertInSession(ctx context.Context, previous Entries) error {
	ctx, cancel := context.WithTimeout(ctx, ReloadTimeout)
	defer cancel()
	file, err := f.Read()
	if err != nil {
		return err
	}
	changes := maps.Clone(previous)
	maps.DeleteFunc(changes, func(name string, entry Entry) bool { return file[name] == entry })
	if err := f.alter(ctx, changes); err != nil {
		return err
	}
	if file, err = f.Read(); err != nil {
		return err
	}
	for name, entry := range changes {
		// ALTER SYSTEM has spelled a list in its own way. The server would take that for a change that needs a restart.
		if entry.Set && file[name] != entry {
			if err := f.appendEntry(ctx, f.conn, name, entry); err != nil {
				return err
			}
		}
	}
	return f.reload(ctx)
}
