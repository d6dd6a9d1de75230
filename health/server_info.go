package health

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
	"github.com/pgproxy/pgproxy/internal/pgprobe"
)

// facts is what one server says about itself. It is immutable.
type serverInfo struct {
	role               cluster.Role
	systemID           uint64
	timeline           uint32
	insert             cluster.LSN // of a primary, without the header of a page that is still empty
	received           cluster.LSN // of a standby; too little after a restart without its primary
	replayed           cluster.LSN
	xactAge            float64 // seconds since the commit that was replayed last, by the clocks of both; -1 none
	version            int
	startedAt          time.Time
	collation          string   // versions of the libraries that sort
	syncNames          string   // of a primary
	waitingCommits     []string // that wait there for a synchronous standby: process and transaction
	commitStillWaiting bool     // one of them did so when it was asked before
	settings           []string // values of outputSettings
	connectionSlots    int      // for sessions of those who are not superusers
	clients            int      // sessions; without pg_monitor only the probes' own
	replicationSlots   []cluster.Slot
	// clock is what its clock said between asked and answered, microseconds since 1970; 0: nothing.
	clock                  int64
	queriedAt, respondedAt time.Time

	// A standby's walreceiver: whether it streams, how many seconds ago its primary last sent it
	// something (-1: not known), and how its primary may know it.
	streaming      bool
	lastMessageAge float64
	slot, appName  string
	remote         netip.Addr // that the probe was connected to; invalid for a Unix socket
	replicas       []replica
}

// replica is a row of pg_stat_replication.
type replica struct {
	appName, slot    string
	addr             netip.Addr
	state, syncState string
	flush            cluster.LSN
	receiver         bool // it can never be promoted: pg_receivewal, the copy of a server being made, or a subscriber
}

// synchronous reports whether commits may wait for it alone.
func (r *replica) synchronous() bool { return r.syncState == "sync" || r.syncState == "quorum" }

// outputSettings are those that change what a query answers. Two servers must
// agree on them before one may answer for the other.
var outputSettings = []string{
	"server_encoding", "DateStyle", "IntervalStyle", "TimeZone", "timezone_abbreviations",
	"extra_float_digits", "bytea_output", "xmlbinary", "xmloption",
	"lc_messages", "lc_monetary", "lc_numeric", "lc_time",
	"standard_conforming_strings", "backslash_quote", "escape_string_warning", "array_nulls",
	"transform_null_equals", "quote_all_identifiers", "default_text_search_config", "search_path",
	"row_security", "gin_fuzzy_search_limit", "client_min_messages", "integer_datetimes",
}

// The two statements are prepared when a probe logs in, which saves four fifths of
// their price afterwards (0.25 instead of 1.2 ms), and run in one round trip.
const executeInfoSQL = "EXECUTE facts; EXECUTE replicas"

// prepareFacts is sent before runFacts in the same message.
//
// The role is that of the CASE which reads the insert position: both come from
// one look. The timeline of a primary is in the name of the file it writes; the
// control file still has the old one after a promotion until the first
// checkpoint. The timeline of a standby is what its walreceiver follows; without
// one the control file has it as of the last restart point, which can be too old,
// never too new (measured on 15). The position comes before the timeline: a
// server that moves on between the two has this position in its history.
//
// One collation of libc and one of ICU stand for all of their library (the
// catalog is the same on all servers, so it is the same one everywhere).
var prepareInfoSQL = `PREPARE facts AS SELECT
	CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_insert_lsn() END,
	CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_insert_lsn()) END,
	pg_last_wal_replay_lsn(),
	pg_last_wal_receive_lsn(),
	` + standbyTimeline + `,
	extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()),
	(SELECT system_identifier FROM pg_control_system()),
	current_setting('server_version_num'),
	(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
	pg_size_bytes(current_setting('wal_segment_size')),
	current_setting('wal_block_size'),
	CASE WHEN NOT pg_is_in_recovery() THEN current_setting('synchronous_standby_names') END,
	(SELECT status FROM pg_stat_wal_receiver),
	(SELECT slot_name FROM pg_stat_wal_receiver),
	(SELECT conninfo FROM pg_stat_wal_receiver),
	concat_ws(' ',
		(SELECT 'libc ' || pg_collation_actual_version(oid) FROM pg_collation
			WHERE collprovider = 'c' AND collcollate <> 'C' AND collcollate <> 'POSIX' AND collcollate NOT LIKE 'C.%'
			ORDER BY oid LIMIT 1),
		(SELECT 'icu ' || pg_collation_actual_version(oid) FROM pg_collation
			WHERE collprovider = 'i' AND collname = 'und-x-icu' LIMIT 1))` +
	settingColumns() + `,
	(extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
	CASE WHEN NOT pg_is_in_recovery() AND current_setting('synchronous_standby_names') <> '' THEN
		(SELECT string_agg(pid || '/' || coalesce(backend_xid::text, ''), ' ') FROM pg_stat_activity WHERE wait_event = 'SyncRep') END,
	(SELECT extract(epoch FROM clock_timestamp() - last_msg_receipt_time) FROM pg_stat_wal_receiver),
	current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
		- coalesce(current_setting('reserved_connections', true)::int, 0),
	(SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'),
	(SELECT string_agg(concat_ws(' ', slot_name, restart_lsn, active), ',')
		FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary AND restart_lsn IS NOT NULL);
PREPARE replicas AS SELECT r.application_name, host(r.client_addr), r.state, r.sync_state, s.slot_name, r.flush_lsn,
		r.flush_lsn IS NOT NULL AND r.replay_lsn IS NULL OR coalesce(s.slot_type = 'logical', false)
	FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid;
`

