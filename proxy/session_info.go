package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// SessionInfo describes a client's session for operators. Its strings contain no control characters.
type SessionInfo struct {
	ID                          uint64
	Client                      string // client address; [local] for a Unix socket
	User, Database, Application string
	State                       string        // "idle", "active", "idle in transaction" or "held"
	For                         time.Duration // time in the current State; if active, age of the statement
	Transaction                 time.Duration // age of the open transaction block; 0 if there is none
	Began                       time.Time
	Backends                    []string // backends of the server connections that the session holds
	PIDs                        []uint32 // server process IDs, in the order of Backends
	Pinned                      []core.Pin
}

// Sessions describes all sessions, oldest first. It includes clients of the PgBouncer console, but not
// replication clients.
func (u *Upstream) Sessions() []SessionInfo {
	var all []SessionInfo
	now := monotonic.Now()
	for _, cs := range u.all() {
		backends, pids, pinned := cs.serversAndPins()
		a := cs.activity()
		var transaction time.Duration
		if a.transaction != 0 {
			transaction = time.Duration(max(now-a.transaction, 1))
		}
		all = append(all, SessionInfo{
			Transaction: transaction,
			ID:          cs.id, Client: cs.client.Addr(), User: cleantext.Name(cs.client.User), Database: cleantext.Name(cs.client.Database),
			Application: cs.client.application, State: a.state.String(), For: time.Duration(max(now-a.since, 0)), Began: cs.began,
			Backends: backends, PIDs: pids, Pinned: pinned,
		})
	}
	for _, k := range u.consoleClients() {
		all = append(all, SessionInfo{
			ID: k.id, Client: k.Addr(), User: cleantext.Name(k.User), Database: consoleDatabase, Application: k.application,
			State: stateIdle.String(), For: k.idleTime(), Began: k.began,
		})
	}
	slices.SortFunc(all, func(a, b SessionInfo) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// serversAndPins returns the backend names and process IDs of the session's server connections, and the
// reasons why the session is pinned.
func (s *clientSession) serversAndPins() (names []string, pids []uint32, pinned []core.Pin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for slot := core.Primary; slot <= core.Standby; slot++ {
		if sv := s.mu.servers[slot]; sv != nil {
			names, pids = append(names, sv.serverConn.Backend), append(pids, sv.serverConn.PID)
		}
	}
	return names, pids, s.mu.core.Pins()
}

// ErrNoSession is returned by Kill if no session has the given ID.
var ErrNoSession = errors.New("no such session")

// Kill ends a session with SQLSTATE 57P01 and cancels its running statement, unless that is a commit that may
// be waiting for a synchronous standby.
func (u *Upstream) Kill(id uint64) error {
	if u.server.consoles.kill(id) {
		return nil
	}
	u.mu.Lock()
	cs := u.mu.byID[id]
	u.mu.Unlock()
	if cs == nil {
		return ErrNoSession
	}
	cs.kill(errKilled)
	return nil
}

// kill ends the session with the error why, as Upstream.Kill describes.
func (s *clientSession) kill(why *pgError) {
	serverConn, mayCommit := s.BeginCancel()
	s.end(func() *pgError {
		if s.over() {
			return nil
		}
		return why
	})
	if serverConn != nil {
		ctx, done := context.WithTimeout(context.Background(), killTimeout)
		defer done()
		if err := s.cluster.Cancels.Send(ctx, serverConn, mayCommit); err != nil {
			s.upstream.log.Warn("cannot cancel the statement of a killed session", "session", s.id, "error", err)
		}
	}
}

// ServerActivity is the pg_stat_activity information about one server process.
type ServerActivity struct {
	WaitType, Wait string // wait_event_type and wait_event; empty if the process is not waiting
	Statement      string // first 200 characters of the current or last statement
}

const (
	activityTimeout = time.Second
	// activityQuery returns an empty statement if state is NULL, which means that the monitor role may not
	// see the process's activity.
	activityQuery = `SELECT pid, coalesce(wait_event_type, ''), coalesce(wait_event, ''),
	CASE WHEN state IS NULL THEN '' ELSE substr(query, 1, 200) END
FROM pg_stat_activity WHERE pid = ANY($1)`
)

// Activity queries pg_stat_activity on the named backend for the given processes. It opens a new connection
// each time, so it is meant only for operator commands.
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
	rows, err := conn.Query(ctx, activityQuery, pids)
	if err != nil {
		return nil, fmt.Errorf("query pg_stat_activity on %s: %w", name, err)
	}
	all := make(map[uint32]ServerActivity)
	var pid uint32
	var a ServerActivity
	if _, err := pgx.ForEachRow(rows, []any{&pid, &a.WaitType, &a.Wait, &a.Statement}, func() error {
		a.Statement = cleantext.Message(a.Statement)
		all[pid] = a
		return nil
	}); err != nil {
		return nil, fmt.Errorf("query pg_stat_activity on %s: %w", name, err)
	}
	return all, nil
}

// Pools returns the number of server connections for each backend, database and user.
func (u *Upstream) Pools() []pool.Info {
	all := u.cluster.Pools.Users()
	for i := range all {
		all[i].User, all[i].Database = cleantext.Name(all[i].User), cleantext.Name(all[i].Database)
	}
	return all
}
