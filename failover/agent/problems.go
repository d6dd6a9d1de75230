package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// problemQuery reads the conditions that prevent clients from writing on a primary, or soon will. The last
// two columns concern WAL archiving.
const problemQuery = query.Quietly + `SELECT
	(SELECT setting::boolean FROM pg_file_settings WHERE name = 'default_transaction_read_only' AND applied) AND NOT ` + local.WritableRole + `,
	current_setting('synchronous_standby_names'),
	(SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - interval '10 s'),
	(SELECT string_agg(application_name, chr(10)) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')),
	(SELECT last_failed_wal FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity') AND current_setting('archive_mode') <> 'off'),
	current_setting('archive_mode') <> 'off' AND pg_postmaster_start_time() < clock_timestamp() - interval '30 s'`

// settingsQuery returns the changed settings that need a restart, except recovery targets and settings that
// the command line overrides. pending_restart alone stays set after a change has been undone. The query also returns
// whether synchronous_commit is remote_apply for the server, a database or a role. It cannot use current_setting for
// that, because the agent's connection overrides the value.
const settingsQuery = query.Quietly + `SELECT (SELECT string_agg(name, ', ' ORDER BY name) FROM pg_settings WHERE pending_restart AND name IN (` + pendingQuery + `)),
	EXISTS (SELECT FROM pg_file_settings WHERE name = 'synchronous_commit' AND applied AND lower(setting) = 'remote_apply')
	OR EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) s WHERE lower(s) = 'synchronous_commit=remote_apply')`

const (
	// archiveDelayThreshold is how long WAL may wait for a working archiver before the agent reports a
	// problem.
	archiveDelayThreshold = 5 * time.Minute
	// replayStallThreshold is how long a standby may have WAL without replaying any before the agent reports
	// a problem.
	replayStallThreshold = 2 * time.Minute
)

// problemFinder detects the problems of the local server that need an operator.
type problemFinder struct {
	a *Agent

	// found holds the problems that housekeeping last found on the server. It is nil until the first
	// check.
	found atomic.Pointer[[]cluster.LocalProblem]
	// spaceUsers holds the value of cluster.Local.SpaceUsers. It is nil until the first check.
	spaceUsers atomic.Pointer[[]string]
	// newLogin holds the value of cluster.Local.NewLogin. It is nil if no login is being tested.
	newLogin atomic.Pointer[string]
	// settings holds the compared settings as of the last check. It is nil until then.
	settings atomic.Pointer[comparedSettings]
	// rules holds the server's rules. It is nil until extensionChecker.run has first read them.
	rules atomic.Pointer[comparedRules]
	// readOnly and remoteApply cache the values that the agent reports to the leader as
	// cluster.Local.ReadOnly and RemoteApply. The periodic housekeeping run updates them.
	readOnly, remoteApply atomic.Bool

	// Only the housekeeping goroutine uses the fields below.
	commitLevel         commitLevel
	overrides           overrides
	lastSettingProblems []cluster.Problem // last successful result of settingProblems
	replayProgress      replayProgress    // how far a standby has replayed
	// reportedArchiveDelay is the archiving delay that was last reported for a primary, or 0 if none is
	// reported.
	reportedArchiveDelay time.Duration
}

// report adds the results of the last check to the report l.
func (f *problemFinder) report(l *cluster.Local) {
	l.RemoteApply, l.ReadOnly = f.remoteApply.Load(), l.Server == cluster.ServerPrimary && f.readOnly.Load()
	if settings := f.settings.Load(); settings != nil {
		l.Settings = settings.earlier
		if rules := f.rules.Load(); rules != nil && settings.more != nil {
			l.MoreSettings = settings.more.With(rules.digests)
		}
	}
	l.HostChecked = f.a.extensions.checked.Load() // before the lists, which are stored first
	if missing := f.a.extensions.missing.Load(); missing != nil {
		l.MissingExtensions = *missing
	}
	l.Unmet, l.NewLogin = *cmp.Or(f.a.extensions.unmet.Load(), new([]cluster.HostNeed)), *cmp.Or(f.newLogin.Load(), new(string))
	l.Dictionaries = *cmp.Or(f.a.extensions.dictionaries.Load(), new(cluster.Values))
	l.SpaceUsers = *cmp.Or(f.spaceUsers.Load(), new([]string))
	if found := f.found.Load(); found != nil {
		switch l.Server {
		case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerUnknown, cluster.ServerHung:
			// Keep reporting the last known problems even if the server cannot be queried at the moment.
			l.Problems = *found
		case cluster.ServerMissing, cluster.ServerStopped, cluster.ServerStarting, cluster.ServerBusy:
		}
	}
}

