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
	"github.com/pgproxy/pgproxy/internal/pgaddr"
	"github.com/pgproxy/pgproxy/internal/pgprobe"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// MaxAuthQueries bounds the auth queries that are under way, and so the monitor's connections for them.
	MaxAuthQueries = 4
	// maxKept is for how long a connection is kept while other servers are asked.
	maxKept = time.Minute
	// authQueryTimeout bounds one auth query on the server.
	authQueryTimeout = 5 * time.Second
)

// monitor asks servers as the monitor role, on connections that it keeps. It is safe for
// concurrent use.
type monitor struct {
	to       *Connector
	slots    chan struct{}
	defaults func() (*pgx.ConnConfig, error) // read once: the files that libpq knows are looked for
	guests   sync.Map                        // database -> *guest
	refusal  atomic.Pointer[string]          // see MonitorRefusal
	major    atomic.Int64                    // see ServerMajor

	mu struct {
		sync.Mutex
		kept []*MonitorConn // the one used last at the end
	}
}

// MonitorConn is a connection that the monitor was logged in on, or a client in its place.
type MonitorConn struct {
	*pgx.Conn
	to      *Connector
	address string
	term    Term // of the primary that it was made to; nil: of a standby
	rules   *Rules
	used    time.Time // when the monitor has kept it
}

// Current reports that the connection is open, of that term, and made by the rules in force.
func (conn *MonitorConn) Current(t Term) bool {
	return !conn.IsClosed() && conn.term == t && conn.rules == conn.to.rules.Load()
}

// Close closes the connection. It waits for a second at most.
func (conn *MonitorConn) Close() { closeAll(conn) }

func newMonitor(to *Connector) *monitor {
	return &monitor{
		to: to, slots: make(chan struct{}, MaxAuthQueries),
		defaults: sync.OnceValues(func() (*pgx.ConnConfig, error) { return pgx.ParseConfig("sslmode=disable") }),
	}
}

