package backend

import (
	"context"
	"log/slog"
	"net"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Term is a period in which this member may use one server as the primary. Two Term values compare equal if
// they denote the same period.
type Term interface {
	// Within returns a child of ctx that is canceled when the term ends, and a function that releases its
	// resources.
	Within(ctx context.Context) (context.Context, func())
	// Guard ties a new connection to the term. The returned connection transfers data only during the term
	// and is closed when the term ends. On error, Guard closes raw.
	Guard(raw net.Conn) (net.Conn, error)
}

// Deps holds the dependencies of a Connector.
type Deps struct {
	// State returns the latest cluster state.
	State func() *cluster.State
	// Observations returns this member's latest health check result for each backend. It may be nil.
	Observations func() map[string]cluster.Observation
	// BeyondCut reports whether this member's site is cut off from the primary and from b. It may be nil.
	BeyondCut func(b cluster.Backend) bool
	// Term returns the term for a connection to the primary. It returns nil and no error if b is a standby.
	Term func(b cluster.Backend) (Term, error)
	// PasswordRefused is called when a server rejects the credentials with which a client authenticated to
	// pgproxy.
	PasswordRefused func(user string)
	// MakeRoom is called when a server has refused a monitor login with the given SQLSTATE and routine. It
	// reports whether it has freed a connection slot, so that a retry may succeed.
	MakeRoom func(backend string, as auth.AccountName, code, routine string) bool
	// CheckServer is called after each login of a client or of a shared LISTEN connection. If it returns an
	// error, the connection is closed. It may be nil.
	CheckServer func(ctx context.Context, b cluster.Backend, t Term, s Server) error
	// LoggedIn is called with the server process of each new connection. It must not block, and may be nil.
	LoggedIn func(address string, pid uint32)
	// CrashWarning is called when a backend warns a connection of the monitor role with SQLSTATE 57P02. It may be nil.
	CrashWarning func(backend string)
	// EndReplaced ends the sessions that Connector.Replaced reports. It may be nil.
	EndReplaced func(ctx context.Context, primary cluster.Backend) error
	// BelowTLS wraps raw before the TLS handshake. The owner of the connection can retrieve the wrapper with
	// tls.Conn.NetConn.
	BelowTLS func(raw net.Conn) net.Conn
	// Dial opens a TCP or Unix connection.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Names resolves the host names of the servers. If it is nil, the Connector has a cache of its own.
	Names *hostnames.Cache
	// Builtins lets the catalogs of several databases and clusters share memory. If it is nil, they share none.
	Builtins *lb.Builtins
	Log      *slog.Logger
}

// Connector connects to the servers. It is safe for concurrent use.
type Connector struct {
	// Patience is how long a client waits for an unresponsive server if another server or a cached result
	// could be used instead. This covers a primary that is frozen but has not been declared down yet.
	// Patience may be changed only before the Connector is first used.
	Patience time.Duration

	deps Deps
	// rules holds the current connection settings. Each new connection reads them again, so that it sees a
	// reload.
	rules    atomic.Pointer[Rules]
	monitor  *monitor
	accounts *accountQueries
	defaults *defaultsQueries
	catalogs catalogCache
	groups   groupQueries
	logins   loginlog.Log
	// keepalives has the TCP keepalive settings of the servers.
	keepalives keepalives
	// handshakes limits the TLS handshakes that clients cause. See clientRoute.
	handshakes *cpulimit.Limiter
	// certificates has the faults of the servers' certificates, by address.
	certificates certfile.Watch
}

// New returns a Connector. It does not open any connections.
func New(r *Rules, deps Deps) *Connector {
	if deps.LoggedIn == nil {
		deps.LoggedIn = func(string, uint32) {}
	}
	if deps.Names == nil {
		deps.Names = hostnames.New(deps.Log)
	}
	c := &Connector{Patience: time.Second, deps: deps, catalogs: catalogCache{builtins: deps.Builtins}}
	c.catalogs.commits.turn = make(chan struct{}, 1)
	c.rules.Store(r)
	c.handshakes = cpulimit.New(runtime.GOMAXPROCS(0) / 2)
	c.monitor = newMonitor(c)
	c.accounts = newAccountQueries(c.monitor)
	c.defaults = &defaultsQueries{monitor: c.monitor}
	return c
}

// Use replaces the settings for connections that are opened from now on. It reports whether the auth query
// and the monitor settings are unchanged, in which case earlier results of the auth query remain valid.
func (c *Connector) Use(r *Rules) (sameAnswers bool) {
	before := c.rules.Swap(r)
	c.monitor.closeIdle()
	return before.sameAuthQuery(r)
}

// Access returns the current state of a role and database. If the primary is unreachable, it returns the last
// known state or, failing that, a standby's result if that permits the login. It returns nil if the state is
// unknown or ctx ends first.
func (c *Connector) Access(ctx context.Context, name auth.AccountName) *auth.Access {
	return c.accounts.get(ctx, name)
}

// RecentAccess returns a cached result of Access if it is younger than age, was requested after the last call
// of AccountsChanged, and permits the login. Otherwise it returns nil. It does not block.
func (c *Connector) RecentAccess(name auth.AccountName, age time.Duration) *auth.Access {
	return c.accounts.recent(name, age)
}

// AccountsChanged records that a client may have changed a role or database, so that RecentAccess ignores all
// earlier results. For example, if a test suite drops and recreates its database, its next login must see the
// new one.
func (c *Connector) AccountsChanged() { c.accounts.noteChange() }

// ForgetAccounts drops the results that Access would return while the primary is unreachable.
func (c *Connector) ForgetAccounts() { c.accounts.forget() }

// CloseIdle closes the persistent connections that have not been used for the given time. Later queries open
// new ones.
func (c *Connector) CloseIdle(unused time.Duration) {
	c.accounts.closeUnused(unused)
	c.monitor.closeSpare(0, unused)
}

// CloseSpare closes the connections for occasional lookups that have not been used for the given time. It keeps one to
// each server and database, without which a session could not move from a standby to a full primary.
func (c *Connector) CloseSpare(unused time.Duration) { c.monitor.closeSpare(1, unused) }

// KeepOneLookup is like CloseSpare(0), but also counts the connection on which Access looks up accounts.
func (c *Connector) KeepOneLookup() {
	c.accounts.handOver()
	c.CloseSpare(0)
}

// Close ends running queries and closes the persistent connections. Later lookups fail.
func (c *Connector) Close() {
	c.accounts.close()
	c.monitor.close()
}
