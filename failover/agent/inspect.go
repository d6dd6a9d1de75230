package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/internal/update"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgdata"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// inspection is the result of one observation of the local server.
type inspection struct {
	began time.Time
	ended time.Time
	pid   int // process ID of the postmaster; 0 if there is none
	plan.Server
	files      plan.Files
	filesErr   error
	volumeErr  error        // why the visible files may not be those of the server; the agent then runs no step
	layout     local.Layout // paths and settings of the server; zero unless it responded to the query
	noReceiver bool         // true for a standby with an empty primary_conninfo and no WAL receiver
	err        error        // why the inspection is incomplete; nil if it is complete
	// waitsForWAL is true if a standby has replayed all WAL that it has. If it is false, the standby may be
	// restoring WAL from the archive, or a query may be blocking replay.
	waitsForWAL bool
	replayHeld  bool // true if a pause, a delay or a query holds the replay
	connected   bool // true if the standby's WAL receiver has connected, even just now

	onlyInPlace    string // see cluster.Local.OnlyInPlace
	restoreNext    string // see cluster.Local.RestoreNext
	signalFile     string // see cluster.Local.SignalFile
	postmaster     cluster.Postmaster
	dataDirCreated time.Time // change time of PG_VERSION, the first file of a data directory
	binaryStamp    string    // identifies the postgres binary; changes when PostgreSQL is updated
	replaced       bool      // true if the postmaster runs a binary that has been replaced
}

// inspect observes the local server. It returns within twice agent.timeout, even if the server or its disk
// does not respond.
func (a *Agent) inspect(ctx context.Context) inspection {
	s := inspection{began: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	// The probe writes a file, and a backup tool needs an empty directory.
	s.DiskSlow = !a.deps.State().Restoring(a.deps.Backend) && a.disk.slow(a.cfg.Timeout)
	done := make(chan inspection, 1)
	// If the previous inspection is still blocked on the disk, do not start another goroutine.
	if a.readingFiles.CompareAndSwap(false, true) {
		go func() {
			out := a.inspectFiles(ctx, s)
			a.readingFiles.Store(false)
			done <- out
		}()
	}
	select {
	case s = <-done:
	case <-time.After(2 * a.cfg.Timeout):
		// A read of the data directory is blocked. The goroutine ends when that read returns.
		s.State, s.DiskSlow, s.err = cluster.ServerHung, true, errors.New("reading the data directory hangs")
	}
	s.ended = time.Now()
	return s
}

func (a *Agent) inspectFiles(ctx context.Context, s inspection) inspection {
	dir := a.server.DataDir()
	a.inspectedDir.Store(&dir)
	s.StandbySignal = disk.Exists(filepath.Join(dir, "standby.signal"))
	s.Backup = datadir.IsUnstartedBackup(dir)
	s.files, s.filesErr = a.files.read(dir)
	if s.filesErr == nil {
		s.files.Upgrade, s.filesErr = a.upgrade.files()
	}
	s.binaryStamp = a.binaryStamp()
	if info, err := os.Stat(filepath.Join(dir, "PG_VERSION")); err == nil {
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			s.dataDirCreated = time.Unix(st.Ctim.Unix())
		}
	}
	pid, orphans, err := datadir.FindServer(ctx, dir)
	if err != nil {
		s.State, s.err = cluster.ServerUnknown, errors.Join(err, s.filesErr)
		return s
	}
	if pid == 0 && !orphans {
		if s.volumeErr = a.server.CheckNotHidden(); s.volumeErr != nil {
			s.State = cluster.ServerUnknown
			return s
		}
		s.volumeErr = a.server.CheckVolumes()
	}
	s.pid, s.postmaster = pid, cluster.PostmasterGone
	a.postmasterPID.Store(int64(pid))
	switch {
	case pid != 0 && a.deps.State().Restoring(a.deps.Backend):
		// The keepers and the housekeeping leave a starting server alone.
		s.State, s.postmaster = cluster.ServerStarting, cluster.PostmasterRunning
	case pid != 0:
		s.replaced = update.Replaced(pid)
		if s.postmaster = cluster.PostmasterRunning; datadir.Stopping(dir) {
			s.postmaster, s.Stopping = cluster.PostmasterStopping, true
			// A smart shutdown would wait for the agent's connection.
			a.server.Conn.Close()
			if c, err := a.server.ReadControl(ctx); err == nil && c.Clean() {
				// The WAL is complete, and the postmaster is only waiting for the archiver.
				s.State = cluster.ServerStopped
				s.err = a.inspectControl(ctx, dir, &s)
				break
			}
		}
		a.queryServer(ctx, &s)
		if s.State == cluster.ServerStarting && s.StandbySignal && !s.Stopping {
			a.inspectSettings(dir, &s)
		}
	case orphans:
		// The postmaster was killed, but its children are still running and can still change data.
		s.State, s.err = cluster.ServerHung, errors.New("the postmaster has exited, but other server processes are still running")
	case s.volumeErr != nil:
		s.State, s.StandbySignal = cluster.ServerMissing, false
	case !disk.Exists(filepath.Join(dir, "PG_VERSION")):
		s.State = cluster.ServerMissing
	default:
		s.State = cluster.ServerStopped
		s.err = a.inspectControl(ctx, dir, &s)
	}
	if s.StandbySignal && !s.WasPrimary && s.State != cluster.ServerPrimary && s.State != cluster.ServerHung {
		// An error leaves the extent unknown until the next inspection. The server may just have recycled a file.
		if s.WAL, _ = readWALExtent(dir, s.End); s.WAL != nil && s.WAL.Timeline == s.Timeline {
			s.WAL.Low = max(s.WAL.Low, s.Replayed)
		}
	}
	if s.State == cluster.ServerStandby {
		if err, ok := errors.AsType[*finalError](a.checkReplaceable()); ok {
			s.onlyInPlace = err.Error()
		}
	}
	// The cluster may move to a new timeline before the next inspection, so read this also while it is on the server's.
	if s.State == cluster.ServerStopped && s.WasPrimary {
		if own, err := readWALExtent(dir, s.End); err == nil && own.Timeline == s.Timeline {
			s.WALLimit = own.High
		}
	}
	if s.SystemID != 0 && s.SystemID != a.deps.State().SystemID {
		s.Unused = pgdata.CheckUnused(dir) == nil
	}
	a.inspectRestore(dir, &s)
	s.err = errors.Join(s.err, s.filesErr)
	return s
}