// onAny runs a query on the primary, or without one on a standby.
func (m *monitor) onAny(ctx context.Context, query func(context.Context, *MonitorConn) error) error {
	select {
	case m.slots <- struct{}{}:
		defer func() { <-m.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	state := m.to.deps.State()
	servers, err := usable(state), noServer(state)
	for i, b := range servers {
		if err = m.askWithin(ctx, b, query, i < len(servers)-1); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// noServer is the error where no backend may be asked.
func noServer(s *cluster.State) error {
	for _, p := range s.Problems {
		if p.Kind == cluster.ProblemLoginRefused {
			_, why, _ := strings.Cut(p.Detail, ": ") // behind the members
			return &auth.MonitorRefusedError{Why: why}
		}
	}
	return auth.ErrNoServer
}

// usable returns the backends that may be asked, the primary first.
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

// askWithin is ask; where there is another server to ask, this one has Connector.Patience only.
func (m *monitor) askWithin(ctx context.Context, b cluster.Backend, query func(context.Context, *MonitorConn) error, another bool) error {
	if another {
		within, cancel := context.WithTimeout(ctx, m.to.Patience)
		defer cancel()
		ctx = within
	}
	return m.ask(ctx, b, query)
}

// ask runs the query on one server: on a kept connection, and when that turns out
// to be broken on a new one.
func (m *monitor) ask(ctx context.Context, b cluster.Backend, query func(context.Context, *MonitorConn) error) error {
	t, err := m.to.deps.Term(b)
	if err != nil {
		return err
	}
	if conn := m.takeKept(b.Address, t); conn != nil {
		err := m.run(ctx, conn, query)
		if err == nil || !conn.IsClosed() || ctx.Err() != nil {
			return err
		}
	}
	conn, err := m.connect(ctx, b, t, m.to.rules.Load().monitor.Database, authQueryTimeout)
	if err != nil {
		return err
	}
	return m.run(ctx, conn, query)
}

// run runs the query and keeps the connection unless it broke.
func (m *monitor) run(ctx context.Context, conn *MonitorConn, query func(context.Context, *MonitorConn) error) error {
	err := query(ctx, conn)
	if conn.IsClosed() {
		return err
	}
	conn.used = time.Now()
	m.mu.Lock()
	m.mu.kept = append(m.mu.kept, conn)
	m.mu.Unlock()
	return err
}

// takeKept returns a kept connection to that server in that term, made by the rules in force. It closes those that are of
// no use any more: the primary has changed, or a standby has become it (S1). Those to other servers stay, since
// questions to several standbys take turns.
func (m *monitor) takeKept(address string, t Term) *MonitorConn {
	m.mu.Lock()
	var found *MonitorConn
	var old []*MonitorConn
	rules := m.to.rules.Load()
	for i := len(m.mu.kept) - 1; i >= 0; i-- {
		conn := m.mu.kept[i]
		switch {
		case conn.rules == rules && conn.address == address && conn.term == t:
			if found != nil {
				continue
			}
			found = conn
		case conn.rules == rules && conn.address != address && (conn.term == nil || t == nil) && time.Since(conn.used) < maxKept:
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

// Ask runs a query on a backend as the monitor and returns the rows, which have one column. The caller bounds the time,
// and how many are under way.
func (c *Connector) Ask(ctx context.Context, b cluster.Backend, sql string) (rows []string, err error) {
	err = c.monitor.ask(ctx, b, func(ctx context.Context, conn *MonitorConn) error {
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

// OpenMonitor logs the monitor in on a backend, as the primary of that term unless that is nil, for
// questions that take so long at most; database "": the monitor's own. The caller ends the connection.
func (c *Connector) OpenMonitor(ctx context.Context, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	if database == "" {
		database = c.rules.Load().monitor.Database
	}
	return c.monitor.connect(ctx, b, t, database, timeout)
}

// MonitorUser is the monitor role.
func (c *Connector) MonitorUser() string { return c.rules.Load().monitor.User }

// connect logs the monitor in. The search_path is fixed, so that no object that
// somebody made is taken for one of the query's.
func (m *monitor) connect(ctx context.Context, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	return m.connectAs(ctx, nil, b, t, database, timeout)
}

// connectAs does so with a client's role and credential. If who is nil, they are the monitor's.
func (m *monitor) connectAs(ctx context.Context, who *Identity, b cluster.Backend, t Term, database string, timeout time.Duration) (*MonitorConn, error) {
	rules := m.to.rules.Load()
	config, err := m.config(b.Address, database, t)
	if err != nil {
		return nil, err
	}
	if who != nil {
		config.User = who.User
		m.to.route(b.Address, t).drive(&config.Config, func(d *dialed) *auth.Login {
			return d.login(m.to.credential(b.Address, who, who.Credential), who.User, auth.TrustMD5)
		})
	}
	config.ConnectTimeout = authQueryTimeout
	config.RuntimeParams["search_path"] = "pg_catalog"
	config.RuntimeParams["jit"] = "off" // it costs seconds where the planner guesses wrong
	// A question with a parameter is planned once, and asked in one snapshot with its role's OID.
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
	return &MonitorConn{Conn: conn, to: m.to, address: b.Address, term: t, rules: rules}, nil
}

// noteRefusal records the result of a login of the monitor role.
func (m *monitor) noteRefusal(err error) {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && pgerrcode.IsInvalidAuthorizationSpecification(e.Code) {
		m.refusal.Store(&e.Message)
	} else {
		m.refusal.Store(nil)
	}
}

// MonitorRefusal returns the server's message if the last login of the monitor role was refused, or "".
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

// ServerMajor returns the major version of the server that the monitor has last logged in on, or 0.
func (c *Connector) ServerMajor() int { return int(c.monitor.major.Load()) }

// maxRooms bounds how often room is made for one login: others may be faster.
const maxRooms = 3

// logIn connects to a server. Where that has no slot left, an idle connection of clients makes room.
func (m *monitor) logIn(ctx context.Context, backend string, config *pgx.ConnConfig) (*pgx.Conn, error) {
	for rooms := 0; ; rooms++ {
		conn, err := pgx.ConnectConfig(ctx, config)
		refused, ok := errors.AsType[*pgconn.PgError](err)
		as := auth.AccountName{User: config.User, Database: config.Database}
		if !ok || rooms == maxRooms || !m.to.deps.MakeRoom(backend, as, refused.Code, refused.Routine) {
			return conn, err
		}
	}
}

// config is how the monitor connects to a server, as the primary of that term
// unless it is nil: by the rules of backend_tls, and by nothing that stands in the
// environment.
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
	r := m.to.rules.Load()
	config.User, config.Database = r.monitor.User, database
	config.Password, config.RequireAuth, config.ChannelBinding = "", "", "disable" // see driverConn
	config.Fallbacks = nil
	config.RuntimeParams = map[string]string{
		"application_name":              "pgproxy",
		"default_transaction_isolation": "read committed", // a standby refuses serializable, which an operator may have set for all
	}
	config.LookupFunc = func(context.Context, string) ([]string, error) { return []string{to.Host}, nil }
	config.MinProtocolVersion, config.MaxProtocolVersion = "3.0", "3.0" // see logInDriver
	pgprobe.CleanFatalErrors(&config.Config)
	m.to.route(address, t).drive(&config.Config, r.monitorLogin)
	return config, nil
}

// ProbeConfig is how the monitor connects for health checks: DialFunc opens a connection on which
// nothing has been said, and TLS comes afterwards by AfterNetConnect. pgconn would send cancel requests
// without it. Who connects bounds the time that this takes.
func (c *Connector) ProbeConfig(address string) (*pgconn.Config, error) {
	r := c.rules.Load()
	config, err := c.monitor.config(address, r.monitor.Database, nil)
	if err != nil {
		return nil, err
	}
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return c.open(ctx, address, nil)
	}
	config.AfterNetConnect = func(ctx context.Context, config *pgconn.Config, raw net.Conn) (net.Conn, error) {
		way := c.route(address, nil)
		way.open = func(ctx context.Context) (net.Conn, error) { return config.DialFunc(ctx, "", "") } // the caller may have wrapped it
		d, err := way.secure(ctx, raw)
		if err != nil {
			return raw, err // pgconn needs a connection to close
		}
		return way.logInDriver(ctx, d, config, r.monitorLogin)
	}
	return &config.Config, nil
}

// closeKept closes the kept connections.
func (m *monitor) closeKept() {
	m.mu.Lock()
	old := m.mu.kept
	m.mu.kept = nil
	m.mu.Unlock()
	closeAll(old...)
}

// close waits for the queries under way, lets no other one begin, and closes the
// kept connections.
func (m *monitor) close() {
	for range MaxAuthQueries {
		m.slots <- struct{}{}
	}
	m.closeKept()
}

// closeAll closes connections within a second.
func closeAll(conns ...*MonitorConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, conn := range conns {
		_ = conn.Conn.Close(ctx)
	}
}