// forget discards the results of the last check. They are outdated after a restart, which applies new settings.
func (f *problemFinder) forget() {
	f.found.Store(nil)
	f.settings.Store(nil)
	f.newLogin.Store(nil)
}

// find detects the problems of the running server that no step of the agent resolves, and stores them
// for the report.
func (f *problemFinder) find(ctx context.Context, s *inspection) error {
	primary := s.State == cluster.ServerPrimary
	var all []cluster.LocalProblem
	add := func(kind cluster.ProblemKind, detail string) {
		all = append(all, cluster.LocalProblem{Kind: kind.String(), Detail: detail})
	}
	full, _ := disk.Full(datadir.Tablespaces(f.a.server.DataDir()), 0)
	// Report a full tablespace here, because the test writes that detect other write failures do not touch
	// tablespaces.
	if full != "" && primary {
		add(cluster.ProblemWritesFail, full)
	}
	var users []string
	if _, filling := disk.Full(datadir.ServerDirs(f.a.server.DataDir()), s.layout.Segment); filling != "" {
		add(cluster.ProblemDiskFilling, filling)
		users = f.a.spaceUsers(ctx)
	}
	f.spaceUsers.Store(&users)
	if primary {
		row, err := query.Row(ctx, f.a.server.Conn, problemQuery)
		if err != nil {
			return fmt.Errorf("check the server for problems: %w", err)
		}
		r := query.Reader{Row: row}
		if f.readOnly.Store(r.Text() == "t"); f.readOnly.Load() && full == "" {
			add(cluster.ProblemWritesFail, "default_transaction_read_only is on")
		}
		names, waiting := r.Text(), r.Number()
		standbys := strings.FieldsFunc(r.Text(), func(c rune) bool { return c == '\n' })
		if waiting > 0 && tooFewStandbys(names, f.a.deps.State().NotDown(standbys)) {
			add(cluster.ProblemCommitsWait, names)
		}
		if lost := f.a.slots.lostReceivers(); len(lost) > 0 {
			add(cluster.ProblemReceiverLost, strings.Join(lost, ", "))
		}
		status := filepath.Join(f.a.server.DataDir(), "pg_wal", "archive_status")
		file, waited := r.Text(), time.Duration(0)
		// Ignore the delay during the first 30 seconds after a start, while the archiver catches up on older
		// files.
		if r.Text() == "t" {
			waited = oldestReadyAge(status)
		}
		f.reportedArchiveDelay = delayToReport(f.reportedArchiveDelay, waited)
		// Do not report an archiving failure for a file of an earlier timeline. archive.Keeper retries such
		// files, and reports them itself if the failure persists.
		inherited := f.a.deps.Managed && datadir.ParseWALFile(file, 0).Timeline < s.Timeline
		if !inherited && disk.Exists(filepath.Join(status, file+".ready")) {
			add(cluster.ProblemArchiveFails, file)
		} else if f.reportedArchiveDelay > 0 {
			add(cluster.ProblemArchiveLate, fmt.Sprintf("%.0f minutes", f.reportedArchiveDelay.Minutes()))
		}
	} else if why, err := f.whyNoReplay(ctx, s); err != nil {
		return fmt.Errorf("check the server for problems: %w", err)
	} else if why != "" {
		add(cluster.ProblemNotReplaying, why)
	}
	row, err := query.Row(ctx, f.a.server.Conn, settingsQuery)
	if err != nil {
		return fmt.Errorf("check the server for problems: %w", err)
	}
	f.remoteApply.Store(row[1] == "t")
	if row[0] != "" {
		add(cluster.ProblemServerRestart, row[0])
	}
	compareErr := f.updateSettings(ctx)
	found, err := f.settingProblems(ctx)
	// Update the list of problematic settings only if the check succeeded. Otherwise keep reporting the
	// previous list.
	if err == nil {
		f.lastSettingProblems = found
	}
	for _, p := range f.lastSettingProblems {
		add(p.Kind, p.Detail)
	}
	if note := f.a.readiness.Note(); note != "" {
		add(cluster.ProblemUnprepared, note)
	}
	f.found.Store(&all)
	return errors.Join(compareErr, err)
}

// testLogin finds out whether the server accepts a new session, if the leader may need to know (S4).
func (f *problemFinder) testLogin(ctx context.Context, state *cluster.State) {
	if state.Outage == nil && f.a.deps.Observations()[state.Primary].LoginRefused == "" {
		f.newLogin.Store(nil)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, f.a.cfg.Timeout)
	defer cancel()
	f.newLogin.Store(new(f.a.tryLogin(ctx)))
}

