package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// SessionInfo describes a client's session for operators. Its texts have no control characters.
type SessionInfo struct {
	ID                          uint64
	Client                      string // its address; [local] for a Unix socket
	User, Database, Application string
	State                       string        // idle, active, idle in transaction, held
	For                         time.Duration // since State began; while it is active: since the statement did
	Transaction                 time.Duration // since its transaction block began; 0: it is in none
	Began                       time.Time
	Backends                    []string // of the server connections that it has now
	PIDs                        []uint32 // of the server processes, in the order of Backends
	Pinned                      []session.Pin
}

// Sessions describes all sessions, in the order of their start. Clients of PgBouncer's console are among
// them; replication clients are not.
func (s *Server) Sessions() []SessionInfo {
	var all []SessionInfo
	now := monotonic()
	for _, cs := range s.sessions.all() {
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
	for _, k := range s.sessions.consoles.list() {
		all = append(all, SessionInfo{
			ID: k.id, Client: k.Addr(), User: cleantext.Name(k.User), Database: consoleDatabase, Application: k.application,
			State: stateIdle.String(), For: k.idle(), Began: k.began,
		})
	}
	slices.SortFunc(all, func(a, b SessionInfo) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// bound names the servers that the session is connected to, and what pins it to the
// primary.
func (s *clientSession) serversAndPins() (names []string, pids []uint32, pinned []session.Pin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for slot := session.Primary; slot <= session.Standby; slot++ {
		if sv := s.mu.servers[slot]; sv != nil {
			names, pids = append(names, sv.serverConn.Backend), append(pids, sv.serverConn.PID)
		}
	}
	return names, pids, s.mu.core.Pins()
}

// ErrNoSession tells that there is no session of that ID.
var ErrNoSession = errors.New("no such session")

// Kill ends a session: its client is told 57P01, and the statement that runs for it
// is cancelled.
func (s *Server) Kill(id uint64) error {
	if s.sessions.consoles.kill(id) {
		return nil
	}
	s.sessions.mu.Lock()
	cs := s.sessions.mu.byID[id]
	s.sessions.mu.Unlock()
	if cs == nil {
		return ErrNoSession
	}
	serverConn, mayCommit := cs.beginCancel()
	cs.end(func() *pgError { return errKilled })
	if serverConn != nil {
		ctx, done := context.WithTimeout(context.Background(), killTimeout)
		defer done()
		if err := s.cancels.send(ctx, serverConn, mayCommit); err != nil {
			s.log.Warn("statement of a killed session not cancelled", "session", id, "error", err)
		}
	}
	return nil
}

// ServerActivity is what a server says of one of its processes (pg_stat_activity).
type ServerActivity struct {
	WaitType, Wait string // wait_event_type and wait_event; "" for nothing
	Statement      string // that runs, or ran last; its beginning
}

const (
	activityTimeout = time.Second
	// Who may not see what a process does gets no state.
	activityQuery = `SELECT pid, coalesce(wait_event_type, ''), coalesce(wait_event, ''),
	CASE WHEN state IS NULL THEN '' ELSE substr(query, 1, 200) END
FROM pg_stat_activity WHERE pid = ANY($1)`
)

// Activity asks a backend what its processes do. It logs in anew, for operators only.
func (s *Server) Activity(ctx context.Context, name string, pids []uint32) (map[uint32]ServerActivity, error) {
	b := s.deps.Cluster.State().Backend(name)
	if b == nil {
		return nil, fmt.Errorf("no backend %q", name)
	}
	ctx, done := context.WithTimeout(ctx, activityTimeout)
	defer done()
	conn, err := s.connector.OpenMonitor(ctx, *b, nil, "", activityTimeout)
	if err != nil {
		return nil, fmt.Errorf("ask %s what its processes do: %w", name, err)
	}
	defer conn.Close()
	rows, err := conn.Query(ctx, activityQuery, pids)
	if err != nil {
		return nil, fmt.Errorf("ask %s what its processes do: %w", name, err)
	}
	all := make(map[uint32]ServerActivity)
	var pid uint32
	var a ServerActivity
	if _, err := pgx.ForEachRow(rows, []any{&pid, &a.WaitType, &a.Wait, &a.Statement}, func() error {
		a.Statement = cleantext.Message(a.Statement)
		all[pid] = a
		return nil
	}); err != nil {
		return nil, fmt.Errorf("ask %s what its processes do: %w", name, err)
	}
	return all, nil
}

// Pools counts the server connections, by backend, database and user.
func (s *Server) Pools() []pool.Info {
	all := s.pools.Users()
	for i := range all {
		all[i].User, all[i].Database = cleantext.Name(all[i].User), cleantext.Name(all[i].Database)
	}
	return all
}
