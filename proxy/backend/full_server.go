package backend

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// maxEvictions limits how many idle pooled connections are closed to make room on a full server for one login
	// of the monitor role. More than one may be needed, because another login can take the freed slot first.
	maxEvictions = 3
	// fullServerPause is the time between the monitor's logins on a server that has no free connection slot. Each
	// attempt costs the server a process and a line in its log.
	fullServerPause = 250 * time.Millisecond
	// fullServerWait is how long a client's login waits for a slot in which its role can be looked up. Other
	// pgproxy processes need a few seconds to notice a full server and to close their idle connections.
	fullServerWait = 10 * time.Second
	// RoleTimeout is the longest time that Connector.Role needs.
	RoleTimeout = fullServerWait + authQueryTimeout
)

// refusedLogin is the last login that a server refused because of a connection limit.
type refusedLogin struct {
	as  auth.AccountName
	at  time.Time
	err error
}

func isServerFull(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refused.Code == pgerrcode.TooManyConnections
}

// logIn connects to a server, and logs a failure. If the server has no free connection slot, logIn asks the pool to
// close an idle connection and tries again. Unless a slot was freed in that way, it repeats a recent refusal without
// connecting.
func (m *monitor) logIn(ctx context.Context, backend string, config *pgx.ConnConfig) (conn *pgx.Conn, err error) {
	as := auth.AccountName{User: config.User, Database: config.Database}
	attempt := func() {
		if conn, err = pgx.ConnectConfig(ctx, config); isServerFull(err) {
			m.fullServers.Store(backend, refusedLogin{as, time.Now(), err})
		} else {
			m.fullServers.Delete(backend)
		}
	}
	stored, _ := m.fullServers.Load(backend)
	if last, ok := stored.(refusedLogin); ok && last.as == as && time.Since(last.at) < fullServerPause {
		err = last.err
	} else {
		attempt()
	}
	for range maxEvictions {
		refused, ok := errors.AsType[*pgconn.PgError](err)
		if !ok || !m.connector.deps.MakeRoom(backend, as, refused.Code, refused.Routine) {
			break
		}
		attempt()
	}
	login := loginlog.Login{For: "a lookup or LISTEN", Server: backend, User: as.User, Database: as.Database}
	m.connector.logins.Note(ctx, m.connector.deps.Log, login, err)
	return conn, err
}

// unanswered reports whether a lookup has failed because the server was out of reach, too slow, or starting or stopping.
func unanswered(err error) bool {
	pg, answered := errors.AsType[*pgconn.PgError](err)
	return err != nil && (!answered || pgerrcode.IsOperatorIntervention(pg.Code))
}

// awaitsUpgradedPrimary reports whether a lookup has failed because an upgrade has given up the standbys, and the new
// primary is not usable yet. The standbys may shut down before this member has seen the commit.
func awaitsUpgradedPrimary(s *cluster.State, err error) bool {
	if !unanswered(err) {
		return false
	}
	return s.Upgrading() != nil || s.Upgrade != nil && s.Upgrade.Committed && len(usable(s)) <= 1 &&
		slices.ContainsFunc(s.Backends, func(b cluster.Backend) bool { return b.Rebuild })
}

// retryForLogin calls lookUp until it succeeds or fails for a lasting reason, and returns its last error. It waits up to
// fullServerWait for a free connection slot, as the client would in its pool. It also waits that long for the primary
// of a committed upgrade, and for a lease as long as awaitsLease allows.
func (m *monitor) retryForLogin(ctx context.Context, lookUp func() error) error {
	for began := time.Now(); ; {
		err := lookUp()
		temporary := isServerFull(err) || awaitsUpgradedPrimary(m.connector.deps.State(), err)
		if !awaitsLease(err) && (!temporary || time.Since(began) >= fullServerWait) {
			return err
		}
		if !sleep.For(ctx, fullServerPause) {
			return err
		}
	}
}

// onAnyForLogin is like onAnyIn, but retries as retryForLogin does.
func (m *monitor) onAnyForLogin(ctx context.Context, database string, query func(context.Context, *MonitorConn) error) error {
	err := m.retryForLogin(ctx, func() error {
		attempt, cancel := context.WithTimeout(ctx, authQueryTimeout)
		defer cancel()
		return m.onAnyIn(attempt, database, query)
	})
	if isServerFull(err) {
		m.turnedAway.Add(1)
	}
	return err
}

// TurnedAway returns the number of lookups for a client's login that have failed because the servers were full.
func (c *Connector) TurnedAway() uint64 { return c.monitor.turnedAway.Load() }

// AwaitAccess returns the result of lookUp for a client's login. It repeats a lookup that finds nothing while the
// member is about to get a lease, and during an upgrade, which invalidates the cached results and leaves no standby to ask.
func (c *Connector) AwaitAccess(ctx context.Context, lookUp func() *auth.Access) (access *auth.Access) {
	_ = c.monitor.retryForLogin(ctx, func() error { // after an error, access is nil
		if access = lookUp(); access != nil {
			return nil
		}
		if since := c.monitor.noTermSince.Load(); since != nil {
			return c.monitor.noTerm(auth.ErrNoServer, *since)
		}
		return auth.ErrNoServer
	})
	return access
}
