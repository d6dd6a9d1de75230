package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// problemQuery reads what keeps clients of a primary from writing, or will: the last two are about its archive.
const problemQuery = `SELECT
	(SELECT setting::boolean FROM pg_file_settings WHERE name = 'default_transaction_read_only' AND applied),
	current_setting('synchronous_standby_names'),
	(SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < clock_timestamp() - interval '10 s'),
	(SELECT string_agg(application_name, chr(10)) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')),
	(SELECT last_failed_wal FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity') AND current_setting('archive_mode') <> 'off'),
	current_setting('archive_mode') <> 'off' AND pg_postmaster_start_time() < clock_timestamp() - interval '30 s'`

// settingsQuery finds changed settings that need a restart, which does not change those on the command line. It also finds
// whether commits wait for replay by default: the agent's own session overrides synchronous_commit.
const settingsQuery = `SELECT (SELECT string_agg(name, ', ' ORDER BY name) FROM pg_settings WHERE pending_restart AND source <> 'command line' AND name NOT LIKE 'recovery\_target%'),
	EXISTS (SELECT FROM pg_file_settings WHERE name = 'synchronous_commit' AND applied AND lower(setting) = 'remote_apply')
	OR EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) s WHERE lower(s) = 'synchronous_commit=remote_apply')`

const (
	// fullBytes is so little room that PostgreSQL finds none for the next file of its log.
	diskFullBytes = 16 << 20
	// fillingShare is the share of a file system, in per cent, below which its disk is nearly full.
	diskFillingPercent = 5
	// lateWait is for how long log may wait for an archive that works.
	archiveDelayThreshold = 5 * time.Minute
	// replayWait is for how long a standby may keep log that it does not replay.
	replayStallThreshold = 2 * time.Minute
)

// findProblems looks for what is wrong with the running server and is no reason for a step.
func (a *Agent) findProblems(ctx context.Context, s *inspection) error {
	primary := s.State == cluster.ServerPrimary
	var all []cluster.LocalProblem
	add := func(kind cluster.ProblemKind, detail string) {
		all = append(all, cluster.LocalProblem{Kind: kind.String(), Detail: detail})
	}
	full, _ := fullDisks(tablespaces(a.dataDir()))
	if full != "" && primary { // a write probe cannot use a tablespace
		add(cluster.ProblemWritesFail, full)
	}
	if _, filling := fullDisks(serverDirs(a.dataDir())); filling != "" {
		add(cluster.ProblemDiskFilling, filling)
	}
	if primary {
		row, err := query(ctx, &a.localConn, problemQuery)
		if err != nil {
			return fmt.Errorf("look for problems: %w", err)
		}
		r := rowReader{row: row}
		if a.readOnly.Store(r.text() == "t"); a.readOnly.Load() && full == "" {
			add(cluster.ProblemWritesFail, "default_transaction_read_only is on")
		}
		names, waiting := r.text(), r.number()
		standbys := strings.FieldsFunc(r.text(), func(c rune) bool { return c == '\n' })
		if waiting > 0 && tooFewStandbys(names, a.deps.State().NotDown(standbys)) {
			add(cluster.ProblemCommitsWait, names)
		}
		if lost := a.lostReceivers(); len(lost) > 0 {
			add(cluster.ProblemReceiverLost, strings.Join(lost, ", "))
		}
		status := filepath.Join(a.dataDir(), "pg_wal", "archive_status")
		file, waited := r.text(), time.Duration(0)
		if r.text() == "t" { // else the archive has not had the time for what waited when the server was down
			waited = oldestReadyAge(status)
		}
		a.reportedArchiveDelay = delayToReport(a.reportedArchiveDelay, waited)
		inherited := a.deps.Managed && parseWALFile(file, 0).timeline < s.Timeline // the archiveKeeper sets it aside, and reports it if it stays
		if !inherited && exists(filepath.Join(status, file+".ready")) {
			add(cluster.ProblemArchiveFails, file)
		} else if a.reportedArchiveDelay > 0 {
			add(cluster.ProblemArchiveLate, fmt.Sprintf("%.0f minutes", a.reportedArchiveDelay.Minutes()))
		}
	} else if why, err := a.whyNoReplay(ctx, s); err != nil {
		return fmt.Errorf("look for problems: %w", err)
	} else if why != "" {
		add(cluster.ProblemNotReplaying, why)
	}
	row, err := query(ctx, &a.localConn, settingsQuery)
	if err != nil {
		return fmt.Errorf("look for problems: %w", err)
	}
	a.remoteApply.Store(row[1] == "t")
	if row[0] != "" {
		add(cluster.ProblemServerRestart, row[0])
	}
	found, err := a.settingProblems(ctx)
	if err == nil { // otherwise the last result stands
		a.lastSettingProblems = found
	}
	for _, p := range a.lastSettingProblems {
		add(p.Kind, p.Detail)
	}
	if len(a.missingPrerequisites) > 0 {
		add(cluster.ProblemUnprepared, strings.Join(a.missingPrerequisites, "; "))
	}
	a.problems.Store(&all)
	return err
}

