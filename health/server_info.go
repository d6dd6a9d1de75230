package health

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// serverInfo is the result of the probe query on one server. It is immutable.
type serverInfo struct {
	noPositions string    // see cluster.Observation.NoPositions
	refusedAt   time.Time // when the server last refused a WAL function; zero if noPositions is empty

	role     cluster.Role
	systemID uint64
	timeline uint32
	insert   cluster.LSN // primary's WAL insert position, excluding an empty page's header
	// received is a standby's WAL receive position. It is too low if the standby has restarted and not yet
	// reconnected to its primary.
	received cluster.LSN
	replayed cluster.LSN
	ended    uint64 // see cluster.Run
	// checkpoint is the latest checkpoint of a primary that has started without recovery, and otherwise 0.
	checkpoint cluster.LSN
	// xactAge is the age of the last replayed commit in seconds, or -1 if there is none. It depends on the
	// clocks of both the primary and the standby.
	xactAge            float64
	version            int
	startedAt          time.Time
	collation          string   // collation versions of libc and ICU
	syncNames          string   // synchronous_standby_names; set only for a primary
	waitingCommits     []string // "pid/xid" of each commit that waits for a synchronous standby
	commitStillWaiting bool     // true if one of waitingCommits was also waiting at the previous probe
	isolation          string   // default_transaction_isolation
	emptySettings      []string // see cluster.Observation.EmptySettings
	lockWaiters        []uint32 // see cluster.Observation.LockWaiters
	connectionSlots    int      // max_connections minus the reserved connections
	// clients is the number of client sessions. Without pg_monitor, only the monitor role's own sessions are
	// counted.
	clients          int
	replicationSlots []cluster.Slot
	// configVersion and defaultsToReadOnly are described at cluster.Observation.
	configVersion      string
	defaultsToReadOnly bool
	// settings has the values that are compared between servers (settings.go). They are current while settingsStamp stays the same.
	settings      map[string]string
	settingsStamp string
	// clock is the server's time in microseconds since 1970, read between queriedAt and respondedAt. It is 0
	// if unknown.
	clock                  int64
	queriedAt, respondedAt time.Time

	// The following fields describe a standby's WAL receiver. lastMessageAge is the time in seconds since the
	// last message from the primary, or -1 if unknown. slot and appName identify the standby in the primary's
	// pg_stat_replication.
	streaming      bool
	lastMessageAge float64
	slot, appName  string
	remote         netip.Addr // IP address that the probe connected to; invalid for a Unix socket
	replicas       []replica
}

func (f *serverInfo) major() int { return f.version / 10000 }

// replica is a row of pg_stat_replication.
type replica struct {
	appName, slot    string
	addr             netip.Addr
	state, syncState string
	flush, replay    cluster.LSN
	// receiver is true for a client that receives WAL but cannot be promoted, such as pg_receivewal, the WAL
	// stream of a base backup, or a logical subscriber.
	receiver bool
}

// synchronous reports whether this replica's acknowledgments count toward synchronous commits.
func (r *replica) synchronous() bool { return r.syncState == "sync" || r.syncState == "quorum" }

// executeInfoSQL returns the two probe statements, for one round trip. They are prepared at login, which cuts the
// cost of each later probe from 1.2 ms to 0.25 ms.
func executeInfoSQL(last *serverInfo) string {
	return "EXECUTE facts(" + sqlquote.ASCIILiteral(cmp.Or(last, new(serverInfo)).settingsStamp) + "); EXECUTE replicas"
}

// prepareInfoSQL prepares the probe statements. It is sent before executeInfoSQL, in the same query string.
//
// The server's role is derived from the CASE expression that reads the insert position, so the two are
// consistent. A primary's timeline comes from the name of its current WAL file, because after a promotion the
// control file keeps the old timeline until the first checkpoint. A standby's timeline comes from its WAL
// receiver. Without a WAL receiver it comes from the control file as of the last restartpoint, which can be
// too old but never too new (measured on PostgreSQL 15). The position is read before the timeline, so the
// position is in that timeline's history even if the server switches timelines in between.
//
// One libc collation and one ICU collation represent the versions of their libraries. All servers have the
// same catalog, so they pick the same collations.
var prepareInfoSQL = prepareFactsSQL(func(column string) string { return column }) + `;
PREPARE replicas AS SELECT r.application_name, host(r.client_addr), r.state, r.sync_state, s.slot_name, r.flush_lsn,
		r.flush_lsn IS NOT NULL AND r.replay_lsn IS NULL OR coalesce(s.slot_type = 'logical', false), r.replay_lsn
	FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid;
`

