package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// wakeWait is how long a promotion may take until the startup process is woken by a reload. Where its walreceiver has just ended,
	// it may have read the order and wait for wal_retrieve_retry_interval all the same, 5 s (xlogrecovery.c, WaitForWALToBecomeAvailable).
	wakeDelay = 50 * time.Millisecond
	// blockedWait is how long a promotion may take until it is looked for what holds it up.
	blockerCheckDelay = 200 * time.Millisecond
	// restoreWait is how long one restore_command may take meanwhile. The startup process may begin several, for a segment and for
	// histories, before it knows that it has none any more.
	restoreCommandTimeout = 3 * time.Second
)

// promote makes the standby a primary and waits until it is one. It waits for no
// checkpoint; one is asked for when the promotion is done. It asks in the session that is kept: the server may let nobody in
// any more.
func (a *Agent) promote(ctx context.Context, t *task) error {
	if _, err := query(ctx, &a.localConn, "SELECT 1"); err != nil { // it may have to be opened
		return fmt.Errorf("promote: %w", err)
	}
	if err := a.reserveRecordedTimeline(); err != nil {
		return err
	}
	a.markOldSegmentsDone()
	if chosen := t.state.Operation.Chosen; chosen != nil {
		if err := a.setSyncNames(ctx, chosen.Setting(t.state.Guarantee)); errors.Is(err, errCommandLine) { // better a primary than none
			a.log.Warn("commits do not wait for the standbys that pgproxy has chosen", "err", err)
		} else if err != nil {
			return fmt.Errorf("promote: %w", err)
		}
	} else if err := a.replaceOwnSyncName(ctx, t.state.Operation.Old); err != nil { // no reason not to have a primary
		a.log.Warn("synchronous_standby_names has this server, and commits may wait for it", "err", err)
	}
	if err := a.disableRestore(ctx); err != nil {
		a.log.Warn("the standby may wait for its archive", "err", err)
	}
	if err := a.confirm(ctx, t); err != nil { // all that takes time is done
		return err
	}
	for _, sql := range []string{
		// A paused replay would go on within a second only.
		"SELECT CASE WHEN pg_is_in_recovery() AND pg_is_wal_replay_paused() THEN pg_wal_replay_resume()::text END",
		"SELECT CASE WHEN pg_is_in_recovery() THEN pg_promote(false) END",
	} {
		row, err := query(ctx, &a.localConn, sql)
		if pg, ok := asPgError(err); ok && pg.Code == pgerrcode.ObjectNotInPrerequisiteState {
			continue // it is being promoted already, by the agent of before
		}
		if err != nil {
			return fmt.Errorf("promote: %w", err)
		}
		if row[0] == "f" {
			return errors.New("promote: the server could not be told")
		}
	}
	// It replays its log first, which may take long. The leader knows whether another one has as much.
	replayed, began, checkedAt, woken := "", time.Now(), time.Now(), false
	restores := make(map[int]time.Time)
	var sessions []string
	defer func() {
		if len(sessions) > 0 && a.deps.Ended != nil {
			a.background.Go(func() { a.deps.Ended(strings.Join(sessions, ", ")) })
		}
	}()
	err := pollUntil(ctx, func() (bool, error) {
		bounded, cancel := context.WithTimeout(ctx, promoteQueryTimeout)
		defer cancel()
		row, err := query(bounded, &a.localConn, "SELECT pg_is_in_recovery()")
		if err != nil || row[0] == "f" {
			return err == nil, err
		}
		if !stillWanted(t, a.deps.State(), a.deps.Backend) {
			return false, final("it was given up")
		}
		if !woken && time.Since(began) >= wakeDelay {
			woken = true
			if _, err := query(bounded, &a.localConn, "SELECT pg_reload_conf()"); err != nil {
				return false, err
			}
		}
		if time.Since(began) >= blockerCheckDelay {
			var names []string
			replayed, names, err = a.blockers(bounded, replayed, true)
			for _, name := range names {
				if !slices.Contains(sessions, name) { // else it has not ended yet
					a.log.Warn("ended because the replay waits for it, and the server is to become the primary", "session", name)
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
	a.startCheckpoint()
	return nil
}

// awaitOther has commits wait for the old primary where synchronous_standby_names has this server: one list for all, or one that came
// with a copy, would have it wait for itself for ever. The rest of the list stays as it is.
func (a *Agent) replaceOwnSyncName(ctx context.Context, old string) error {
	row, err := query(ctx, &a.localConn, "SHOW synchronous_standby_names")
	if err != nil {
		return err
	}
	names, err := cluster.ParseSyncNames(row[0])
	own := slices.IndexFunc(names.Names, a.isOwnName)
	if err != nil || own < 0 || slices.ContainsFunc(names.Names, func(n string) bool { return strings.EqualFold(n, old) }) {
		return nil
	}
	// In a list of other names than those of the configuration the old primary may be, too.
	if !strings.EqualFold(names.Names[own], a.deps.Backend) && len(names.Names) > names.Num {
		return nil
	}
	names.Names[own] = old
	a.log.Info("synchronous_standby_names has had this server, and gets the old primary instead", "before", row[0], "now", names.String())
	return a.alterSystem(ctx, []setting{{"synchronous_standby_names", names.String()}})
}

// skipRecorded makes the number of the recorded timeline one that the server has
// seen. A candidate that never followed the last primary would take it a second time;
// PostgreSQL takes the first number without a history file (xlog.c, findNewestTimeLine).
func (a *Agent) reserveRecordedTimeline() error {
	state := a.deps.State()
	if state.Timeline < 2 || len(state.History) == 0 {
		return nil
	}
	path := filepath.Join(a.dataDir(), "pg_wal", fmt.Sprintf("%08X.history", state.Timeline))
	if exists(path) {
		return nil
	}
	var text strings.Builder
	for _, f := range state.History {
		fmt.Fprintf(&text, "%d\t%s\tknown to the cluster\n", f.Timeline, f.End)
	}
	if err := writeFile(path, []byte(text.String())); err != nil {
		return fmt.Errorf("promote: %w", err)
	}
	return nil
}
