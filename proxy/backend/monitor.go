package backend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// MaxAuthQueries limits how many auth queries, which fetch a role's password verifier, may run at once.
	// Other lookups that use monitor.onAny share the limit. It therefore also limits the connections that
	// these queries use.
	MaxAuthQueries = 4
	// maxIdleTime is how long an idle monitor connection is kept while queries go to other servers.
	maxIdleTime = time.Minute
	// authQueryTimeout is the statement_timeout of an auth query. It also limits the time for opening a
	// connection for pgproxy's own queries.
	authQueryTimeout = 5 * time.Second
)

// monitor runs queries on the servers as the monitor role and keeps its connections for reuse. It is safe for
// concurrent use.
type monitor struct {
	connector      *Connector
	slots          chan struct{}
	defaults       func() (*pgx.ConnConfig, error) // computed once, because pgx.ParseConfig searches for libpq's files
	fallbackLogins sync.Map                        // maps a database name to its *fallbackLogin
	fullServers    sync.Map                        // maps the name of a backend to its refusedLogin
	// refusal is the server's message if the last monitor login failed authentication or authorization
	// (SQLSTATE class 28). Otherwise it is nil.
	refusal atomic.Pointer[string]
	major   atomic.Int64 // major version of the server at the last login
	// noTermSince is when Deps.Term first failed after it had last returned a term. Otherwise it is nil.
	noTermSince atomic.Pointer[time.Time]
	// primaryUnanswered is true if the last lookup of accounts on the primary was unanswered, or is overdue.
	primaryUnanswered atomic.Bool
	turnedAway        atomic.Uint64 // see Connector.TurnedAway
	gate              loginGate

	mu struct {
		sync.Mutex
		kept []*MonitorConn // idle connections, most recently used last
	}
}

// MonitorConn is a connection for pgproxy's own queries. It is logged in as the monitor role (monitor.user)
// or, if that role may not connect to the database, with a client's credentials.
type MonitorConn struct {
	*pgx.Conn
	connector *Connector
	address   string
	database  string
	// term is the period in which this member may use the server as the primary. It is nil for a standby.
	term  Term
	rules *Rules
	used  time.Time // when the connection last became idle
}

// Current reports whether the connection may still be used: it is open, it belongs to the primary's term t,
// and the connection settings have not been reloaded since it was opened.
func (conn *MonitorConn) Current(t Term) bool {
	return !conn.IsClosed() && conn.term == t && conn.rules == conn.connector.rules.Load()
}

// Close closes the connection, waiting at most one second.
func (conn *MonitorConn) Close() { closeAll(conn) }

func newMonitor(to *Connector) *monitor {
	return &monitor{
		connector: to, slots: make(chan struct{}, MaxAuthQueries),
		defaults: sync.OnceValues(func() (*pgx.ConnConfig, error) {
			// pgx allocates both caches in full for each connection, which takes 55 kB by default.
			return pgx.ParseConfig("sslmode=disable statement_cache_capacity=32 description_cache_capacity=1")
		}),
	}
}

// onAny runs query on the primary or, if there is none or it fails, on each usable standby in turn until one
// succeeds.
func (m *monitor) onAny(ctx context.Context, query func(context.Context, *MonitorConn) error) error {
	return m.onAnyIn(ctx, m.connector.rules.Load().monitor.Database, query)
}

