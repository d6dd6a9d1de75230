// Package autoconf is the agent's only writer of postgresql.auto.conf.
//
// One lock orders the agent's own changes. It cannot exclude an operator's ALTER SYSTEM, so a running server's file
// is changed with that command too. The file is rewritten directly only if the server is stopped, refuses the
// command, or admits no session.
//
// An Override changes settings for a while, and puts the previous entries back even after a restart of the agent.
// Try and Revert test values that are meant to stay. Neither waits for the other: Try refuses an overridden setting,
// and Revert passes the entry of such a setting on to its Override.
package autoconf

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// ReloadTimeout limits the wait for a configuration reload to take effect.
const ReloadTimeout = 5 * time.Second

// Path returns the path of postgresql.auto.conf in the data directory dir.
func Path(dir string) string { return filepath.Join(dir, "postgresql.auto.conf") }

// File is postgresql.auto.conf of the local server. It is safe for concurrent use.
type File struct {
	dir  func() string
	conn query.Conn
	log  *slog.Logger
	// lock is full during each change of the file or of an Override's record. It is held across queries, and is a
	// channel so that a caller with a deadline can stop waiting.
	lock      chan struct{}
	overrides []*Override
}

// New returns the File in the data directory that dir returns. conn is a superuser connection to its server.
func New(dir func() string, conn query.Conn, log *slog.Logger) *File {
	return &File{dir: dir, conn: conn, log: log, lock: make(chan struct{}, 1)}
}

// locked calls change while it holds the lock.
func (f *File) locked(ctx context.Context, change func() error) error {
	select {
	case f.lock <- struct{}{}:
		defer func() { <-f.lock }()
		return change()
	case <-ctx.Done():
		return fmt.Errorf("wait for another change of postgresql.auto.conf: %w", ctx.Err())
	}
}

// Read returns the entries of the file. A missing file has none.
func (f *File) Read() (Entries, error) { return read(f.dir()) }

func read(dir string) (Entries, error) {
	values, err := pgconf.Read(Path(dir))
	all := make(Entries, len(values))
	for name, value := range values {
		all[name] = Value(value)
	}
	return all, err
}

// Write makes changes in the data directory dir, in which no server runs. dir may be a base backup, or belong to
// another major version.
func (f *File) Write(dir string, changes ...Entries) error {
	return f.locked(context.Background(), func() error { return rewrite(dir, changes...) })
}

// Replace calls install, which replaces all configuration files of a stopped server, and excludes other changes
// meanwhile.
func (f *File) Replace(install func() error) error { return f.locked(context.Background(), install) }

// rewrite edits the file directly, and keeps the lines of all other settings.
func rewrite(dir string, changes ...Entries) error {
	content, err := os.ReadFile(Path(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read settings: %w", err)
	}
	var b bytes.Buffer
	for line := range strings.Lines(string(content)) {
		name, _ := pgconf.ParseLine(line)
		if !slices.ContainsFunc(changes, func(e Entries) bool { _, changed := e[name]; return changed }) {
			b.WriteString(strings.TrimRight(line, "\r\n") + "\n")
		}
	}
	for _, group := range changes {
		for _, name := range group.Names() {
			if group[name].Set {
				b.WriteString(pgconf.FormatLine(name, group[name].Value))
			}
		}
	}
	if bytes.Equal(b.Bytes(), content) {
		return nil
	}
	return disk.WriteData(Path(dir), b.Bytes())
}

// Alter makes changes on the running server, in the order of the arguments. It does not reload the configuration.
func (f *File) Alter(ctx context.Context, changes ...Entries) error {
	return f.locked(ctx, func() error { return f.alter(ctx, changes...) })
}

// Apply is like Alter, but also requests a reload. Await waits for its effect.
func (f *File) Apply(ctx context.Context, changes ...Entries) error {
	return f.locked(ctx, func() error { return f.apply(ctx, changes...) })
}

func (f *File) apply(ctx context.Context, changes ...Entries) error {
	if err := f.alter(ctx, changes...); err != nil {
		return err
	}
	return f.reload(ctx)
}

func (f *File) reload(ctx context.Context) error {
	_, err := query.Row(ctx, f.conn, "SELECT pg_reload_conf()")
	return err
}

// alter uses ALTER SYSTEM. If the server rejects that command (allow_alter_system, from PostgreSQL 17 on), it rejects
// it for all users, so the file can safely be rewritten.
func (f *File) alter(ctx context.Context, changes ...Entries) error {
	for _, group := range changes {
		for _, name := range group.Names() {
			err := f.alterSystem(ctx, f.conn, name, group[name])
			// A more severe error means that the session has ended, not that the command is disallowed.
			if pg, refused := query.PgError(err); refused && pg.SeverityUnlocalized == "ERROR" {
				err = rewrite(f.dir(), Entries{name: group[name]})
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// Await waits until the running server shows the values in want. After ReloadTimeout it returns an error that wraps
// context.DeadlineExceeded. A session sees a new value only after the postmaster has reloaded it and has signaled
// the other processes.
func (f *File) Await(ctx context.Context, want ...Entries) error {
	ctx, cancel := context.WithTimeout(ctx, ReloadTimeout)
	defer cancel()
	for _, group := range want {
		for name, entry := range group {
			err := sleep.Until(ctx, func() (bool, error) {
				row, err := query.Row(ctx, f.conn, "SELECT current_setting("+sqlquote.Literal(name)+")")
				return err == nil && row[0] == entry.Value, err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