// inspectRestore looks for the files of pgproxy restore and of backup tools. It must follow the query, because a server
// has its signal file until the end of its promotion.
func (a *Agent) inspectRestore(dir string, s *inspection) {
	for _, name := range []string{"standby.signal", "recovery.signal"} {
		if s.State == cluster.ServerPrimary && disk.Exists(filepath.Join(dir, name)) {
			s.signalFile = name
		}
	}
	if a.deps.State().Restoring(a.deps.Backend) {
		// The command itself reports a record that it cannot read.
		if record, _ := disk.ReadJSON[struct{ Next string }](a.server.StateFile("restore.json")); record != nil {
			s.restoreNext = record.Next
		}
	}
}

// inspectSettings inspects a standby that refuses logins, using its configuration files and process titles.
// It determines the standby's source, the streamed WAL position, and whether hot_standby is off.
func (a *Agent) inspectSettings(dir string, s *inspection) {
	settings, err := a.server.FileSettings()
	if err != nil {
		return
	}
	s.Follows = a.upstreamBackend(settings["primary_conninfo"], settings["primary_slot_name"])
	// If the processes cannot be listed, the standby counts as not streaming.
	_ = pgproc.Each(dir, "walreceiver", func(_ int, title string) error {
		_, position, _ := strings.Cut(title, " streaming ")
		s.Streamed, _ = cluster.ParseLSN(position)
		return nil
	})
	if s.NoHotStandby = pgconf.IsOff(settings["hot_standby"]); s.NoHotStandby {
		s.err = errors.New("the standby has hot_standby = off, so it follows the primary but serves no reads and is never promoted")
	}
}

// errorText returns why the inspection is incomplete, or "". If a rebuild is pending, it returns only errors
// from reading the agent's own files. The condition of the old server is irrelevant then, and the leader
// would treat any error as a failure of the rebuild.
func (s *inspection) errorText(rebuilding bool) string {
	err := s.err
	if rebuilding {
		err = s.filesErr
	}
	if err == nil {
		return ""
	}
	return err.Error()
}

// inspectControl fills in s from the control file and WAL of a stopped server. If pgproxy runs out of file
// descriptors or memory, it leaves s unchanged: the server may have shut down cleanly and need neither a
// rewind nor a rebuild.
func (a *Agent) inspectControl(ctx context.Context, dir string, s *inspection) error {
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return err
	}
	end, timeline, err := c.End(dir)
	if exhaustion.Caused(err) {
		return err
	}
	clean := c.Clean()
	if err != nil {
		// The shutdown checkpoint is unreadable, so treat the server as crashed. A rewind determines where
		// its WAL ends.
		clean = false
		end, timeline = c.Checkpoint, c.Timeline
	}
	if err := a.inspectHistory(dir, timeline, s); err != nil {
		return err
	}
	s.Clean, s.WasPrimary, s.SystemID, s.Rewindable = clean, c.WasPrimary(), c.SystemID, c.Rewindable
	// Until its first start, a linked directory has the control file that pg_upgrade has left on the primary.
	s.Backup = s.Backup || s.files.Replay.Linked && s.WasPrimary && c.Checkpoint == s.files.Replay.From
	s.End, s.Timeline = end, timeline
	return err
}

