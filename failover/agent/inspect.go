package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/exhaustion"
)

// inspection is what one look at the local server found.
type inspection struct {
	began time.Time
	ended time.Time
	pid   int // of the postmaster; 0 none
	Server
	files      Files
	filesErr   error
	layout     layout // of a server that has told; else zero
	noReceiver bool   // a standby with an empty primary_conninfo and without a walreceiver
	err        error  // why not all could be seen; nil else
	// asksForLog: a standby has replayed all that it has. One that does not may get the rest from its archive, and be held by a query.
	waitsForWAL bool
	connected   bool // a standby's WAL receiver has connected, however recently

	postmaster     cluster.Postmaster
	dataDirCreated time.Time // that the data directory has a server's first file
	binaryStamp    string    // stands for the file of the server's program; another one after an update
}

// inspect looks at the local server. It returns within agent.timeout or a little more
// even when the server, or its disk, does not answer.
func (a *Agent) inspect(ctx context.Context) inspection {
	s := inspection{began: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	s.DiskSlow = a.disk.slow(a.cfg.Timeout)
	done := make(chan inspection, 1)
	if a.readingFiles.CompareAndSwap(false, true) { // else the one before has not come back: one is enough
		go func() {
			out := a.inspectFiles(ctx, s)
			a.readingFiles.Store(false)
			done <- out
		}()
	}
	select {
	case s = <-done:
	case <-time.After(2 * a.cfg.Timeout):
		// A read of the data directory does not return; that goroutine ends when it does.
		s.State, s.DiskSlow, s.err = cluster.ServerHung, true, errors.New("its data directory cannot be read")
	}
	s.ended = time.Now()
	return s
}

func (a *Agent) inspectFiles(ctx context.Context, s inspection) inspection {
	dir := a.dataDir()
	a.inspectedDir.Store(&dir)
	s.StandbySignal = exists(filepath.Join(dir, "standby.signal"))
	s.Backup = isUnstartedBackup(dir)
	s.files, s.filesErr = a.files.read(dir)
	s.binaryStamp = a.binaryStamp()
	if info, err := os.Stat(filepath.Join(dir, "PG_VERSION")); err == nil {
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			s.dataDirCreated = time.Unix(st.Ctim.Unix())
		}
	}
	pid, orphans, err := findServer(ctx, dir)
	if err != nil {
		s.State, s.err = cluster.ServerUnknown, errors.Join(err, s.filesErr)
		return s
	}
	s.pid, s.postmaster = pid, cluster.PostmasterGone
	a.postmasterPID.Store(int64(pid))
	switch {
	case pid != 0:
		if s.postmaster = cluster.PostmasterRunning; stopping(dir) {
			s.postmaster, s.Stopping = cluster.PostmasterStopping, true
			a.localConn.close() // a smart shutdown waits for it
			if c, err := a.readControl(ctx); err == nil && c.clean() {
				s.State = cluster.ServerStopped // it only waits for its archive now
				s.err = a.inspectControl(ctx, dir, &s)
				break
			}
		}
		a.queryServer(ctx, &s)
		if s.State == cluster.ServerStarting && s.StandbySignal && !s.Stopping {
			a.inspectSettings(dir, &s)
		}
	case orphans:
		// The children of a postmaster that was killed: what they do still counts.
		s.State, s.err = cluster.ServerHung, errors.New("its postmaster is gone, other processes are not")
	case !exists(filepath.Join(dir, "PG_VERSION")):
		s.State = cluster.ServerMissing
	default:
		s.State = cluster.ServerStopped
		s.err = a.inspectControl(ctx, dir, &s)
	}
	s.err = errors.Join(s.err, s.filesErr)
	return s
}

// inspectSettings finds out from its files and processes whether a standby that refuses logins always will, and what it receives.
func (a *Agent) inspectSettings(dir string, s *inspection) {
	settings, err1 := readSettings(cmp.Or(a.configFile(), filepath.Join(dir, "postgresql.conf")))
	altered, err2 := readSettings(filepath.Join(dir, "postgresql.auto.conf"))
	if err1 != nil || err2 != nil {
		return
	}
	maps.Copy(settings, altered)
	s.Follows = a.upstreamBackend(settings["primary_conninfo"], settings["primary_slot_name"])
	_ = a.eachProcess("walreceiver", func(_ int, title string) error { // without the list of processes, it is not known to stream
		_, position, _ := strings.Cut(title, " streaming ")
		s.Streamed, _ = cluster.ParseLSN(position)
		return nil
	})
	if s.NoHotStandby = isOff(settings["hot_standby"]); s.NoHotStandby {
		s.err = errors.New("it has hot_standby = off, so it follows the primary but serves no reads and is never promoted")
	}
}

