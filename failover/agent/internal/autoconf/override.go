package autoconf

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// Override replaces the entries of some settings for a while. It is active as long as its record exists, a file that
// holds the previous entries.
type Override struct {
	file   *File
	record string
	names  []string
}

// NewOverride returns an Override for the named settings, with the path of its record. Create all overrides before
// any other use of f.
func (f *File) NewOverride(record string, names ...string) *Override {
	o := &Override{file: f, record: record, names: names}
	f.overrides = append(f.overrides, o)
	return o
}

// Overridden reports whether an active Override covers a setting.
func (f *File) Overridden(name string) bool { return f.overrideOf(name) != nil }

func (f *File) overrideOf(name string) *Override {
	for _, o := range f.overrides {
		if slices.Contains(o.names, name) && o.Active() {
			return o
		}
	}
	return nil
}

// Active reports whether the previous entries have yet to be put back.
func (o *Override) Active() bool { return disk.Exists(o.record) }

// Previous returns the entry that one of the settings has without the Override, whether or not that is active.
func (o *Override) Previous(ctx context.Context, name string) (entry Entry, err error) {
	err = o.file.locked(ctx, func() error {
		entries, err := o.load()
		if entries == nil && err == nil {
			entries, err = o.file.Read()
		}
		entry = entries[name]
		return err
	})
	return entry, err
}

// Set records the previous entries, makes the changes on the running server, and requests a reload.
func (o *Override) Set(ctx context.Context, changes Entries) error {
	return o.set(ctx, o.file.dir(), changes, func() error { return o.file.apply(ctx, changes) })
}

// SetStopped is like Set for the data directory dir, in which no server runs.
func (o *Override) SetStopped(dir string, changes Entries) error {
	return o.set(context.Background(), dir, changes, func() error { return rewrite(dir, changes) })
}

func (o *Override) set(ctx context.Context, dir string, changes Entries, write func() error) error {
	return o.file.locked(ctx, func() error {
		// Keep an existing record, because the file may already have the overriding values.
		if !o.Active() {
			file, err := read(dir)
			if err != nil {
				return err
			}
			if err := o.save(file.Of(changes)); err != nil {
				return err
			}
		}
		return write()
	})
}

// Undo puts the previous entries back on the running server, and requests a reload. It does nothing unless the
// Override is active, which it remains after an error.
func (o *Override) Undo(ctx context.Context) error {
	return o.undo(ctx, func(previous Entries) error { return o.file.apply(ctx, previous) })
}

// UndoStopped is like Undo for the data directory dir, in which no server runs.
func (o *Override) UndoStopped(dir string) error {
	return o.undo(context.Background(), func(previous Entries) error { return rewrite(dir, previous) })
}

func (o *Override) undo(ctx context.Context, write func(previous Entries) error) error {
	// The periodic calls need not wait for the lock.
	if !o.Active() {
		return nil
	}
	return o.file.locked(ctx, func() error {
		previous, err := o.load()
		if previous == nil {
			return err
		}
		if err := write(previous); err != nil {
			return fmt.Errorf("restore %s: %w", strings.Join(previous.Names(), " and "), err)
		}
		return disk.Remove(o.record)
	})
}

// save writes the record. That of a single setting holds the bare Entry.
func (o *Override) save(previous Entries) error {
	if len(o.names) == 1 {
		return disk.WriteJSON(o.record, previous[o.names[0]])
	}
	return disk.WriteJSON(o.record, previous)
}

// load reads the record. It returns nil if there is none.
func (o *Override) load() (Entries, error) {
	if len(o.names) == 1 {
		previous, err := disk.ReadJSON[Entry](o.record)
		if previous == nil {
			return nil, err
		}
		return Entries{o.names[0]: *previous}, nil
	}
	previous, err := disk.ReadJSON[Entries](o.record)
	if previous == nil {
		return nil, err
	}
	return *previous, nil
}