// onAnyIn is like onAny, but runs query in the given database instead of monitor.database.
func (m *monitor) onAnyIn(ctx context.Context, database string, query func(context.Context, *MonitorConn) error) error {
	select {
	case m.slots <- struct{}{}:
		defer func() { <-m.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	state := m.connector.deps.State()
	servers, err := m.connector.toAsk(state), m.connector.noServer(state)
	var noLease error // takes precedence, because a silence hides the standbys too
	for i, b := range servers {
		if err = m.runOnWithTimeout(ctx, b, database, query, i < len(servers)-1); err == nil {
			return nil
		} else if awaitsLease(err) {
			noLease = err
		}
		if ctx.Err() != nil {
			break
		}
	}
	if noLease != nil && unanswered(err) {
		return noLease
	}
	return err
}

// noServer returns the error to report if no server is usable. If a server has refused the login of this member's
// probes, the error has the server's message.
func (c *Connector) noServer(s *cluster.State) error {
	if c.deps.Observations == nil {
		return auth.ErrNoServer
	}
	observed := c.deps.Observations()
	for _, b := range s.Backends {
		if why := observed[b.Name].LoginRefused; why != "" {
			return &auth.MonitorRefusedError{Why: why}
		}
	}
	return auth.ErrNoServer
}

// usable returns the backends that the monitor may query, with the primary first.
func usable(s *cluster.State) []cluster.Backend {
	var servers []cluster.Backend
	if b := s.Backend(s.Primary); b != nil {
		servers = append(servers, *b)
	}
	for _, b := range s.Backends {
		if b.Name != s.Primary && b.Status == cluster.StatusUp && b.Role == cluster.RoleStandby && !b.Rebuild {
			servers = append(servers, b)
		}
	}
	return servers
}

// toAsk is like usable, but omits the servers beyond a cut between the sites, each of which would delay every login.
func (c *Connector) toAsk(s *cluster.State) []cluster.Backend {
	if c.deps.BeyondCut == nil {
		return usable(s)
	}
	return slices.DeleteFunc(usable(s), c.deps.BeyondCut)
}

// runOnWithTimeout runs query on b. If another server remains to be tried, b must respond within
// Connector.Patience, so that an unresponsive server does not hold up the query.
func (m *monitor) runOnWithTimeout(ctx context.Context, b cluster.Backend, database string, query func(context.Context, *MonitorConn) error, another bool) error {
	if another {
		within, cancel := context.WithTimeout(ctx, m.connector.Patience)
		defer cancel()
		ctx = within
	}
	return m.runOn(ctx, b, database, query)
}

// runOn runs query on b. It uses an idle connection if there is one, and retries on a new connection if that
// one is broken.
func (m *monitor) runOn(ctx context.Context, b cluster.Backend, database string, query func(context.Context, *MonitorConn) error) error {
	t, err := m.term(b)
	if err != nil {
		return err
	}
	if conn := m.takeIdle(b.Address, database, t); conn != nil {
		err := m.run(ctx, conn, query)
		if err == nil || !conn.IsClosed() || ctx.Err() != nil {
			return err
		}
	}
	conn, err := m.connect(ctx, b, t, database, authQueryTimeout)
	if isServerFull(err) {
		m.connector.accounts.handOver()
		if idle := m.takeIdle(b.Address, database, t); idle != nil {
			conn, err = idle, nil
		}
	}
	if err != nil {
		return err
	}
	return m.run(ctx, conn, query)
}

// run runs query on conn and then keeps conn for reuse, unless it is broken.
func (m *monitor) run(ctx context.Context, conn *MonitorConn, query func(context.Context, *MonitorConn) error) error {
	err := query(ctx, conn)
	if !conn.IsClosed() {
		m.keep(conn)
	}
	return err
}

// keep adds conn to the idle connections.
func (m *monitor) keep(conn *MonitorConn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	conn.used = time.Now()
	m.mu.kept = append(m.mu.kept, conn)
}

// takeIdle removes and returns an idle connection to database at address that belongs to the primary's term t and
// was opened with the current settings. It returns nil if there is none.
//
// It also closes stale connections, such as those to a former primary, which must no longer be used (rule S1
// in docs/dev/safety.md). Recently used connections to other servers are kept, because queries alternate
// between standbys.
func (m *monitor) takeIdle(address, database string, t Term) *MonitorConn {
	m.mu.Lock()
	var found *MonitorConn
	var old []*MonitorConn
	rules := m.connector.rules.Load()
	for i := len(m.mu.kept) - 1; i >= 0; i-- {
		conn := m.mu.kept[i]
		switch {
		case conn.rules == rules && conn.address == address && conn.term == t:
			if found != nil || conn.database != database {
				continue
			}
			found = conn
		case conn.rules == rules && conn.address != address && (conn.term == nil || t == nil) && time.Since(conn.used) < maxIdleTime:
			continue
		default:
			old = append(old, conn)
		}
		m.mu.kept = slices.Delete(m.mu.kept, i, i+1)
	}
	m.mu.Unlock()
	closeAll(old...)
	return found
}

// Ask runs sql on b as the monitor role and returns the first column of each row. The caller must limit the
// duration and the number of concurrent calls.
func (c *Connector) Ask(ctx context.Context, b cluster.Backend, sql string) (rows []string, err error) {
	err = c.monitor.runOn(ctx, b, c.rules.Load().monitor.Database, func(ctx context.Context, conn *MonitorConn) error {
		results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
		if err != nil {
			return err
		}
		rows = nil
		for _, row := range results[0].Rows {
			rows = append(rows, string(row[0]))
		}
		return nil
	})
	return rows, err
}

// OpenMonitor opens a connection to b as the monitor role, with timeout as its statement_timeout. t is the
// primary's term, or nil for a standby. If database is "", monitor.database is used. The caller must close
// the connection.
func (c *Connector) OpenMonitor(ctx context.Context, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	if database == "" {
		database = c.rules.Load().monitor.Database
	}
	return c.monitor.connect(ctx, b, t, database, timeout)
}

// MonitorUser returns the name of the monitor role.
func (c *Connector) MonitorUser() string { return c.rules.Load().monitor.User }

// connect logs in as the monitor role. It sets search_path to pg_catalog, so that no user-defined object can
// shadow one that a query uses.
func (m *monitor) connect(ctx context.Context, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	return m.connectAs(ctx, nil, b, t, database, timeout)
}

// connectAs opens a connection for pgproxy's own queries. It logs in with the role and credential of the
// client who or, if who is nil, as the monitor role.
func (m *monitor) connectAs(ctx context.Context, who *Identity, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	rules := m.connector.rules.Load()
	if database != rules.monitor.Database {
		done, err := m.gate.enter(ctx, database)
		if err != nil {
			return nil, err
		}
		defer done()
	}
	config, err := m.config(b.Address, database, t)
	if err != nil {
		return nil, err
	}
	if who != nil {
		config.User = who.User
		m.connector.route(b.Address, t).configureDriver(&config.Config, func(d *dialed) *auth.Login {
			return d.login(m.connector.credential(b.Address, who, who.Credential), who.User, auth.TrustMD5)
		})
	} else if warned := m.connector.deps.CrashWarning; warned != nil {
		config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
			if n.Code == pgerrcode.CrashShutdown {
				warned(b.Name)
			}
		}
	}
	config.ConnectTimeout = authQueryTimeout
	config.RuntimeParams["search_path"] = "pg_catalog"
	config.RuntimeParams["jit"] = "off" // JIT compilation takes seconds if the planner overestimates a query's cost
	// Plan each parameterized query only once, and run the auth query in the same snapshot as the lookup of
	// the role's OID.
	config.RuntimeParams["plan_cache_mode"] = "force_generic_plan"
	config.RuntimeParams["default_transaction_isolation"] = "repeatable read"
	config.RuntimeParams["statement_timeout"] = strconv.FormatInt(timeout.Milliseconds(), 10)
	conn, err := m.logIn(ctx, b.Name, config)
	if who == nil {
		m.noteRefusal(err)
	}
	if err != nil {
		return nil, err
	}
	m.noteVersion(conn.PgConn().ParameterStatus("server_version"))
	return &MonitorConn{Conn: conn, connector: m.connector, address: b.Address, database: database, term: t, rules: rules}, nil
}

// noteRefusal records the result of a login of the monitor role.
func (m *monitor) noteRefusal(err error) {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && pgerrcode.IsInvalidAuthorizationSpecification(e.Code) {
		m.refusal.Store(&e.Message)
	} else {
		m.refusal.Store(nil)
	}
}

// MonitorRefusal returns the server's message if the last login of the monitor role failed authentication or
// authorization (SQLSTATE class 28). Otherwise it returns "".
func (c *Connector) MonitorRefusal() string {
	if message := c.monitor.refusal.Load(); message != nil {
		return *message
	}
	return ""
}

// noteVersion records the major version in a server_version such as "16.2" or "18beta1".
func (m *monitor) noteVersion(version string) {
	digits := strings.TrimSuffix(version, strings.TrimLeft(version, "0123456789"))
	if major, err := strconv.Atoi(digits); err == nil {
		m.major.Store(int64(major))
	}
}

// ServerMajor returns the major version of the server on which the monitor last logged in, or 0 if it has not
// logged in yet.
func (c *Connector) ServerMajor() int { return int(c.monitor.major.Load()) }

// config returns the settings for a monitor connection to address. t is the primary's term, or nil. TLS
// follows backend_tls and not libpq's environment variables.
func (m *monitor) config(address, database string, t Term) (*pgx.ConnConfig, error) {
	defaults, err := m.defaults()
	if err != nil {
		return nil, fmt.Errorf("configure monitor connection: %w", err)
	}
	config := defaults.Copy()
	to, err := pgaddr.Parse(address)
	if err != nil {
		return nil, err
	}
	n, err := strconv.ParseUint(to.Port, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("address %q: %w", address, err)
	}
	config.Host, config.Port = to.Host, uint16(n)
	r := m.connector.rules.Load()
	config.User, config.Database = r.monitor.User, database
	// This package authenticates the connection itself (see driverConn), so turn off pgconn's authentication.
	config.Password, config.RequireAuth, config.ChannelBinding = "", "", "disable"
	config.Fallbacks = nil
	config.RuntimeParams = map[string]string{
		"application_name": "pgproxy",
		// Override the server's default isolation level, which may be serializable. A standby rejects that
		// level.
		"default_transaction_isolation": "read committed",
	}
	config.LookupFunc = func(context.Context, string) ([]string, error) { return []string{to.Host}, nil }
	// pgconn must expect protocol 3.0, because logInDriver sends the startup message with that version.
	config.MinProtocolVersion, config.MaxProtocolVersion = "3.0", "3.0"
	pgprobe.CleanFatalErrors(&config.Config)
	if to.Network != "unix" {
		config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
			m.connector.deps.LoggedIn(address, conn.PID())
			return m.connector.setKeepalives(ctx, address, conn)
		}
	}
	m.connector.route(address, t).configureDriver(&config.Config, r.monitorLogin)
	return config, nil
}