// isCopy reports whether a data directory is a copy that was never started. Before version 15 a server has the same file during an
// exclusive backup. When it crashes then, postmaster.opts tells it from a copy: postmaster.pid is gone after a start that fails.
func isUnstartedBackup(dir string) bool {
	path := filepath.Join(dir, "backup_label")
	label, err := os.ReadFile(path)
	ownBackup := err == nil && bytes.Contains(label, []byte("BACKUP METHOD: pg_start_backup\n")) && exists(filepath.Join(dir, "postmaster.opts"))
	return exists(path) && !ownBackup
}

// trouble says why not all could be seen. To a rebuild that is about to begin it does not matter
// what the old server answers, only whether the agent knows its own files: the leader would take
// the rest for the rebuild's failure.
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

// inspectControl reads the files of a server that does not run. Where that fails for want of a file descriptor or memory nothing
// is said: it may have shut down in order, and need neither a rewind nor a copy.
func (a *Agent) inspectControl(ctx context.Context, dir string, s *inspection) error {
	c, err := a.readControl(ctx)
	if err != nil {
		return err
	}
	end, timeline, err := c.end(dir)
	if exhaustion.Caused(err) {
		return err
	}
	clean := c.clean()
	if err != nil {
		clean = false // as after a crash: a rewind finds out
		end, timeline = c.checkpoint, c.timeline
	}
	if err := a.inspectHistory(dir, timeline, s); err != nil {
		return err
	}
	s.Clean, s.WasPrimary, s.SystemID, s.Rewindable = clean, c.wasPrimary(), c.systemID, c.rewindable
	s.End, s.Timeline = end, timeline
	return err
}

// inspectHistory reads how the server's timeline and the recorded one came about.
func (a *Agent) inspectHistory(dir string, timeline uint32, s *inspection) (err error) {
	if s.History, err = historyOf(dir, timeline); err != nil {
		return err
	}
	s.RecordedTimeline = a.deps.State().Timeline
	s.Recorded, err = historyOf(dir, s.RecordedTimeline)
	return err
}

