package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/internal/synchronous"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// wakeDelay is how long a promotion may take before the agent wakes the startup process with a reload. If
	// the WAL receiver has just exited, the startup process can see the promotion request and still sleep for
	// wal_retrieve_retry_interval, 5 s by default (WaitForWALToBecomeAvailable in xlogrecovery.c).
	wakeDelay = 50 * time.Millisecond
	// blockerCheckDelay is how long a promotion may take before the agent checks what is blocking it.
	blockerCheckDelay = 200 * time.Millisecond
	// restoreCommandTimeout is how long one run of restore_command may take during a promotion. The startup
	// process may run the command several times, for a segment and for history files, before it notices that
	// the setting was emptied.
	restoreCommandTimeout = 3 * time.Second
)

// promote promotes the standby and waits until it is a primary. It then starts a checkpoint in the
// background. It uses the persistent connection, because the server may no longer accept new logins.
func (a *Agent) promote(ctx context.Context, t *task) error {
	// Open the persistent connection if necessary.
	if _, err := query.Row(ctx, a.server.Conn, "SELECT 1"); err != nil {
		return fmt.Errorf("promote: %w", err)
	}
	if err := a.reserveTimelines(t.timeline); err != nil {
		return fmt.Errorf("promote: %w", err)
	}
	a.archive.MarkOldSegmentsDone()
	// With auto, the new primary returns to the operator's list at once, so that list must not wait for the server itself.
	if chosen := t.state.Operation.Chosen; chosen != nil && (!chosen.Rule.Auto || !a.synchronous.HasOperatorNames()) {
		// Promote even if the command line prevents setting synchronous_standby_names. A primary without the
		// chosen synchronous standbys is better than no primary.
		if err := a.synchronous.SetNames(ctx, chosen.Setting(t.state.Guarantee)); errors.Is(err, synchronous.ErrCommandLine) {
			a.log.Warn("promoting anyway; commits will not wait for the standbys that pgproxy has chosen", "err", err)
		} else if err != nil {
			return fmt.Errorf("promote: %w", err)
		}
	} else if err := a.replaceOwnSyncName(ctx, t.state.Operation.Old); err != nil {
		// A failure here must not prevent the promotion.
		a.log.Warn("could not remove this server from its own synchronous_standby_names; commits may block", "err", err)
	}
	if err := a.disableRestore(ctx); err != nil {
		a.log.Warn("could not disable restore_command; it may delay the standby", "err", err)
	}
	if err := a.guardEndCommand(ctx); err != nil {
		a.log.Warn("could not guard recovery_end_command; its failure would prevent the promotion", "err", err)
	}
	slots := t.state.Operation.Slots
	if slots != nil {
		// A failover never waits for a logical slot.
		if err := a.logical.PreparePromotion(ctx, slots); err != nil {
			a.log.Warn("could not prepare the logical slots for the promotion", "err", err)
		}
	}
	a.beforeServing(ctx)
	// Ask the leader for confirmation only after the slow preparations, so that it is still fresh at the
	// promotion.
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	for _, sql := range []string{
		// Resume a paused replay explicitly. The promotion would resume it too, but up to a second later.
		"SELECT CASE WHEN pg_is_in_recovery() AND pg_is_wal_replay_paused() THEN pg_wal_replay_resume()::text END",
		"SELECT CASE WHEN pg_is_in_recovery() THEN pg_promote(false) END",
	} {
		row, err := query.Row(ctx, a.server.Conn, sql)
		if pg, ok := query.PgError(err); ok && pg.Code == pgerrcode.ObjectNotInPrerequisiteState {
			// Recovery is ending, because a previous agent process has already started the promotion.
			continue
		}
		if err != nil {
			return fmt.Errorf("promote: %w", err)
		}
		if row[0] == "f" {
			return errors.New("promote: pg_promote returned false")
		}
	}
	// The server first replays its remaining WAL, which can take a long time. There is no overall timeout
	// here: the leader knows whether another standby has as much WAL, and decides whether to give up.
	replayed, began, checkedAt, woken := "", time.Now(), time.Now(), false
	restores := make(map[int]time.Time)
	var sessions []string
	defer func() {
		if len(sessions) > 0 && a.deps.Ended != nil {
			a.background.Go(func() { a.deps.Ended(strings.Join(sessions, ", ")) })
		}
	}()
	err := sleep.Until(ctx, func() (bool, error) {
		bounded, cancel := context.WithTimeout(ctx, promoteQueryTimeout)
		defer cancel()
		row, err := query.Row(bounded, a.server.Conn, "SELECT pg_is_in_recovery()")
		if err != nil || row[0] == "f" {
			return err == nil, err
		}
		if !stillWanted(t, a.deps.State(), a.deps.Backend) {
			return false, final("the leader has abandoned the promotion")
		}
		if !woken && time.Since(began) >= wakeDelay {
			woken = true
			if _, err := query.Row(bounded, a.server.Conn, "SELECT pg_reload_conf()"); err != nil {
				return false, err
			}
		}
		if time.Since(began) >= blockerCheckDelay {
			var names []string
			replayed, names, err = a.blockers(bounded, replayed, true)
			for _, name := range names {
				// Log each session once. A session is returned again until it has finished terminating.
				if !slices.Contains(sessions, name) {
					a.log.Warn("terminated a session that blocked WAL replay during the promotion", "session", name)
					sessions = append(sessions, name)
				}
			}
		}
		if err == nil && time.Since(checkedAt) >= blockerCheckDelay {
			checkedAt, err = time.Now(), a.killHungRestore(bounded, restores)
		}
		return false, err
	})
	if err != nil {
		return fmt.Errorf("promote: %w", err)
	}
	if slots != nil {
		if err := a.logical.DropUnproven(ctx, slots.Lose); err != nil {
			a.log.Warn("could not drop the copies of lost logical slots; retrying", "err", err)
		}
	}
	a.startCheckpoint()
	return nil
}

// replaceOwnSyncName replaces this server's name in synchronous_standby_names with the name of the old
// primary, unless the list may already contain that server. The list can contain this server if all servers
// share one list, or if it came with a base backup. Commits would then wait forever for the primary itself.
// The rest of the list is unchanged.
func (a *Agent) replaceOwnSyncName(ctx context.Context, old string) error {
	row, err := query.Row(ctx, a.server.Conn, "SHOW synchronous_standby_names")
	if err != nil {
		return err
	}
	names, err := cluster.ParseSyncNames(row[0])
	own := slices.IndexFunc(names.Names, a.isOwnName)
	if err != nil || own < 0 || slices.ContainsFunc(names.Names, func(n string) bool { return strings.EqualFold(n, old) }) {
		return nil
	}
	// If the list does not use backend names, it may already contain the old primary under another name.
	if !strings.EqualFold(names.Names[own], a.deps.Backend) && len(names.Names) > names.Num {
		return nil
	}
	names.Names[own] = old
	a.log.Info("replacing this server with the old primary in synchronous_standby_names", "before", row[0], "now", names.String())
	return a.server.AutoConf.Apply(ctx, autoconf.Set("synchronous_standby_names", names.String()))
}
