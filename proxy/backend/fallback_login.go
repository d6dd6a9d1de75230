package backend

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// fallbackLogin holds a client's credentials for reading the catalog of a database to which the monitor role
// may not connect, for example after REVOKE CONNECT ... FROM PUBLIC. Any role can read the catalog. Only the
// field refused is mutable.
type fallbackLogin struct {
	identity *Identity
	refused  atomic.Pointer[time.Time] // when the monitor was last refused, or nil if it never was
}

// monitorRetry is how long to wait before trying the monitor role again on a database that refused it. Each
// failed attempt writes a line to the server log.
const monitorRetry = time.Minute

// OfferGuest registers a client's credentials as the fallback for reading the catalog of a database if the
// monitor role may not connect. It does nothing if the database already has a fallback.
func (c *Connector) OfferGuest(user, database string, cred *auth.Credential) {
	if _, ok := c.monitor.fallbackLogins.Load(database); !ok {
		c.monitor.fallbackLogins.Store(database, &fallbackLogin{identity: &Identity{User: user, Database: database, Credential: cred}})
	}
}

// connectToRead opens a connection for reading the catalog of a database. It logs in as the monitor role or,
// if the server refuses that role, with the credentials of a client of the database.
func (m *monitor) connectToRead(ctx context.Context, b cluster.Backend, t Term, database string) (*MonitorConn, error) {
	found, _ := m.fallbackLogins.Load(database)
	g, _ := found.(*fallbackLogin)
	var refused error
	if g == nil || g.shouldTryMonitor() {
		conn, err := m.connect(ctx, b, t, database, CatalogTimeout)
		if err == nil || g == nil || !RefusesRole(err) {
			return conn, err
		}
		g.refused.Store(new(time.Now()))
		refused = err
	}
	conn, err := m.connectAs(ctx, g.identity, b, t, database, CatalogTimeout)
	if err != nil {
		// Forget these credentials, so that the next client can offer its own. The password may have changed.
		m.fallbackLogins.CompareAndDelete(database, g)
		return nil, errors.Join(refused, fmt.Errorf("connect as a client: %w", err))
	}
	return conn, nil
}

func (g *fallbackLogin) shouldTryMonitor() bool {
	refused := g.refused.Load()
	return refused == nil || time.Since(*refused) > monitorRetry
}

// RefusesRole reports whether err means that a role may not connect to a database, because of a missing
// privilege, pg_hba.conf or a wrong password.
func RefusesRole(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (refused.Code == pgerrcode.InsufficientPrivilege || refused.Code == pgerrcode.InvalidAuthorizationSpecification || refused.Code == pgerrcode.InvalidPassword)
}

// NoDatabase reports whether err means that the database does not exist.
func NoDatabase(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refused.Code == pgerrcode.InvalidCatalogName
}
