package agent

import (
	"context"
	"fmt"
	"strings"
)

// blockersQuery finds the sessions that the replay waits for: those that hold the lock that it wants, or the oldest snapshot. Before
// version 14 nothing tells that it waits for a snapshot; then it counts that it does not get on.
const blockersQuery = `WITH startup AS (
		SELECT pid, wait_event_type = 'Lock' AS lock, wait_event LIKE 'RecoveryConflict%%' OR wait_event = 'BufferPin'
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

// blockers names the sessions of this standby that hold up its replay, and ends them if it is to. before is how far the replay was at
// the call before, "" for the first one, and replayed how far it is.
func (a *Agent) blockers(ctx context.Context, before string, end bool) (replayed string, names []string, err error) {
	row, err := query(ctx, &a.localConn, fmt.Sprintf(blockersQuery, before, end))
	if err != nil {
		return "", nil, err
	}
	if row[1] != "" {
		names = strings.Split(row[1], "\n")
	}
	return row[0], names, nil
}

// Blockers names the sessions that hold up the replay of this server, which a promotion ends; "" none, or it cannot be asked.
func (a *Agent) Blockers(ctx context.Context) string {
	_, names, _ := a.blockers(ctx, "", false)
	return strings.Join(names, ", ")
}