// prepareFactsSQL returns the first probe statement. wal maps each column that needs a WAL function, or that serves
// only to compare standbys with their primary. Without the setting, the server would plan the first five probes of each login.
func prepareFactsSQL(wal func(column string) string) string {
	return `SET plan_cache_mode = force_generic_plan; PREPARE facts(text) AS SELECT
	` + wal(`CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() END`) + `,
	` + wal(`CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END`) + `,
	` + wal(`pg_last_wal_replay_lsn()`) + `,
	` + wal(`pg_last_wal_receive_lsn()`) + `,
	` + wal(standbyTimeline) + `,
	` + wal(`extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp())`) + `,
	(SELECT system_identifier FROM pg_control_system()),
	current_setting('server_version_num'),
	` + startedSQL + `,
	pg_size_bytes(current_setting('wal_segment_size')),
	current_setting('wal_block_size'),
	CASE WHEN NOT pg_is_in_recovery() THEN current_setting('synchronous_standby_names') END,
	` + wal(`(SELECT status FROM pg_stat_wal_receiver)`) + `,
	` + wal(`(SELECT slot_name FROM pg_stat_wal_receiver)`) + `,
	` + wal(`(SELECT conninfo FROM pg_stat_wal_receiver)`) + `,
	` + wal(`concat_ws(' ',
		(SELECT 'libc ' || pg_collation_actual_version(oid) FROM pg_collation
			WHERE collprovider = 'c' AND collcollate <> 'C' AND collcollate <> 'POSIX' AND collcollate NOT LIKE 'C.%'
			ORDER BY oid LIMIT 1),
		(SELECT 'icu ' || pg_collation_actual_version(oid) FROM pg_collation
			WHERE collprovider = 'i' AND collname = 'und-x-icu' LIMIT 1))`) + `,
	` + wal(settingsStampSQL) + `,
	` + wal(settingsSQL) + `,
	(extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
	CASE WHEN NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> '' THEN
		(SELECT string_agg(pid || '/' || coalesce(backend_xid::text, ''), ' ') FROM pg_stat_activity WHERE wait_event = 'SyncRep') END,
	` + wal(`(SELECT extract(epoch FROM clock_timestamp() - last_msg_receipt_time) FROM pg_stat_wal_receiver)`) + `,
	current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- coalesce(current_setting('reserved_connections', true)::int, 0),
	(SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'),
	` + wal(`(SELECT string_agg(concat_ws(' ', slot_name, restart_lsn, active), ',')
		FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary AND restart_lsn IS NOT NULL)`) + `,
	current_setting('default_transaction_isolation'),
	` + keepalive.LoadedSQL + `, current_setting('default_transaction_read_only'),
	CASE WHEN pg_is_in_recovery() THEN
		(SELECT string_agg(pid::text, ' ') FROM pg_stat_activity WHERE wait_event_type = 'Lock' HAVING bool_or(backend_type = 'startup')) END,
	` + wal(`CASE WHEN pg_last_wal_replay_lsn() IS NULL THEN (SELECT checkpoint_lsn FROM pg_control_checkpoint()) END`) + `,
	` + wal(endedSQL)
}

// endedSQL is an SQL expression for the number of transaction IDs that a primary has finished with. Unlike the WAL position,
// it does not change in a checkpoint or a vacuum. The statement's snapshot precedes that position.
const endedSQL = `CASE WHEN NOT pg_is_in_recovery() THEN
		txid_snapshot_xmax(txid_current_snapshot()) - (SELECT count(*) FROM txid_snapshot_xip(txid_current_snapshot())) END`

// reportedValuesSQL stands in for the time of the last reload if the monitor role may not read that time.
const reportedValuesSQL = `(SELECT string_agg(current_setting(n), ' ') FROM unnest(ARRAY['TimeZone', 'DateStyle', 'IntervalStyle',
		'standard_conforming_strings', 'default_transaction_read_only', 'search_path']) n)`

// withoutRefusedFunction returns query without the function that err refuses, if the probe can do without that.
func withoutRefusedFunction(query string, err error) string {
	switch why := pgprobe.Unavailable(err); {
	case strings.Contains(why, "pg_conf_load_time"):
		// Nothing else shows every reload, so each probe gets a new stamp and reads the settings.
		query = strings.ReplaceAll(query, settingsStampSQL, "clock_timestamp()::text")
		return strings.ReplaceAll(query, keepalive.LoadedSQL, reportedValuesSQL)
	case strings.Contains(why, "pg_show_all_settings"):
		return strings.ReplaceAll(query, allSettingsSQL, outputSettingsSQL)
	}
	return query
}

