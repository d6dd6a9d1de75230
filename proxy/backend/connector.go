package backend

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Term is a time in which this member may use one server as the primary. Two are equal when they
// are the same time.
type Term interface {
	// Within returns a context that ends with the term, too, and what releases it.
	Within(ctx context.Context) (context.Context, func())
	// Guard makes a new connection one of the term: it is closed with it, and carries nothing
	// outside of it. After an error raw is closed.
	Guard(raw net.Conn) (net.Conn, error)
}

// Deps is what a Connector needs of its user.
type Deps struct {
	// State returns the cluster's latest state.
	State func() *cluster.State
	// Term returns the term for a connection to the primary; nil and no error: b is a standby.
	Term func(b cluster.Backend) (Term, error)
	// PasswordRefused is called when a server did not take what a role had authenticated with here.
	PasswordRefused func(user string)
	// MakeRoom is called when a server has refused the monitor with that SQLSTATE, in that routine; true: it
	// may have a free slot now.
	MakeRoom func(backend string, as auth.AccountName, code, routine string) bool
	// BelowTLS returns what TLS to a server runs above. Who gets the connection finds it by
	// tls.Conn.NetConn.
	BelowTLS func(raw net.Conn) net.Conn
	// Dial opens the connection itself.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	Log  *slog.Logger
}

// Connector connects to the servers. It is safe for concurrent use.
type Connector struct {
	// Patience is how long a client waits for a server that does not answer when another one, or
	// what is known, could do: a primary may be frozen, and is not known to be lost yet. It may be
	// changed before the first use.
	Patience time.Duration

	deps     Deps
	rules    atomic.Pointer[Rules] // taken anew for each connection
	monitor  *monitor
	accounts *accountQueries
	defaults *defaultsQueries
	catalogs keptCatalogs
	groups   groupQueries
}

// New makes a Connector. It opens no connection.
func New(r *Rules, deps Deps) *Connector {
	c := &Connector{Patience: time.Second, deps: deps}
	c.rules.Store(r)
	c.monitor = newMonitor(c)
	c.accounts = newAccountQueries(c.monitor)
	c.defaults = &defaultsQueries{monitor: c.monitor}
	return c
}

// Use puts other rules in force, for connections that are opened later. It reports whether the auth
// query gives the same as before.
func (c *Connector) Use(r *Rules) (sameAnswers bool) {
	before := c.rules.Swap(r)
	c.monitor.closeKept()
	return before.sameAnswers(r)
}

// Access tells what a role and a database are now, or were when the primary could be asked last;
// nil: nobody knows.
func (c *Connector) Access(ctx context.Context, name auth.AccountName) *auth.Access {
	return c.accounts.get(ctx, name)
}

// RecentAccess returns an answer of Access that is younger than age, if it lets the role in; otherwise nil. It
// does not wait.
func (c *Connector) RecentAccess(name auth.AccountName, age time.Duration) *auth.Access {
	return c.accounts.recent(name, age)
}

// AccountsChanged notes that a client may have changed a role or a database: RecentAccess returns nothing of before. A
// test suite that drops its database, makes it again and connects gets the new one.
func (c *Connector) AccountsChanged() { c.accounts.noteChange() }

// Close waits for the questions under way and closes the connections that are kept. Nobody may ask
// any more.
func (c *Connector) Close() {
	c.accounts.close()
	c.monitor.close()
}