// inspectQuery reads whether there is a walreceiver before it reads the positions: if
// there is none, these do not grow any more. A walreceiver whose source lacks the log
// streams for some milliseconds, too.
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
	(SELECT timeline_id FROM pg_control_checkpoint()), (SELECT min_recovery_end_timeline FROM pg_control_recovery())`

// queryServer reads the state of the running server by SQL.
func (a *Agent) queryServer(ctx context.Context, s *inspection) {
	results, err := a.runInspectQuery(ctx)
	if err != nil {
		s.State, s.err = stateOf(err), err
		return
	}
	r := rowReader{row: textRows(results[0])[0]}
	s.layout.DataDirectory, s.layout.ConfigFile = r.text(), r.text()
	s.layout.HBAFile, s.layout.IdentFile = r.text(), r.text()
	s.layout.Version, s.layout.Segment, s.layout.ArchiveMode = int(r.number()), r.number(), r.text()
	conninfo, slot := r.text(), r.text()
	a.recordOriginalName(r.text(), conninfo, r.text())
	s.Rewindable = r.text() == "t"
	id, err := strconv.ParseInt(r.text(), 10, 64) // a bigint in the catalog, unsigned in pg_control
	if err != nil {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("read system identifier: %w", err)
		return
	}
	s.SystemID = uint64(id)
	s.Receiver = r.text() == "t"
	status, received := r.text(), uint32(r.number())
	waits := r.text()
	s.Delayed = r.text() == "t"
	restores := r.text() == "t" && s.layout.Version >= reloadsRestoreCommand

	if resolved, err := filepath.EvalSymlinks(s.layout.DataDirectory); err != nil || resolved != a.dataDir() {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("agent.connect reaches a server whose data directory is %s", s.layout.DataDirectory)
		return
	}

	r.row = textRows(results[1])[0]
	flushed, inserted, walFile := r.lsn(), r.lsn(), r.text()
	a.disk.recordFlush(flushed, inserted)
	receivedTo, replayed := r.lsn(), r.lsn()
	control := max(uint32(r.number()), uint32(r.number()))
	dir := a.dataDir()
	if walFile != "" {
		s.State, s.End = cluster.ServerPrimary, flushed
		tli, err := strconv.ParseUint(walFile[:8], 16, 32)
		if err != nil {
			r.fail(err)
		}
		s.Timeline = uint32(tli)
	} else {
		s.State, s.End = cluster.ServerStandby, max(receivedTo, replayed)
		s.Follows = a.upstreamBackend(conninfo, slot)
		if s.Streaming = status == "streaming"; s.Streaming {
			s.Streamed = receivedTo
		}
		s.Restores = restores
		s.noReceiver, s.connected = conninfo == "" && !s.Receiver, received != 0
		// The startup process asks for a walreceiver when it has read all log that is there.
		// If there was none yet, its wait event tells whether it has.
		s.Replays = receivedTo == 0 && !walWaitEvents[waits]
		if known := a.localWALEnd.Load(); s.Replays && s.noReceiver && known != nil && known.pid == s.pid {
			s.Replays, s.End = false, max(s.End, known.end)
		}
		s.waitsForWAL = walWaitEvents[waits] && waits != pauseWaitEvent
		if waits == pauseWaitEvent {
			s.Insufficient, s.err = a.insufficientSettings(ctx)
		}
		if s.Timeline = received; received == 0 {
			newest, err := timelineAt(dir, s.End, s.layout.Segment)
			if err != nil {
				r.fail(err)
			}
			s.Timeline = max(newest, control)
		}
	}
	if err := a.inspectHistory(dir, s.Timeline, s); err != nil {
		r.fail(err)
	}
	if r.err != nil {
		s.State, s.err = cluster.ServerUnknown, fmt.Errorf("read what the server says: %w", r.err)
	}
}

// waitsForLog are the wait events of a startup process that has read all there is
// (PostgreSQL manual, "Wait Events").
var walWaitEvents = map[string]bool{
	"RecoveryRetrieveRetryInterval": true, // asks its sources in turn
	"RecoveryWalStream":             true, // a walreceiver is to bring more
	"RecoveryWalAll":                true, // the name of that before version 13
	pauseWaitEvent:                  true,
}

// waitsForResume is the wait event of a startup process after pg_wal_replay_pause(), or because the standby has
// insufficient settings (from version 14 on; before, the server shuts down).
const pauseWaitEvent = "RecoveryPause"

func (a *Agent) runInspectQuery(ctx context.Context) ([]*pgconn.Result, error) {
	results, err := a.localConn.exec(ctx, inspectQuery)
	if err != nil {
		return nil, fmt.Errorf("ask the local server: %w", err)
	}
	if len(results) != 2 || len(results[0].Rows) != 1 || len(results[1].Rows) != 1 {
		return nil, errors.New("ask the local server: unexpected shape of the answer")
	}
	return results, nil
}

func asPgError(err error) (*pgconn.PgError, bool) { return errors.AsType[*pgconn.PgError](err) }

// stateOf says what the failure of a session with a live postmaster means.
func stateOf(err error) cluster.ServerState {
	if pg, ok := asPgError(err); ok {
		if pg.Code == pgerrcode.CannotConnectNow { // starting up, shutting down, or not yet consistent
			return cluster.ServerStarting
		}
		return cluster.ServerUnknown // alive; it does not let us in
	}
	if exhaustion.Caused(err) {
		return cluster.ServerUnknown // it was not asked
	}
	if errors.Is(err, context.DeadlineExceeded) || os.IsTimeout(err) {
		return cluster.ServerHung
	}
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
		return cluster.ServerStarting // its socket is not there yet
	}
	return cluster.ServerStarting // it ends sessions: on its way up or down
}

// follows names the backend that a primary_conninfo is of.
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
	return Elsewhere
}

// slotOn is the slot that this server uses on b: only an agent there makes it, and
// only where pgproxy manages the servers.
func (a *Agent) slotOn(b *cluster.Backend) string {
	if b.Agent == "" || !a.deps.Managed {
		return ""
	}
	return slotName(a.deps.Backend)
}

// reader takes the columns of a row in turn and keeps the first error.
type rowReader struct {
	row []string
	err error
}

func (r *rowReader) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

func (r *rowReader) text() string {
	if len(r.row) == 0 {
		r.fail(errors.New("a column is missing"))
		return ""
	}
	v := r.row[0]
	r.row = r.row[1:]
	return v
}

// number is 0 for NULL.
func (r *rowReader) number() uint64 {
	v := r.text()
	if v == "" {
		return 0
	}
	n, err := strconv.ParseUint(v, 10, 64)
	if err != nil {
		r.fail(err)
	}
	return n
}

// lsn is 0 for NULL.
func (r *rowReader) lsn() cluster.LSN {
	v := r.text()
	if v == "" {
		return 0
	}
	l, err := cluster.ParseLSN(v)
	if err != nil {
		r.fail(err)
	}
	return l
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
