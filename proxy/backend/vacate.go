package backend

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Vacancy is a database that pgproxy leaves for a client's statement. Members exchange it as JSON.
type Vacancy struct {
	Name string `json:"name"`
	OID  uint32 `json:"oid"`
	// Privileged is true if connections that serve other clients may be closed too.
	Privileged bool `json:"privileged"`
}

// vacanciesSQL selects the databases of a statement on which the role $1 may perform the action $3, if necessary after SET
// ROLE. The conditions are those of dbcommands.c in PostgreSQL. Any role may terminate its sessions in its own database, $2.
const vacanciesSQL = `SELECT * FROM (
  SELECT d.datname::text, d.oid, EXISTS (
    SELECT FROM pg_roles r, pg_has_role(r.oid, d.datdba, 'USAGE') AS owns
    WHERE pg_has_role($1::oid, r.oid, CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END)
      AND (r.rolsuper OR CASE $3::text
        WHEN 'copy' THEN r.rolcreatedb AND (owns OR d.datistemplate)
        WHEN 'rename' THEN r.rolcreatedb AND owns
        WHEN 'terminate' THEN owns OR pg_has_role(r.oid, 'pg_signal_backend', 'USAGE')
        ELSE owns END)) AS privileged
  FROM pg_database d
  WHERE d.datname = ANY ($4::text[]) OR $5 AND d.datname LIKE ANY ($4::text[]) OR $6 AND d.oid = $2::oid OFFSET 0
) AS named WHERE privileged OR $3::text = 'terminate' AND oid = $2::oid`

// Vacancies returns the databases that pgproxy must leave for a statement of the given account. It omits those for
// which the role lacks the privileges.
func (c *Connector) Vacancies(ctx context.Context, by *auth.Account, use lb.DatabaseUse) (all []Vacancy, err error) {
	err = c.monitor.onAny(ctx, func(ctx context.Context, conn *MonitorConn) error {
		rows, err := conn.Query(ctx, vacanciesSQL, by.Role, by.Database, string(use.Action), use.Names, use.Like, use.Current)
		if err == nil {
			all, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Vacancy])
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("look up privileges: %w", err)
	}
	// All logins wait while auth.database is vacant.
	return slices.DeleteFunc(all, func(d Vacancy) bool { return !d.Privileged && d.Name == c.rules.Load().authDatabase }), nil
}

// ownProcessesSQL counts the connections for any pgproxy's own queries in the databases $1, and terminates those of the
// monitor role in the databases $2. It leaves out monitor.database, which the health checks need.
const ownProcessesSQL = `SELECT count(CASE WHEN datid = ANY ($2::oid[]) AND usename = session_user THEN pg_terminate_backend(pid) ELSE true END)
FROM pg_stat_activity WHERE datid = ANY ($1::oid[]) AND datname <> current_database() AND application_name = 'pgproxy'`

// OwnProcesses returns the number of server processes that run the queries of any pgproxy in the databases. If terminate
// is true, it also ends those in the privileged ones.
func (c *Connector) OwnProcesses(ctx context.Context, databases []Vacancy, terminate bool) (n int, err error) {
	var counted, ended []uint32
	for _, d := range databases {
		if counted = append(counted, d.OID); terminate && d.Privileged {
			ended = append(ended, d.OID)
		}
	}
	err = c.monitor.onAny(ctx, func(ctx context.Context, conn *MonitorConn) error {
		return conn.QueryRow(ctx, ownProcessesSQL, counted, ended).Scan(&n)
	})
	return n, err
}

// StayOut makes new connections for pgproxy's own queries in a database wait until release is called. It has no effect
// on monitor.database.
func (c *Connector) StayOut(database string) (release func()) {
	g := &c.monitor.gate
	g.change(database, gateCounts{bars: 1})
	return func() { g.change(database, gateCounts{bars: -1}) }
}

// Leave closes the idle lookup connections to a database after StayOut. It returns false while a login is in progress there.
func (c *Connector) Leave(database string) bool {
	if database == c.rules.Load().authDatabase {
		c.LeaveAuthDatabase()
	}
	g := &c.monitor.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.byDatabase[database].logins == 0
}

// loginGate holds back the logins in some databases. Its zero value is ready to use.
type loginGate struct {
	opened notify.Notifier
	mu     struct {
		sync.Mutex
		byDatabase map[string]gateCounts
	}
}

// gateCounts has the number of callers that bar a database, and the number of logins in progress there.
type gateCounts struct{ bars, logins int }

// change adds to the counts of a database. It refuses to add a login while the database is barred.
func (g *loginGate) change(database string, by gateCounts) (ok bool) {
	if by.bars < 0 {
		defer g.opened.Notify()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	n := g.mu.byDatabase[database]
	if by.logins > 0 && n.bars > 0 {
		return false
	}
	if g.mu.byDatabase == nil {
		g.mu.byDatabase = make(map[string]gateCounts)
	}
	if n = (gateCounts{n.bars + by.bars, n.logins + by.logins}); n == (gateCounts{}) {
		delete(g.mu.byDatabase, database)
	} else {
		g.mu.byDatabase[database] = n
	}
	return true
}

// enter waits until a login in the database may begin. The caller must call done after the login.
func (g *loginGate) enter(ctx context.Context, database string) (done func(), err error) {
	for {
		opened := g.opened.Next()
		if g.change(database, gateCounts{logins: 1}) {
			return func() { g.change(database, gateCounts{logins: -1}) }, nil
		}
		select {
		case <-opened:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