// startedSQL is an SQL expression for the server's start time in microseconds since 1970.
const startedSQL = `(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint`

// standbyTimeline is an SQL expression for a standby's timeline. It reads the control file only if there is
// no WAL receiver or the role may not see it.
const standbyTimeline = `COALESCE((SELECT received_tli FROM pg_stat_wal_receiver),
		GREATEST((SELECT timeline_id FROM pg_control_checkpoint()),
			(SELECT min_recovery_end_timeline FROM pg_control_recovery())))`

// queryServerInfo runs query, which must end with executeInfoSQL, and parses the results. last is the
// previous result from the same server, or nil.
func queryServerInfo(ctx context.Context, conn *pgprobe.Conn, query string, last *serverInfo) (*serverInfo, error) {
	asked := time.Now()
	// The connection has the server's default isolation level, which may be serializable. A standby rejects that.
	results, err := conn.Exec(ctx, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "+query)
	answered := time.Now()
	if other := withoutRefusedFunction(query, err); other != query {
		return queryServerInfo(ctx, conn, "DEALLOCATE ALL; "+other, last)
	}
	if err != nil {
		return nil, fmt.Errorf("query health: %w", err)
	}
	var empty []string
	if n := len(results); n > 2 { // of the earlier statements, only that of watchedSettings returns rows
		for _, r := range results[n-3].Rows {
			empty = append(empty, string(r[0]))
		}
	}
	results = results[max(0, len(results)-2):]
	if len(results) != 2 || len(results[0].Rows) != 1 {
		return nil, errors.New("query health: unexpected number of results or rows")
	}
	row := row{values: results[0].Rows[0]}
	f := parseServerInfo(&row)
	f.queriedAt, f.respondedAt, f.emptySettings = asked, answered, empty
	for _, r := range results[1].Rows {
		f.replicas = append(f.replicas, parseReplica(r))
	}
	if row.err != nil {
		return nil, fmt.Errorf("query health: %w", row.err)
	}
	if addr, err := netip.ParseAddrPort(conn.RemoteAddr().String()); err == nil {
		f.remote = addr.Addr().Unmap()
	}
	if last != nil && f.settings == nil {
		f.settings = last.settings
	}
	if last != nil && f.noPositions != "" {
		f.noPositions, f.refusedAt = cmp.Or(last.noPositions, f.noPositions), last.refusedAt
	} else if last != nil && last.startedAt.Equal(f.startedAt) && f.role == cluster.RoleStandby {
		// Never report a lower timeline than the previous probe did. A running server's timeline does not
		// decrease, but the value from the control file may be outdated.
		f.timeline = max(f.timeline, last.timeline)
	}
	f.commitStillWaiting = last != nil && slices.ContainsFunc(f.waitingCommits, func(c string) bool { return slices.Contains(last.waitingCommits, c) })
	return f, nil
}

func parseServerInfo(r *row) *serverInfo {
	f := &serverInfo{role: cluster.RoleStandby, xactAge: -1, lastMessageAge: -1}
	insert, walFile := r.text(), r.text()
	f.replayed, f.received = r.lsn(), r.lsn()
	timeline := r.text()
	if age := r.text(); age != "" {
		f.xactAge = r.float(age)
	}
	// The system identifier is unsigned in pg_control, but SQL returns it as a signed bigint.
	f.systemID = uint64(r.int())
	f.version = int(r.int())
	f.startedAt = time.UnixMicro(r.int())
	segment, block := r.uint(64), r.uint(64)
	f.syncNames = r.text()
	f.streaming = r.text() == "streaming"
	f.slot = r.text()
	f.appName = libpq.ReceiverName(r.text())
	f.collation = r.text()
	f.settingsStamp = r.text()
	if settings := r.text(); settings != "" {
		// A value need not be valid UTF-8. It is then compared with replacement characters.
		r.fail(json.Unmarshal([]byte(settings), &f.settings))
		dropHarmless(f.settings)
	}
	f.clock = r.int()
	f.waitingCommits = strings.Fields(r.text())
	if heard := r.text(); heard != "" {
		f.lastMessageAge = r.float(heard)
	}
	f.connectionSlots, f.clients = int(r.int()), int(r.int())
	for text := range strings.SplitSeq(r.text(), ",") {
		if w := strings.Fields(text); len(w) == 3 {
			f.replicationSlots = append(f.replicationSlots, cluster.Slot{Name: w[0], Restart: r.parseLSN(w[1]), Active: w[2] == "t"})
		}
	}
	f.isolation = r.text()
	f.configVersion, f.defaultsToReadOnly = r.text(), r.text() == "on"
	for pid := range strings.FieldsSeq(r.text()) {
		f.lockWaiters = append(f.lockWaiters, uint32(r.parseUint(pid, 32)))
	}
	f.checkpoint = r.lsn()
	if ended := r.text(); ended != "" {
		f.ended = r.parseUint(ended, 64)
	}
	switch {
	case len(r.values) > 0: // only prepareWithoutWALSQL has another column
		if f.noPositions = "a WAL function is unavailable"; r.text() == "f" {
			f.role = cluster.RolePrimary
		}
	case insert == "":
		f.timeline = uint32(r.parseUint(timeline, 32))
	default:
		f.role = cluster.RolePrimary
		f.insert = trimHeader(r.parseLSN(insert), segment, block)
		f.timeline = r.fileTimeline(walFile)
	}
	return f
}

func parseReplica(values [][]byte) replica {
	r := row{values: values}
	rep := replica{appName: r.text()}
	// client_addr is NULL for a Unix socket or if the role may not see it. addr is then invalid.
	rep.addr, _ = netip.ParseAddr(r.text())
	rep.addr = rep.addr.Unmap()
	rep.state, rep.syncState, rep.slot = r.text(), r.text(), r.text()
	rep.flush = r.lsn()
	rep.receiver, rep.replay = r.text() == "t", r.lsn()
	return rep
}

// run describes the WAL of a primary. Recovery has ended at the last complete record. A server that has needed no
// recovery had a checkpoint as its last record.
func (f *serverInfo) run() (r cluster.Run) {
	r.Ended = f.ended
	if end := max(f.replayed, f.checkpoint); end > 0 {
		r.Origin = end + cluster.OriginMargin
	}
	for _, rep := range f.replicas {
		if rep.state == "streaming" && !rep.receiver && rep.replay <= f.insert {
			r.Replicated = max(r.Replicated, rep.replay)
		}
	}
	return r
}

// These are the sizes of WAL page headers: SizeOfXLogShortPHD and SizeOfXLogLongPHD in xlog_internal.h. The
// first page of a segment has the long header.
const (
	shortHeader = 24
	longHeader  = 40
)

// trimHeader moves an insert position that points just past the header of an empty WAL page back to the end
// of the last record. pg_current_wal_insert_lsn counts that header, but a standby's replay position does not.
// Without the correction, an idle primary would stay 40 bytes ahead of all standbys after pg_switch_wal
// (measured on PostgreSQL 15).
func trimHeader(lsn cluster.LSN, segment, block uint64) cluster.LSN {
	if segment == 0 || block == 0 {
		return lsn
	}
	switch n := uint64(lsn); {
	case n%segment == longHeader:
		return lsn - longHeader
	case n%block == shortHeader && n%segment != shortHeader:
		return lsn - shortHeader
	}
	return lsn
}

// row parses the columns of a result row from left to right and keeps the first error.
type row struct {
	values [][]byte
	err    error
}

func (r *row) text() string {
	if len(r.values) == 0 {
		r.fail(errors.New("a column is missing"))
		return ""
	}
	v := r.values[0]
	r.values = r.values[1:]
	return string(v)
}

func (r *row) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

func (r *row) lsn() cluster.LSN {
	s := r.text()
	if s == "" {
		return 0
	}
	return r.parseLSN(s)
}

func (r *row) parseLSN(s string) cluster.LSN {
	l, err := cluster.ParseLSN(s)
	if err != nil {
		r.fail(err)
	}
	return l
}

func (r *row) int() int64 {
	n, err := strconv.ParseInt(r.text(), 10, 64)
	if err != nil {
		r.fail(err)
	}
	return n
}

func (r *row) uint(bits int) uint64 { return r.parseUint(r.text(), bits) }

func (r *row) parseUint(s string, bits int) uint64 {
	n, err := strconv.ParseUint(s, 10, bits)
	if err != nil {
		r.fail(err)
	}
	return n
}

func (r *row) float(s string) float64 {
	n, err := strconv.ParseFloat(s, 64)
	if err != nil {
		r.fail(err)
	}
	return n
}

// fileTimeline returns the timeline in a WAL file name, which is its first eight hexadecimal digits.
func (r *row) fileTimeline(name string) uint32 {
	if len(name) != 24 {
		r.fail(fmt.Errorf("invalid WAL file name %q", name))
		return 0
	}
	n, err := strconv.ParseUint(name[:8], 16, 32)
	if err != nil {
		r.fail(err)
	}
	return uint32(n)
}
