package proxy

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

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

	RunsOn    string // the one of Backends that runs the statement or has the open transaction; empty if none does
	WaitsFor  string // a wait inside pgproxy: "pool", "primary", "pause" or "standby"
	Statement string // the running or waiting statement, without comments and constants; empty if unknown
}

// Sessions describes all sessions, oldest first. It includes clients of the PgBouncer console, but not
// replication clients.
func (u *Upstream) Sessions() []SessionInfo {
	var all []SessionInfo
	for _, cs := range u.all() {
		all = append(all, cs.info())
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

// info describes the session at one moment.
func (s *clientSession) info() SessionInfo {
	info := SessionInfo{
		ID: s.id, Client: s.client.Addr(), User: cleantext.Name(s.client.User), Database: cleantext.Name(s.client.Database),
		Application: s.client.application, Began: s.began,
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	info.Backends, info.PIDs = s.servers()
	info.Pinned = s.mu.core.Pins()
	if sv := s.mu.servers[s.mu.core.WorkingSlot()]; sv != nil {
		info.RunsOn = sv.serverConn.Backend
	}
	a, now := s.activity(), monotonic.Now()
	// A read that waits for a standby or for a connection to it has no state of its own.
	if since := cmp.Or(s.io.waitsSince.Load(), s.mu.sampleWait.since); since != 0 && a.state == stateIdle {
		a.state, a.since = stateQueued, since
	}
	info.State, info.For = a.state.String(), time.Duration(max(now-a.since, 0))
	if a.transaction != 0 {
		info.Transaction = time.Duration(max(now-a.transaction, 1))
	}
	switch phase := s.statementPhase(); {
	case phase != phaseNone:
		info.WaitsFor, info.Statement = waitNames[phase], cleantext.Message(s.mu.core.CurrentSummary())
	case s.mu.suspension.input:
		info.WaitsFor = waitNames[phasePrimary]
	}
	return info
}

// serversAndPins returns the result of servers, and the reasons why the session is pinned.
func (s *clientSession) serversAndPins() (names []string, pids []uint32, pinned []core.Pin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names, pids = s.servers()
	return names, pids, s.mu.core.Pins()
}

// servers returns the backend names and process IDs of the session's server connections. s.mu must be held.
func (s *clientSession) servers() (names []string, pids []uint32) {
	for slot := core.Primary; slot <= core.Standby; slot++ {
		if sv := s.mu.servers[slot]; sv != nil {
			names, pids = append(names, sv.serverConn.Backend), append(pids, sv.serverConn.PID)
		}
	}
	return names, pids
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

// Pools returns the number of server connections for each backend, database and user.
func (u *Upstream) Pools() []pool.Info {
	all := u.cluster.Pools.Users()
	for i := range all {
		all[i].User, all[i].Database = cleantext.Name(all[i].User), cleantext.Name(all[i].Database)
	}
	return all
}
