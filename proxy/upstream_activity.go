package proxy

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// ServerActivity describes one server process. If the monitor role lacks pg_monitor, only User, Application, Blockers and
// the WaitType "Lock" are known.
type ServerActivity struct {
	WaitType, Wait string // wait_event_type and wait_event; empty if the process is not waiting
	Statement      string // first 200 characters of the current or last statement
	State          string
	// Age is the time since the process began its transaction or, outside of one, its last statement. It is 0 if unknown.
	Age                       time.Duration
	User, Application, Client string
	Blockers                  []uint32 // result of pg_blocking_pids, in which 0 stands for a prepared transaction
}

const (
	activityTimeout = time.Second
	// maxTracedWaits limits the calls of pg_blocking_pids, each of which briefly stops the server's lock manager. The oldest
	// waits are traced, because the later ones queue behind them.
	maxTracedWaits = 200
	// activityQuery needs pg_locks only for processes whose wait the monitor role may not see.
	activityQuery = `WITH a AS (
	SELECT *, wait_event_type = 'Lock' OR state IS NULL AND query = '<insufficient privilege>'
		AND pid IN (SELECT pid FROM pg_locks WHERE NOT granted) AS blocked
	FROM pg_stat_activity
), traced AS (
	SELECT pid, pg_blocking_pids(pid) AS blockers FROM (SELECT pid FROM a WHERE blocked ORDER BY query_start LIMIT $2) AS oldest
)
SELECT pid, CASE WHEN blocked THEN 'Lock' ELSE coalesce(wait_event_type, '') END, coalesce(wait_event, ''),
	CASE WHEN state IS NULL THEN '' ELSE substr(query, 1, 200) END, coalesce(state, ''),
	coalesce(extract(epoch FROM clock_timestamp() - least(xact_start, query_start)), 0)::float8,
	coalesce(usename::text, ''), coalesce(application_name, ''), coalesce(host(client_addr), ''), blockers
FROM a LEFT JOIN traced USING (pid)
WHERE pid = ANY($1) OR blocked OR pid IN (SELECT unnest(blockers) FROM traced)`
)

// Activity describes the given processes of the named backend, and all its processes that wait for a lock or block another.
// It opens a new connection each time, so it is meant only for operator commands.
func (u *Upstream) Activity(ctx context.Context, name string, pids []uint32) (map[uint32]ServerActivity, error) {
	b := u.cluster.State().Backend(name)
	if b == nil {
		return nil, fmt.Errorf("no backend %q", name)
	}
	ctx, done := context.WithTimeout(ctx, activityTimeout)
	defer done()
	conn, err := u.cluster.Connector.OpenMonitor(ctx, *b, nil, "", activityTimeout)
	if err != nil {
		return nil, fmt.Errorf("query pg_stat_activity on %s: %w", name, err)
	}
	defer conn.Close()
	rows, err := conn.Query(ctx, activityQuery, pids, maxTracedWaits)
	if err != nil {
		return nil, fmt.Errorf("query pg_stat_activity on %s: %w", name, err)
	}
	all := make(map[uint32]ServerActivity)
	var (
		pid      uint32
		a        ServerActivity
		age      float64
		blockers []uint32
	)
	columns := []any{&pid, &a.WaitType, &a.Wait, &a.Statement, &a.State, &age, &a.User, &a.Application, &a.Client, &blockers}
	if _, err := pgx.ForEachRow(rows, columns, func() error {
		a.Statement, a.User, a.Application = cleantext.Message(a.Statement), cleantext.Name(a.User), cleantext.Name(a.Application)
		a.Age = time.Duration(max(age, 0) * float64(time.Second))
		a.Blockers = slices.Compact(slices.Sorted(slices.Values(blockers))) // parallel workers repeat their leader
		all[pid] = a
		return nil
	}); err != nil {
		return nil, fmt.Errorf("query pg_stat_activity on %s: %w", name, err)
	}
	return all, nil
}
