package settings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/text/conceal"
)

// This file changes shared settings on the running server. ALTER SYSTEM accepts values with which no session can
// start, so each change ends with new logins.

// rejectedError means that a change has failed because of its values.
type rejectedError struct {
	step    cluster.RejectionStep
	err     error
	secrets []string // values that err may quote
}

func (e *rejectedError) Unwrap() error { return e.err }

func (e *rejectedError) Error() string {
	text := e.err.Error()
	if pg, ok := query.PgError(e.err); ok {
		text = strings.Join(slices.DeleteFunc([]string{pg.Message, pg.Detail, pg.Hint}, func(s string) bool { return s == "" }), "; ")
	}
	if text = conceal.In(text, e.secrets...); e.step == cluster.RejectedLogin {
		return "logins fail with the new values: " + text
	}
	return text
}

// Check returns an error if the server cannot take the changed settings of doc. It changes nothing. It checks
// nothing if the server is not running.
func (k *Keeper) Check(ctx context.Context, doc *cluster.Shared) error {
	settings := doc.Settings()
	maps.DeleteFunc(settings, func(name, _ string) bool { return !slices.Contains(doc.Changed, cluster.PostgresPrefix+name) })
	if len(settings) == 0 || !k.deps.Idle() {
		return nil
	}
	row, err := query.Row(ctx, k.deps.Conn, "SELECT current_setting('allow_alter_system', true), "+local.LibraryDirectory)
	if err != nil {
		return err
	}
	if row[0] == "off" {
		return errors.New("the server has allow_alter_system = off")
	}
	for name, value := range settings {
		// The server looks for the libraries of local_preload_libraries in a subdirectory.
		if name == "shared_preload_libraries" || name == "session_preload_libraries" {
			err = errors.Join(err, pgconf.CheckLibraries(name, value, row[1]))
		}
	}
	return err
}

// Warnings returns what the operator should know before doc replaces the shared configuration. It returns nothing if
// the server is not running.
func (k *Keeper) Warnings(doc *cluster.Shared) []string {
	if k.document() == nil || !k.deps.Idle() {
		return nil
	}
	k.busy.Lock()
	defer k.busy.Unlock()
	// A file that cannot be read only costs the warning.
	own, err := pgconf.Read(k.deps.ConfigFile())
	file, fileErr := k.deps.AutoConf.Read()
	archives := func(doc *cluster.Shared) bool {
		entries, all := maps.Clone(file), maps.Clone(own)
		maps.Copy(entries, k.record.wanted(doc))
		for name, e := range entries {
			if e.Set {
				all[name] = e.Value
			}
		}
		return pgconf.Archives(all)
	}
	if err != nil || fileErr != nil || !archives(k.document()) || archives(doc) {
		return nil
	}
	return []string{"the values that remain stop WAL archiving; to keep it, share archive_mode and archive_command with pgproxy config set"}
}

// Try puts the settings of doc into effect on the running server, logs in, and undoes them again. It returns
// an error if the server rejects a value or a login.
func (k *Keeper) Try(ctx context.Context, doc *cluster.Shared) error {
	if k.status.Load() == nil || !k.deps.Idle() {
		return errors.New("the server is not running, or a failover or switchover is in progress")
	}
	k.busy.Lock()
	defer k.busy.Unlock()
	if err := k.undoUnverified(ctx); err != nil {
		return err
	}
	file, err := k.deps.AutoConf.Read()
	if changes := k.changes(doc, file); err == nil && len(changes) > 0 {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		err = k.change(ctx, changes, false)
	}
	return err
}

// change writes the entries, reloads, and logs in. It undoes them if one of these steps fails, or if keep is false.
func (k *Keeper) change(ctx context.Context, changes autoconf.Entries, keep bool) error {
	conn, err := k.deps.Connect(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, local.StartTimeQuery)
	if err != nil {
		return err
	}
	// A login that fails already says nothing about the new values.
	asMonitor := k.deps.Login != nil && k.deps.Login(ctx) == nil
	if err = k.write(ctx, conn, changes); err == nil {
		err = k.tryLogins(ctx, asMonitor)
	}
	if err != nil || !keep {
		if undoErr := k.undoUnverified(ctx); undoErr != nil {
			return fmt.Errorf("undo the shared settings: %w", undoErr)
		}
		return k.blame(ctx, conn, asMonitor, err)
	}
	k.noteChange(k.record.Unverified, changes)
	k.record.Unverified, k.record.Postmaster = nil, row[0]
	return k.save()
}

// write records the previous entries as unverified, writes the changes, and waits until the server has reloaded them.
func (k *Keeper) write(ctx context.Context, conn query.Conn, changes autoconf.Entries) error {
	err := k.deps.AutoConf.Try(ctx, conn, changes, func(previous autoconf.Entries) error {
		k.record.Unverified = previous
		err := k.save()
		if err != nil {
			k.record.Unverified = nil
		}
		return err
	})
	if pg, ok := query.PgError(err); ok && pg.SeverityUnlocalized == "ERROR" && !isPassing(err) {
		return &rejectedError{cluster.RejectedValue, err, pgconf.Secrets(values(changes))}
	}
	if err != nil {
		return err
	}
	before, err := query.Row(ctx, conn, "SELECT extract(epoch FROM pg_conf_load_time()), pg_reload_conf()")
	if err != nil {
		return err
	}
	// The postmaster reloads before it signals the sessions.
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	err = sleep.Until(ctx, func() (bool, error) {
		now, err := query.Row(ctx, conn, "SELECT extract(epoch FROM pg_conf_load_time())")
		return err == nil && now[0] != before[0], err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("the server does not reload its configuration files; see the server log")
	}
	return err
}

// tryLogins logs in as the agent and, if asMonitor is true, over the network as the monitor role.
func (k *Keeper) tryLogins(ctx context.Context, asMonitor bool) error {
	conn, err := k.deps.Connect(ctx)
	if err == nil {
		if query.Close(conn); asMonitor {
			err = k.deps.Login(ctx)
		}
	}
	if err == nil || ctx.Err() != nil || isPassing(err) {
		return err
	}
	return &rejectedError{step: cluster.RejectedLogin, err: err}
}

// blame returns the error of a change that has been undone. A failed login counts against the values only if the same
// server, on which conn is open, accepts logins again without them.
func (k *Keeper) blame(ctx context.Context, conn query.Conn, asMonitor bool, failure error) error {
	rejected, ok := errors.AsType[*rejectedError](failure)
	if !ok || rejected.step != cluster.RejectedLogin {
		return failure
	}
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	err := sleep.Until(ctx, func() (bool, error) {
		works := k.tryLogins(ctx, asMonitor) == nil
		_, err := conn.Run(ctx, "SELECT")
		return works && err == nil, err
	})
	if err != nil {
		return rejected.err
	}
	return failure
}

// isPassing reports whether an error comes from the load or the state of the server, and not from a setting.
func isPassing(err error) bool {
	if pg, ok := query.PgError(err); ok {
		return pgerrcode.IsInsufficientResources(pg.Code) || pgerrcode.IsOperatorIntervention(pg.Code) || pg.Code == pgerrcode.IOError
	}
	return local.StateOf(err) != cluster.ServerStarting || errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED)
}

// undoUnverified puts back the entries of a change that has not been verified. It needs no session.
func (k *Keeper) undoUnverified(ctx context.Context) error {
	if len(k.record.Unverified) == 0 {
		return nil
	}
	if err := k.deps.AutoConf.Revert(ctx, k.record.Unverified); err != nil {
		return err
	}
	k.record.Unverified = nil
	return k.save()
}
