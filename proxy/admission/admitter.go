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

	"github.com/pgproxy/pgproxy/internal/halfopen"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Deps is what an Admitter needs of its user.
type Deps struct {
	// Authenticate finds the rule for a connection.
	Authenticate func(auth.ConnInfo) *auth.Exchange
	// Access tells what a role and a database are now; nil: nobody knows.
	Access func(ctx context.Context, name auth.AccountName) *auth.Access
	// RecentAccess returns what was found out less than age ago, if it lets the role in; nil: ask. It does not wait.
	RecentAccess func(name auth.AccountName, age time.Duration) *auth.Access
	// EntersConsole reports that the client gets PgBouncer's console where no database has that name.
	EntersConsole func(name auth.AccountName) bool
	// Cancel carries out a CancelRequest. It returns when the server has it.
	Cancel func(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error
	// Crowded reports that there is no room for a further client, but in the place of one that has not authenticated yet.
	Crowded func() bool
	// Admit takes an authenticated client, or says why there is no room for it. serve begins its
	// session, which ctx bounds and which owns the connection from then on; it does not wait. inTurn: it is called
	// by Startup.Readable.
	Admit func(ctx context.Context, c *Client) (serve func(inLoop bool), err error)

	// Open makes the connection of a client that was accepted.
	Open func() Conn
	// Listen has an event loop watch a listener, which is closed, and tell a of what comes.
	Listen func(from net.Listener, a *Acceptor) (Listener, error)
	Log    *slog.Logger
}

// Admitter accepts clients and authenticates them. It is safe for concurrent use.
type Admitter struct {
	deps     Deps
	rules    atomic.Pointer[Rules]
	halfOpen *halfopen.Limiter
	starting sync.WaitGroup // clients, from accept until they are sent away or their session has begun

	listeners []listener
	acceptors []*Acceptor
}

// New makes an Admitter. It opens nothing.
func New(r *Rules, deps Deps) *Admitter {
	a := &Admitter{deps: deps, halfOpen: halfopen.New(r.Startup.halfOpen())}
	a.rules.Store(r)
	return a
}

// Use puts other rules in force, for clients that come later. The addresses must be as before.
func (a *Admitter) Use(r *Rules) {
	a.rules.Store(r)
	a.halfOpen.Resize(r.Startup.halfOpen())
}

// Starting returns how many clients have not authenticated yet.
func (a *Admitter) Starting() int { return a.halfOpen.Count() }

// Leave ends the startups of clients that came to an address which leaves this host. They are told why.
func (a *Admitter) Leave(addr netip.Addr, why error) { a.halfOpen.Depart(addr, why) }

// Listen opens the listeners. Nobody is accepted yet.
func (a *Admitter) Listen(ctx context.Context) (err error) {
	a.listeners, err = listen(ctx, &a.rules.Load().Config)
	return err
}

// Addr returns the address of the first listener: the one for TCP, if there is one.
func (a *Admitter) Addr() net.Addr { return a.listeners[0].Addr() }

// ReadOnlyAddr returns the address of the first listener for read-only sessions; nil: there is none.
func (a *Admitter) ReadOnlyAddr() net.Addr {
	if i := slices.IndexFunc(a.listeners, func(l listener) bool { return l.readOnly }); i >= 0 {
		return a.listeners[i].Addr()
	}
	return nil
}

// Accept accepts clients until Stop. accepting bounds the wait of those who have no slot yet, and
// serving what is done for those who are not authenticated.
func (a *Admitter) Accept(accepting, serving context.Context) error {
	for _, l := range a.listeners {
		acceptor, err := a.newAcceptor(l, accepting, serving)
		if err != nil {
			return fmt.Errorf("accept clients: %w", err)
		}
		a.acceptors = append(a.acceptors, acceptor)
	}
	return nil
}

// Stop accepts no more, and ends all startups, whose clients are told why.
func (a *Admitter) Stop(why error) {
	for _, l := range a.listeners {
		_ = l.Close()
	}
	for _, acceptor := range a.acceptors {
		acceptor.stop()
	}
	a.halfOpen.Clear(why)
}

// Wait returns after Stop when no startup is under way.
func (a *Admitter) Wait() { a.starting.Wait() }

// logFailure logs why a connection has not become a client.
func (a *Admitter) logFailure(c *Client, err error) {
	if errors.Is(err, errSilent) {
		a.deps.Log.Debug("connection closed before its session", "client", c.Addr(), "error", err)
		return
	}
	a.deps.Log.Info("client refused", "client", c.Addr(), "user", c.User, "database", c.Database, "error", err)
}
