package agent

import (
	"context"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// blockersQuery finds the sessions that block WAL replay: those that hold a lock that the startup process
// wants, or that hold the oldest snapshot. Before PostgreSQL 14, no wait event shows a snapshot conflict, so
// the query assumes one if the replay position has not advanced.
const blockersQuery = `WITH startup AS (
		SELECT pid, wait_event_type = 'Lock' AS lock, wait_event LIKE 'RecoveryConflict%%' OR wait_event IN ('BufferPin', 'BufferCleanup')
			OR wait_event IS NULL AND current_setting('server_version_num')::int < 140000 AND pg_last_wal_replay_lsn()::text = '%s' AS snapshot
		FROM pg_stat_activity WHERE backend_type = 'startup'),
	clients AS (
		SELECT pid, concat(pid, ' ', usename, '@', datname, ' ' || nullif(application_name, ''),
			' since ' || to_char(xact_start AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"')) AS name,
			age(backend_xmin) AS age, max(age(backend_xmin)) OVER () AS oldest
		FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()),
	found AS MATERIALIZED ( -- before any is ended
		SELECT c.pid, c.name FROM clients c, startup s WHERE s.snapshot AND c.age = c.oldest OR s.lock AND EXISTS (
			SELECT FROM pg_locks w, pg_locks h WHERE w.pid = s.pid AND NOT w.granted AND h.granted AND h.pid = c.pid
				AND (w.locktype, w.database, w.relation, w.classid, w.objid) IS NOT DISTINCT FROM (h.locktype, h.database, h.relation, h.classid, h.objid)))
	SELECT pg_last_wal_replay_lsn(), string_agg(name, E'\n') FILTER (WHERE NOT %t OR pg_terminate_backend(pid)) FROM found`

// blockers returns the sessions that block WAL replay on this standby, and terminates them if end is set. It
// also returns the current replay position. before is the position that the previous call returned, or "" for
// the first call.
func (a *Agent) blockers(ctx context.Context, before string, end bool) (replayed string, names []string, err error) {
	row, err := query.Row(ctx, a.server.Conn, fmt.Sprintf(blockersQuery, before, end))
	if err != nil {
		return "", nil, err
	}
	if row[1] != "" {
		names = strings.Split(row[1], "\n")
	}
	return row[0], names, nil
}

// Blockers lists the sessions that block WAL replay on this server, which a promotion would terminate. It
// returns "" if there are none or the server cannot be queried.
func (a *Agent) Blockers(ctx context.Context) string {
	_, names, _ := a.blockers(ctx, "", false)
	return strings.Join(names, ", ")
}