// inspectHistory reads the history files of the server's own timeline and of the cluster's current timeline.
func (a *Agent) inspectHistory(dir string, timeline uint32, s *inspection) (err error) {
	if s.History, err = pgwal.HistoryOf(dir, timeline); err != nil {
		return err
	}
	s.RecordedTimeline = a.deps.State().Timeline
	s.Recorded, err = pgwal.HistoryOf(dir, s.RecordedTimeline)
	return err
}

// inspectQuery is the query of an inspection. It checks for a WAL receiver before it reads the WAL positions,
// so that the positions are final if there is no receiver. It ignores the status of a receiver that is less
// than 200 ms old, because a receiver briefly shows "streaming" even if its source has removed the requested
// WAL.
const inspectQuery = `SELECT
	current_setting('data_directory'), current_setting('config_file'), current_setting('hba_file'), current_setting('ident_file'),
	current_setting('server_version_num'), pg_size_bytes(current_setting('wal_segment_size')), current_setting('archive_mode'),
	current_setting('primary_conninfo'), current_setting('primary_slot_name'),
	(SELECT conninfo FROM pg_stat_wal_receiver), current_setting('cluster_name'),
	current_setting('wal_log_hints') = 'on' OR current_setting('data_checksums') = 'on',
	(SELECT system_identifier FROM pg_control_system()),
	EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver'),
	(SELECT status FROM pg_stat_wal_receiver JOIN pg_stat_activity USING (pid) WHERE backend_start < clock_timestamp() - interval '200 ms'),
	(SELECT received_tli FROM pg_stat_wal_receiver),
	(SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE backend_type = 'startup'),
	current_setting('recovery_min_apply_delay') <> '0', current_setting('restore_command') <> '';
SELECT
	CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END,
	CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() END,
	CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END,
	pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(),
	(SELECT timeline_id FROM pg_control_checkpoint()), (SELECT min_recovery_end_timeline FROM pg_control_recovery()),
	floor(extract(epoch FROM pg_last_xact_replay_timestamp()))::bigint`

