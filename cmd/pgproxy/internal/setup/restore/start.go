package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// This file starts the server of an attempt, and waits until it has come to rest.

// attemptOptions keep clients and the archive away from an attempt, and make its log readable for checkPaused. With an
// empty archive_command, the server keeps its WAL for the next start. The long retry interval lets it rest at the end of
// the WAL, however slow restore_command is.
const attemptOptions = " -c listen_addresses= -c archive_command= -c archive_cleanup_command= -c primary_conninfo= -c hot_standby=on" +
	" -c recovery_min_apply_delay=0 -c max_logical_replication_workers=0 -c default_transaction_read_only=on -c lock_timeout=5s" +
	" -c logging_collector=off -c log_destination=stderr -c log_min_messages=warning -c log_error_verbosity=default -c lc_messages=C" +
	" -c wal_retrieve_retry_interval=7d"

var (
	// lowerLimit matches PostgreSQL's message about a limit that was higher when the WAL was written.
	lowerLimit = regexp.MustCompile(`(\w+) = \d+ is a lower setting than on the \w+ server.*its value was (\d+)`)
	stoppedAt  = regexp.MustCompile(`recovery stopping .*`)
)

func (r *Command) attemptLog() string { return r.server.ReadLog(r.server.AgentFile(attemptLogFile), 0) }

// startAttempt starts the server, and waits until reached returns nil. It raises each limit that the WAL needs.
func (r *Command) startAttempt(ctx context.Context, reached func(context.Context) error) error {
	s, log := r.server, r.server.AgentFile(attemptLogFile)
	if err := s.ReadUsualStart(); err != nil {
		return err
	}
	options := s.StartOptions(ctx) + attemptOptions
	if s.Version >= 15 {
		options += " -c archive_library="
	}
	for {
		if err := errors.Join(s.StopCompletely(ctx), s.Owner.WriteFile(log, nil, 0o600)); err != nil {
			return err
		}
		if err := s.Launch(ctx, options, log); err != nil {
			return err
		}
		var startup startupWatch
		err := s.AwaitRunning(ctx, dialog.Forever, func(ctx context.Context) error {
			if lowerLimit.MatchString(r.attemptLog()) {
				return nil
			}
			err := reached(ctx)
			if errors.Is(err, errNoLogin) && startup.rests(s.Server) {
				return r.explainRest(ctx, err)
			}
			return err
		})
		limit := lowerLimit.FindStringSubmatch(r.attemptLog())
		switch {
		case ctx.Err() != nil:
			return errors.New("the command was interrupted, and the recovery continues; run it again")
		case limit != nil:
			r.Printf("restarting with %s = %s, which the WAL needs\n", limit[1], limit[2])
			options += " -c " + limit[1] + "=" + limit[2]
		case err != nil:
			return fmt.Errorf("PostgreSQL is %w; see %s%s", err, log, host.ServerErrors(r.attemptLog()))
		default:
			return nil
		}
	}
}

// restPeriod is how long a startup process must sleep to count as waiting for WAL.
const restPeriod = 3 * time.Second

// A startupWatch observes a server that answers no query yet.
type startupWatch struct {
	meter   pgproc.Meter
	wakeups uint64
	since   time.Time // since when the startup process has not run
}

// rests reports whether the startup process has neither worked nor run restore_command for restPeriod.
func (w *startupWatch) rests(s *host.Server) bool {
	if wakeups, asleep := pgproc.Asleep(readProgress(s, &w.meter).StartupPID); !asleep || wakeups != w.wakeups {
		w.wakeups, w.since = wakeups, time.Now()
	}
	return time.Since(w.since) >= restPeriod
}

// explainRest returns the reason why an attempt has come to rest without admitting a login.
func (r *Command) explainRest(ctx context.Context, login error) error {
	s := r.server
	if strings.Contains(r.attemptLog(), "is ready to accept read") {
		if ctx.Err() != nil { // The login was merely slow.
			return login
		}
		return fmt.Errorf("%w: %w", dialog.ErrGaveUp, login)
	}
	from, parseErr := cluster.ParseLSN(cmp.Or(backupStart(s.Server), s.ControlField(ctx, host.ControlRedo)))
	along, err := r.recovery(ctx)
	if err = errors.Join(parseErr, err); err == nil {
		err = s.Owner.As(func() error {
			return errors.New("it lacks WAL that the backup itself needs; the first missing file is " + along.FirstAbsent(from))
		})
	}
	return fmt.Errorf("%w: %w", dialog.ErrGaveUp, err)
}

var (
	errNoLogin  = errors.New("the server accepts no connections")
	errPromoted = fmt.Errorf("%w: it has ended the recovery without a pause", dialog.ErrGaveUp)
)

// checkPaused returns an error unless the attempt has reached its target, or finds no further WAL.
func (r *Command) checkPaused(ctx context.Context) error {
	event, err := r.server.SQL(ctx, "postgres", `SELECT CASE WHEN NOT pg_is_in_recovery() THEN 'promoted'
		ELSE (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup') END`)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", errNoLogin, err)
	case event == "promoted":
		return errPromoted
	case event == "RecoveryRetrieveRetryInterval", event == "RecoveryPause" && stoppedAt.MatchString(r.attemptLog()):
		return nil
	case event == "RecoveryPause":
		return fmt.Errorf("%w: it has paused, and its log does not show that it has reached a target", dialog.ErrGaveUp)
	}
	return errors.New(r.server.LastCommit(ctx))
}

func (r *Command) checkPausedOrPromoted(ctx context.Context) error {
	if err := r.checkPaused(ctx); !errors.Is(err, errPromoted) {
		return err
	}
	return nil
}
