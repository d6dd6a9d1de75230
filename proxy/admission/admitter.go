package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Deps holds the dependencies of an Admitter.
type Deps struct {
	// Authenticate finds the HBA rule for a connection and returns its authentication exchange.
	Authenticate func(auth.ConnInfo) *auth.Exchange
	// Access looks up the current state of a role and a database. It may block, and returns nil if nothing is
	// known about them.
	Access func(ctx context.Context, name auth.AccountName) *auth.Access
	// RecentAccess returns a cached result of Access that is younger than age and allows the login. It
	// returns nil if Access must be called. It does not block.
	RecentAccess func(name auth.AccountName, age time.Duration) *auth.Access
	// EntersConsole reports whether the client may use the PgBouncer console. The console is offered only if
	// no real database has the name that the client asked for.
	EntersConsole func(name auth.AccountName) bool
	// Route, if not nil, is called with each startup packet before authentication. It may replace c.Database and
	// set c.Route. It returns the Gate for the client, or an error that refuses it. A nil Gate selects the four
	// functions above. It does not block.
	Route func(c *ClientInfo) (Gate, error)
	// Cancel handles a CancelRequest. It returns when the server has received the request.
	Cancel func(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error
	// Crowded reports whether a new client can be accepted only by evicting a client that has not
	// authenticated yet.
	Crowded func() bool
	// Backlogged, if not nil, reports whether TLS handshakes are waiting for CPU time. No client is evicted meanwhile.
	Backlogged func() bool
	// Admit takes over an authenticated client, or returns an error if a limit is reached. serve starts the
	// session and does not block. From then on the session owns the connection, and canceling ctx ends it.
	// inLoop is true if serve is called from Startup.Readable.
	Admit func(ctx context.Context, c *Client) (serve func(inLoop bool), err error)

	// Open creates the Conn for a newly accepted client.
	Open func() Conn
	// Listen registers a listener with an event loop, which then calls a.Readable when connections are
	// pending. It closes from.
	Listen func(from net.Listener, a *Acceptor) (Listener, error)
	Log    *slog.Logger
}

// Gate authenticates a client against one cluster. Its methods correspond to the functions of Deps.
type Gate interface {
	Authenticate(auth.ConnInfo) *auth.Exchange
	Access(ctx context.Context, name auth.AccountName) *auth.Access
	RecentAccess(name auth.AccountName, age time.Duration) *auth.Access
	EntersConsole(name auth.AccountName) bool
}

// defaultGate is the Gate that consists of the functions of Deps.
type defaultGate struct{ deps *Deps }

func (g defaultGate) Authenticate(c auth.ConnInfo) *auth.Exchange { return g.deps.Authenticate(c) }

func (g defaultGate) Access(ctx context.Context, name auth.AccountName) *auth.Access {
	return g.deps.Access(ctx, name)
}

func (g defaultGate) RecentAccess(name auth.AccountName, age time.Duration) *auth.Access {
	return g.deps.RecentAccess(name, age)
}

func (g defaultGate) EntersConsole(name auth.AccountName) bool { return g.deps.EntersConsole(name) }

// Admitter accepts clients and authenticates them. It is safe for concurrent use.
type Admitter struct {
	deps     Deps
	rules    atomic.Pointer[Rules]
	halfOpen *halfopen.Limiter
	arrivals arrivals
	starting sync.WaitGroup // tracks each client from accept until it is rejected or its session has begun

	// mu serializes the opening and closing of listeners. The event loops never take it.
	mu struct {
		sync.Mutex
		listeners []*listener             // in the order of listen
		open      bool                    // true between Listen and Stop
		readOnly  string                  // address of the port for read-only sessions, or ""
		accept    func([]*listener) error // starts accepting on listeners; nil before Accept
	}
}

// New creates an Admitter. It does not open any listeners.
func New(r *Rules, deps Deps) *Admitter {
	a := &Admitter{deps: deps, halfOpen: halfopen.New(r.Startup.halfOpen())}
	a.halfOpen.Backlogged = deps.Backlogged
	a.rules.Store(r)
	a.mu.readOnly = r.ReadOnly
	return a
}

// Use applies new rules to future clients. It ignores the listening addresses; see SetReadOnlyPort.
func (a *Admitter) Use(r *Rules) {
	a.rules.Store(r)
	a.halfOpen.Resize(r.Startup.halfOpen())
}

// Starting returns the number of clients that have not authenticated yet.
func (a *Admitter) Starting() int { return a.halfOpen.Count() }

// Leave disconnects the unauthenticated clients on a local address that is being removed from this host. They
// receive the error why.
func (a *Admitter) Leave(addr netip.Addr, why error) { a.halfOpen.EvictAddress(addr, why) }

// Listen opens the listeners. No client is accepted until Accept is called.
func (a *Admitter) Listen(ctx context.Context) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	cfg := a.rules.Load().Config
	cfg.ReadOnly = a.mu.readOnly
	a.mu.listeners, err = listen(ctx, &cfg)
	a.mu.open = err == nil
	return err
}

// Addr returns the address of the first listener, which is a TCP listener if there is one.
func (a *Admitter) Addr() net.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.listeners[0].Addr()
}

// ReadOnlyAddr returns the address of the first listener for read-only sessions, or nil if there is none.
func (a *Admitter) ReadOnlyAddr() net.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i := slices.IndexFunc(a.mu.listeners, func(l *listener) bool { return l.readOnly }); i >= 0 {
		return a.mu.listeners[i].Addr()
	}
	return nil
}

// Accept starts accepting clients, which continues until Stop is called. It does not block.
//
// Canceling the context accepting rejects the clients that are still waiting for room under the limit on
// unauthenticated connections. Canceling the context serving stops the work for all other clients.
func (a *Admitter) Accept(accepting, serving context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.accept = func(listeners []*listener) (err error) {
		for _, l := range listeners {
			if l.acceptor, err = a.newAcceptor(l, accepting, serving); err != nil {
				return fmt.Errorf("accept clients: %w", err)
			}
		}
		return nil
	}
	return a.mu.accept(a.mu.listeners)
}

// Stop closes the listeners and disconnects all unauthenticated clients with the error why.
func (a *Admitter) Stop(why error) {
	a.mu.Lock()
	closeAll(a.mu.listeners)
	a.mu.open = false
	a.mu.Unlock()
	a.halfOpen.Clear(why)
}

// Wait blocks until every accepted client has been rejected or handed to its session. Call it after Stop.
func (a *Admitter) Wait() { a.starting.Wait() }

// logFailure logs why a connection was closed before its session began.
func (a *Admitter) logFailure(c *Client, err error) {
	if errors.Is(err, errSilent) && !certfile.Rejected(err) {
		a.deps.Log.Debug("client connection closed before the login was complete", "client", c.Addr(), "error", err)
		return
	}
	about := []any{"client", c.Addr(), "user", c.User, "database", c.Database}
	if c.Cluster != "" {
		about = append(about, "cluster", c.Cluster)
	}
	a.deps.Log.Info("client refused", append(about, "error", err)...)
}