// settingProblems finds the settings that weaken synchronous replication, and those that the command line overrides.
func (a *Agent) settingProblems(ctx context.Context) ([]cluster.Problem, error) {
	overridden, err := a.overriddenSettings(ctx, &a.overrides)
	if err != nil {
		return nil, err
	}
	found, err := a.durabilityProblems(ctx, &a.localConn, &a.commitLevel, false)
	if overridden != "" {
		found = append(found, cluster.Problem{Kind: cluster.ProblemCommandLine, Detail: overridden})
	}
	return found, err
}

// tooFew reports whether commits wait for more synchronous standbys than there are.
func tooFewStandbys(syncNames string, available int) bool {
	names, _ := cluster.ParseSyncNames(syncNames)
	return available < max(1, names.Num)
}

// longestReady returns for how long the oldest log has waited for the archive.
func oldestReadyAge(status string) (longest time.Duration) {
	files, _ := os.ReadDir(status)
	for _, f := range files {
		if info, err := f.Info(); err == nil && strings.HasSuffix(f.Name(), ".ready") {
			longest = max(longest, time.Since(info.ModTime()))
		}
	}
	return longest
}

// lateFor returns what is said of log that has waited for so long, where said was said before: lateWait, or twice that, and so on; 0
// nothing. Each change is an event, so it only grows, until the archive has clearly caught up.
func delayToReport(previous, waited time.Duration) time.Duration {
	if waited < archiveDelayThreshold/2 || previous == 0 && waited < archiveDelayThreshold {
		return 0
	}
	for previous = max(previous, archiveDelayThreshold); waited >= 2*previous; {
		previous *= 2
	}
	return previous
}

// replay is how far a standby had replayed its log, and since when.
type replayProgress struct {
	position string // and since when the server runs: after a restart it begins again
	since    time.Time
}

// whyNoReplay says why a standby keeps log that it does not replay; "" it does, or is to wait (recovery_min_apply_delay).
func (a *Agent) whyNoReplay(ctx context.Context, s *inspection) (string, error) {
	row, err := query(ctx, &a.localConn, `SELECT concat(pg_last_wal_replay_lsn(), ' ', pg_postmaster_start_time()), pg_is_wal_replay_paused(),
		(SELECT wait_event = 'RecoveryApplyDelay' FROM pg_stat_activity WHERE backend_type = 'startup')`)
	if err != nil {
		return "", err
	}
	paused := row[1] == "t"
	if row[0] != a.replayProgress.position || s.waitsForWAL || row[2] == "t" {
		a.replayProgress = replayProgress{row[0], time.Now()}
	}
	if time.Since(a.replayProgress.since) < replayStallThreshold {
		return "", nil
	}
	if paused {
		return "an operator has paused that, and pg_wal_replay_resume() ends it", nil
	}
	if sessions := a.Blockers(ctx); sessions != "" {
		return "it waits for " + sessions, nil
	}
	return "its log may say why", nil
}

// tablespaces returns the links to the tablespaces of a data directory.
func tablespaces(dir string) []string {
	links, _ := filepath.Glob(filepath.Join(dir, "pg_tblspc", "*"))
	return links
}

// serverDirs returns the directories of a server that may be on different disks.
func serverDirs(dir string) []string {
	return append([]string{dir, filepath.Join(dir, "pg_wal")}, tablespaces(dir)...)
}

// fullDisks describes a directory that takes no writes, and names one whose disk is nearly full. Either may be "".
func fullDisks(dirs []string) (full, filling string) {
	for _, d := range dirs {
		var st unix.Statfs_t
		if unix.Statfs(d, &st) != nil || st.Blocks == 0 {
			continue
		}
		switch free := st.Bavail * uint64(st.Bsize); {
		case st.Flags&unix.ST_RDONLY != 0:
			full = "the file system of " + resolve(d) + " is read-only"
		case free < diskFullBytes:
			full, filling = "the disk of "+resolve(d)+" is full", resolve(d)
		case st.Bavail*100/st.Blocks < diskFillingPercent:
			filling = resolve(d)
		}
	}
	return full, filling
}