// ProbeConfig returns the settings with which health checks connect as the monitor role. DialFunc opens a
// plain connection and sends nothing. AfterNetConnect negotiates TLS and authenticates, so a cancel request
// from pgconn would not use TLS. The caller must apply a timeout.
func (c *Connector) ProbeConfig(address string) (*pgconn.Config, error) {
	r := c.rules.Load()
	config, err := c.monitor.config(address, r.monitor.Database, nil)
	if err != nil {
		return nil, err
	}
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return c.dialProbe(ctx, address)
	}
	config.AfterNetConnect = func(ctx context.Context, config *pgconn.Config, raw net.Conn) (net.Conn, error) {
		route := c.route(address, nil)
		// Reconnect through config.DialFunc, because the caller may have wrapped it.
		route.open = func(ctx context.Context) (net.Conn, error) { return config.DialFunc(ctx, "", "") }
		d, err := route.secure(ctx, raw)
		if err != nil {
			// Return raw even on error, because pgconn closes the connection that is returned.
			return raw, err
		}
		return route.logInDriver(ctx, d, config, r.monitorLogin)
	}
	return &config.Config, nil
}

// closeIdle closes all idle connections.
func (m *monitor) closeIdle() { m.closeSpare(0, 0) }

// closeSpare closes the connections that have been idle for the given time, except for the keep most recent ones to each
// server and database.
func (m *monitor) closeSpare(keep int, unused time.Duration) {
	m.mu.Lock()
	var old []*MonitorConn
	seen := make(map[[2]string]int)
	for i := len(m.mu.kept) - 1; i >= 0; i-- {
		conn := m.mu.kept[i]
		to := [2]string{conn.address, conn.database}
		if seen[to]++; seen[to] > keep && time.Since(conn.used) >= unused {
			old = append(old, conn)
			m.mu.kept = slices.Delete(m.mu.kept, i, i+1)
		}
	}
	m.mu.Unlock()
	closeAll(old...)
}

// close waits for the running auth queries and other lookups that use onAny, blocks further ones, and closes
// the idle connections.
func (m *monitor) close() {
	for range MaxAuthQueries {
		m.slots <- struct{}{}
	}
	m.closeIdle()
}

// closeAll closes the connections, waiting at most one second in total.
func closeAll(conns ...*MonitorConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, conn := range conns {
		_ = conn.Conn.Close(ctx)
	}
}