// standbyTimeline is an expression; COALESCE reads the control file only when
// there is no walreceiver or it may not be seen.
const standbyTimeline = `COALESCE((SELECT received_tli FROM pg_stat_wal_receiver),
		GREATEST((SELECT timeline_id FROM pg_control_checkpoint()),
			(SELECT min_recovery_end_timeline FROM pg_control_recovery())))`

func settingColumns() string {
	var b strings.Builder
	for _, name := range outputSettings {
		// true: NULL where the version does not have it
		fmt.Fprintf(&b, ",\n\tcurrent_setting('%s', true)", name)
	}
	return b.String()
}

// askFacts asks one server about itself by query, which ends with runFacts; last is its
// last answer or nil.
func queryServerInfo(ctx context.Context, conn *pgprobe.Conn, query string, last *serverInfo) (*serverInfo, error) {
	asked := time.Now()
	results, err := conn.Exec(ctx, query)
	answered := time.Now()
	if err != nil {
		return nil, fmt.Errorf("query health: %w", err)
	}
	results = results[max(0, len(results)-2):]
	if len(results) != 2 || len(results[0].Rows) != 1 {
		return nil, errors.New("query health: unexpected shape of the answer")
	}
	row := row{values: results[0].Rows[0]}
	f := parseServerInfo(&row)
	f.queriedAt, f.respondedAt = asked, answered
	for _, r := range results[1].Rows {
		f.replicas = append(f.replicas, parseReplica(r))
	}
	if row.err != nil {
		return nil, fmt.Errorf("query health: %w", row.err)
	}
	if addr, err := netip.ParseAddrPort(conn.RemoteAddr().String()); err == nil {
		f.remote = addr.Addr().Unmap()
	}
	if last != nil && last.startedAt.Equal(f.startedAt) && f.role == cluster.RoleStandby {
		// The control file lags; a running server's timeline never goes back.
		f.timeline = max(f.timeline, last.timeline)
	}
	f.commitStillWaiting = last != nil && slices.ContainsFunc(f.waitingCommits, func(c string) bool { return slices.Contains(last.waitingCommits, c) })
	return f, nil
}

func parseServerInfo(r *row) *serverInfo {
	f := &serverInfo{role: cluster.RoleStandby, xactAge: -1, lastMessageAge: -1}
	insert, walFile := r.text(), r.text()
	f.replayed, f.received = r.lsn(), r.lsn()
	f.timeline = uint32(r.uint(32))
	if age := r.text(); age != "" {
		f.xactAge = r.float(age)
	}
	// A bigint in the catalog, an unsigned number in pg_control.
	f.systemID = uint64(r.int())
	f.version = int(r.int())
	f.startedAt = time.UnixMicro(r.int())
	segment, block := r.uint(64), r.uint(64)
	f.syncNames = r.text()
	f.streaming = r.text() == "streaming"
	f.slot = r.text()
	f.appName = libpq.ReceiverName(r.text())
	f.collation = r.text()
	for range outputSettings {
		f.settings = append(f.settings, r.text())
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
	if insert != "" {
		f.role = cluster.RolePrimary
		f.insert = trimHeader(r.parseLSN(insert), segment, block)
		f.timeline = r.fileTimeline(walFile)
	}
	return f
}

func parseReplica(values [][]byte) replica {
	r := row{values: values}
	rep := replica{appName: r.text()}
	// NULL and so invalid for a Unix socket, or without the right to see it.
	rep.addr, _ = netip.ParseAddr(r.text())
	rep.addr = rep.addr.Unmap()
	rep.state, rep.syncState, rep.slot = r.text(), r.text(), r.text()
	rep.flush = r.lsn()
	rep.receiver = r.text() == "t"
	return rep
}

// Sizes of the headers of WAL pages (xlog_internal.h, SizeOfXLogShortPHD and
// SizeOfXLogLongPHD, the latter on the first page of a segment file).
const (
	shortHeader = 24
	longHeader  = 40
)

// trimHeader returns the end of the last record for an insert position right after
// the header of an empty page. pg_current_wal_insert_lsn counts that header although
// no record uses it yet. The replay position of a standby does not: after
// pg_switch_wal an idle primary would stay 40 bytes ahead of everybody (measured on 15).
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

// row reads the columns of a row from left to right and keeps the first error.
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

func (r *row) uint(bits int) uint64 {
	n, err := strconv.ParseUint(r.text(), 10, bits)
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

// fileTimeline returns the timeline in the name of a WAL file, its first eight
// hexadecimal digits.
func (r *row) fileTimeline(name string) uint32 {
	if len(name) != 24 {
		r.fail(fmt.Errorf("WAL file name %q", name))
		return 0
	}
	n, err := strconv.ParseUint(name[:8], 16, 32)
	if err != nil {
		r.fail(err)
	}
	return uint32(n)
}