// queryServer fills in s by running inspectQuery on the server.
func (a *Agent) queryServer(ctx context.Context, s *inspection) {
	results, err := a.runInspectQuery(ctx)
	if err != nil {
		s.State, s.err = local.StateOf(err), err
		return
	}
	r := query.Reader{Row: query.Text(results[0])[0]}
	s.layout.DataDirectory, s.layout.ConfigFile = r.Text(), r.Text()
	s.layout.HBAFile, s.layout.IdentFile = r.Text(), r.Text()
	s.layout.Version, s.layout.Segment, s.layout.ArchiveMode = int(r.Number()), r.Number(), r.Text()
	conninfo, slot := r.Text(), r.Text()
	a.recordOriginalName(r.Text(), conninfo, r.Text())
	s.Rewindable = r.Text() == "t"
	// The system identifier is unsigned in pg_control, but SQL returns it as a bigint.
	id, err := strconv.ParseInt(r.Text(), 10, 64)
	if err != nil {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("read system identifier: %w", err)
		return
	}
	s.SystemID = uint64(id)
	s.Receiver = r.Text() == "t"
	status, received := r.Text(), uint32(r.Number())
	waits := r.Text()
	s.Delayed = r.Text() == "t"
	restores := r.Text() == "t" && s.layout.Version >= reloadsRestoreCommand

	if resolved, err := filepath.EvalSymlinks(s.layout.DataDirectory); err != nil || resolved != a.server.DataDir() {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("agent.connect points to the wrong server: its data directory is %s, not the one in agent.data_directory", s.layout.DataDirectory)
		return
	}

	r.Row = query.Text(results[1])[0]
	flushed, inserted, walFile := r.LSN(), r.LSN(), r.Text()
	a.disk.recordFlush(flushed, inserted)
	receivedTo, replayed := r.LSN(), r.LSN()
	control := max(uint32(r.Number()), uint32(r.Number()))
	if seconds := r.Number(); seconds > 0 {
		s.Promotion.LastCommit = time.Unix(int64(seconds), 0).UTC()
	}
	s.Promotion.Unlogged = a.unlogged.found.Load()
	dir := a.server.DataDir()
	if walFile != "" {
		s.State, s.End = cluster.ServerPrimary, flushed
		tli, err := strconv.ParseUint(walFile[:8], 16, 32)
		if err != nil {
			r.Fail(err)
		}
		s.Timeline = uint32(tli)
		// The standbys fetch the history files as soon as the promotion is reported.
		s.err = a.timelines.Complete(s.Timeline)
	} else {
		s.State, s.End, s.Replayed = cluster.ServerStandby, max(receivedTo, replayed), replayed
		s.Follows = a.upstreamBackend(conninfo, slot)
		if s.Streaming = status == "streaming"; s.Streaming {
			s.Streamed = receivedTo
		}
		s.Restores, s.DelaysReplay = restores, waits == "RecoveryApplyDelay"
		s.noReceiver, s.connected = conninfo == "" && !s.Receiver, received != 0
		// Find out whether the standby is still replaying the WAL that it had at startup. It has finished if
		// it has a receive position, because the startup process requests a WAL receiver only at the end of
		// the local WAL. Otherwise the wait event of the startup process tells.
		s.Replays = receivedTo == 0 && !walWaitEvents[waits]
		if known := a.localWALEnd.Load(); s.Replays && s.noReceiver && known != nil && known.pid == s.pid {
			s.Replays, s.End = false, max(s.End, known.end)
		}
		s.waitsForWAL = walWaitEvents[waits] && waits != pauseWaitEvent
		s.replayHeld = s.Delayed || strings.HasPrefix(waits, "RecoveryConflict") ||
			slices.Contains([]string{pauseWaitEvent, "relation", "object", "BufferPin", "BufferCleanup"}, waits)
		if waits == pauseWaitEvent {
			s.Insufficient, s.err = a.insufficientSettings(ctx)
		}
		if s.files.Replay.Pending() && (s.Streaming || s.waitsForWAL) {
			s.ReplayTimeline, err = a.replayTimeline(ctx)
			s.err = errors.Join(s.err, err)
		}
		if s.Timeline = received; received == 0 {
			newest, err := datadir.TimelineAt(dir, s.End, s.layout.Segment)
			if err != nil {
				r.Fail(err)
			}
			s.Timeline = max(newest, control)
		}
	}
	if err := a.inspectHistory(dir, s.Timeline, s); err != nil {
		r.Fail(err)
	}
	if r.Err != nil {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("read the server's status: %w", r.Err)
	}
}

// walWaitEvents are the wait events of a startup process that has read all available WAL or is paused
// (PostgreSQL manual, "Wait Events").
var walWaitEvents = map[string]bool{
	"RecoveryRetrieveRetryInterval": true, // waiting to retry its sources of WAL
	"RecoveryWalStream":             true, // waiting for the WAL receiver to deliver more WAL
	"RecoveryWalAll":                true, // name of RecoveryWalStream before PostgreSQL 13
	pauseWaitEvent:                  true,
}

// pauseWaitEvent is the wait event of a startup process whose replay is paused. The cause is either
// pg_wal_replay_pause() or, from PostgreSQL 14 on, a setting such as max_connections that is lower than on
// the primary. Older versions shut down in that case.
const pauseWaitEvent = "RecoveryPause"

func (a *Agent) runInspectQuery(ctx context.Context) ([]*pgconn.Result, error) {
	results, err := a.server.Conn.Run(ctx, inspectQuery)
	if err != nil {
		return nil, fmt.Errorf("query the local server: %w", err)
	}
	if len(results) != 2 || len(results[0].Rows) != 1 || len(results[1].Rows) != 1 {
		return nil, errors.New("query the local server: unexpected number of results or rows")
	}
	return results, nil
}

// upstreamBackend returns the backend that a standby with this primary_conninfo and slot name replicates
// from. Both values must be exactly what the agent would write for that backend. It returns "" if conninfo is
// empty, and Elsewhere if no backend matches.
func (a *Agent) upstreamBackend(conninfo, slot string) string {
	if conninfo == "" {
		return ""
	}
	state := a.deps.State()
	for i := range state.Backends {
		if b := &state.Backends[i]; b.Name != a.deps.Backend && conninfo == a.conninfo(b) && slot == a.slotOn(b) {
			return b.Name
		}
	}
	return plan.Elsewhere
}

// slotOn returns the name of the replication slot that this server uses on b. It returns "" if b has no agent
// to maintain the slot, or if pgproxy does not manage the servers.
func (a *Agent) slotOn(b *cluster.Backend) string {
	if b.Agent == "" || !a.deps.Managed {
		return ""
	}
	return plan.SlotName(a.deps.Backend)
}
