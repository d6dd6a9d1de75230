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

// guest is a client as which the catalog of a database is read where the monitor role may not
// connect (REVOKE CONNECT ... FROM PUBLIC): any role can read it. It is immutable but for refused.
type guest struct {
	who     *Identity
	refused atomic.Pointer[time.Time] // when the monitor was last refused; nil: never
}

// monitorRetry is how long a monitor that was refused does not try again to read that catalog:
// each try is a line in the server's log.
const monitorRetry = time.Minute

// OfferGuest notes a client of a database as one by whom its catalog can be read where the monitor may
// not connect, unless there is one.
func (c *Connector) OfferGuest(user, database string, cred *auth.Credential) {
	if _, ok := c.monitor.guests.Load(database); !ok {
		c.monitor.guests.Store(database, &guest{who: &Identity{User: user, Database: database, Credential: cred}})
	}
}

// connectToRead opens a connection to read a database's catalog: the monitor's, or where the
// server refuses that, one of a client of the database.
func (m *monitor) connectToRead(ctx context.Context, b cluster.Backend, t Term, database string) (*MonitorConn, error) {
	found, _ := m.guests.Load(database)
	g, _ := found.(*guest)
	var refused error
	if g == nil || g.asksMonitor() {
		conn, err := m.connect(ctx, b, t, database, CatalogTimeout)
		if err == nil || g == nil || !RefusesRole(err) {
			return conn, err
		}
		g.refused.Store(new(time.Now()))
		refused = err
	}
	conn, err := m.connectAs(ctx, g.who, b, t, database, CatalogTimeout)
	if err != nil {
		m.guests.CompareAndDelete(database, g) // its password may have changed: the next client is asked
		return nil, errors.Join(refused, fmt.Errorf("connect as a client: %w", err))
	}
	return conn, nil
}

func (g *guest) asksMonitor() bool {
	refused := g.refused.Load()
	return refused == nil || time.Since(*refused) > monitorRetry
}

// RefusesRole reports that a server does not let a role connect to a database: it lacks the right,
// or pg_hba.conf or its password says so.
func RefusesRole(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (refused.Code == pgerrcode.InsufficientPrivilege || refused.Code == pgerrcode.InvalidAuthorizationSpecification || refused.Code == pgerrcode.InvalidPassword)
}

// NoDatabase reports that a server has no database of that name.
func NoDatabase(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refused.Code == pgerrcode.InvalidCatalogName
}