// tryLogin returns the SQLSTATE of a new login to the local server, or "" if there is no response.
func (a *Agent) tryLogin(ctx context.Context) string {
	cfg, err := a.server.ConnConfig()
	if err != nil {
		return ""
	}
	// The owner of a database could otherwise provoke a system error, by naming a missing library.
	cfg.RuntimeParams["local_preload_libraries"] = ""
	conn, err := a.server.LogIn(ctx, a.deps.Backend, cfg)
	if pg, refused := query.PgError(err); refused {
		return pg.Code
	} else if err != nil {
		return ""
	}
	query.Close(query.Session{PgConn: conn})
	return pgerrcode.SuccessfulCompletion
}

// updateSettings reads the settings that the members compare.
func (f *problemFinder) updateSettings(ctx context.Context) error {
	settings, err := f.a.readComparedSettings(ctx, f.a.server.Conn)
	if err != nil {
		return err
	}
	if f.a.emptiesSettings() { // the agent's own change is no difference
		settings.more = cmp.Or(f.settings.Load(), new(comparedSettings)).more
	}
	f.settings.Store(&settings)
	return nil
}

// settingProblems finds the settings that weaken synchronous replication, and those that the command line overrides.
func (f *problemFinder) settingProblems(ctx context.Context) ([]cluster.Problem, error) {
	overridden, err := f.a.overriddenSettings(ctx, &f.overrides)
	if err != nil {
		return nil, err
	}
	found, err := f.a.durabilityProblems(ctx, f.a.server.Conn, &f.commitLevel, false)
	if overridden != "" {
		found = append(found, cluster.Problem{Kind: cluster.ProblemCommandLine, Detail: overridden})
	}
	return found, err
}

// tooFewStandbys reports whether syncNames requires more synchronous standbys than are available.
func tooFewStandbys(syncNames string, available int) bool {
	names, _ := cluster.ParseSyncNames(syncNames)
	return available < max(1, names.Num)
}

// oldestReadyAge returns the age of the oldest .ready file in the given archive_status directory.
func oldestReadyAge(status string) (longest time.Duration) {
	files, _ := os.ReadDir(status)
	for _, f := range files {
		if info, err := f.Info(); err == nil && strings.HasSuffix(f.Name(), ".ready") {
			longest = max(longest, time.Since(info.ModTime()))
		}
	}
	return longest
}

// delayToReport returns the archiving delay to report, or 0 for none. waited is the actual delay, and
// previous is the last result. Each change of the result adds an entry to the cluster's event log, so changes
// are kept rare. The delay is rounded down to archiveDelayThreshold times a power of two, and does not
// decrease until the archiver has clearly caught up.
func delayToReport(previous, waited time.Duration) time.Duration {
	if waited < archiveDelayThreshold/2 || previous == 0 && waited < archiveDelayThreshold {
		return 0
	}
	for previous = max(previous, archiveDelayThreshold); waited >= 2*previous; {
		previous *= 2
	}
	return previous
}

// replayProgress records a standby's replay position and when the replay last made progress.
type replayProgress struct {
	position string // replay LSN and postmaster start time, so that a restart counts as progress
	since    time.Time
}

// whyNoReplay returns the reason why a standby has not replayed its WAL for replayStallThreshold. It returns
// "" if replay is progressing, has nothing to do, or waits because of recovery_min_apply_delay.
func (f *problemFinder) whyNoReplay(ctx context.Context, s *inspection) (string, error) {
	row, err := query.Row(ctx, f.a.server.Conn, `SELECT concat(pg_last_wal_replay_lsn(), ' ', pg_postmaster_start_time()), pg_is_wal_replay_paused(),
		(SELECT wait_event = 'RecoveryApplyDelay' FROM pg_stat_activity WHERE backend_type = 'startup')`)
	if err != nil {
		return "", err
	}
	paused := row[1] == "t"
	if row[0] != f.replayProgress.position || s.waitsForWAL || row[2] == "t" {
		f.replayProgress = replayProgress{row[0], time.Now()}
	}
	if time.Since(f.replayProgress.since) < replayStallThreshold {
		return "", nil
	}
	if paused {
		return "an operator has paused that, and pg_wal_replay_resume() ends it", nil
	}
	if sessions := f.a.Blockers(ctx); sessions != "" {
		return "replay is blocked by these sessions: " + sessions, nil
	}
	return "its log may say why", nil
}
