package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/console"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// consoleDatabase is the database name that clients use to reach the PgBouncer console.
const consoleDatabase = "pgbouncer"

const (
	// maxConsoleClients limits the number of console clients. They do not count toward listen.max_clients or
	// `limits`, because monitoring must still work when those limits are reached.
	maxConsoleClients = 100
	// reservedConsoleClients is the number of console clients that are admitted even when file descriptors
	// are too scarce for ordinary clients.
	reservedConsoleClients = 4
)

var errConsoleFull = &pgError{
	Code: pgerrcode.TooManyConnections, Message: fmt.Sprintf("pgproxy: too many clients in PgBouncer's console: at most %d at a time", maxConsoleClients),
}

// consoles tracks the clients of the PgBouncer console.
type consoles struct {
	admitted atomic.Int64 // number of console clients that were admitted and have not yet disconnected
	showing  sync.Mutex   // lets one client at a time collect rows, which takes milliseconds with many sessions

	mu struct {
		sync.Mutex
		byID         map[uint64]*consoleClient
		shuttingDown bool // true after shutDown was called
	}
}

// consoleClient is the session of one client of the PgBouncer console.
type consoleClient struct {
	*client
	id       uint64
	began    time.Time
	lastShow atomic.Int64 // monotonic time of the last SHOW command, or of the login
	// endReason is the error to send to the client. It is nil until the end method is called.
	endReason atomic.Pointer[pgError]
	ended     chan struct{} // closed when the session has ended
}

// admitConsole counts an authenticated console client, or returns an error if there are too many clients or
// too few file descriptors.
func (s *Server) admitConsole() error {
	var err error
	switch n := s.consoles.admitted.Add(1); {
	case n > maxConsoleClients:
		err = errConsoleFull
	case n > reservedConsoleClients && s.sockets() > int(s.clientSockets.Load()):
		err = errFewDescriptors
	default:
		return nil
	}
	s.consoles.admitted.Add(-1)
	return err
}

// serveConsole serves a client of the PgBouncer console until the client disconnects, its session is ended,
// or ctx is canceled.
func (s *Server) serveConsole(ctx context.Context, c *client) error {
	defer context.AfterFunc(ctx, func() { _ = c.raw.Close() })()
	k := &consoleClient{client: c, id: s.lastID.Add(1), began: time.Now(), ended: make(chan struct{})}
	defer close(k.ended)
	k.lastShow.Store(monotonic.Now())
	s.consoles.enter(k)
	defer s.consoles.leave(k)
	s.logins.loggedIn(c, nil)
	var out []byte
	for _, p := range console.Parameters {
		out = pgwire.AppendParameterStatus(out, p.Name, p.Value)
	}
	out = pgwire.AppendBackendKeyData(out, 0, make([]byte, 4)) // dummy key; console commands cannot be canceled
	if err := c.send(pgwire.AppendReadyForQuery(out, pgwire.TxIdle)); err != nil {
		return err
	}
	err := console.Serve(c.conn, func(show string) [][]any {
		k.lastShow.Store(monotonic.Now())
		s.consoles.showing.Lock()
		defer s.consoles.showing.Unlock()
		return s.consoleRows(show)
	})
	if why := k.endReason.Load(); why != nil && errors.Is(err, os.ErrDeadlineExceeded) {
		c.sendFinal(why.Encode(pgwire.SeverityFatal))
	}
	return err
}

// end ends the session with the error why. A response that is being sent gets one more second to complete.
func (k *consoleClient) end(why *pgError) {
	if k.endReason.CompareAndSwap(nil, why) {
		_ = k.raw.SetWriteDeadline(time.Now().Add(time.Second))
		_ = k.raw.SetReadDeadline(time.Unix(1, 0))
	}
}

// idleTime returns the time since the client's last command.
func (k *consoleClient) idleTime() time.Duration {
	return time.Duration(monotonic.Now() - k.lastShow.Load())
}

func (all *consoles) enter(k *consoleClient) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.mu.byID == nil {
		all.mu.byID = make(map[uint64]*consoleClient)
	}
	all.mu.byID[k.id] = k
	if all.mu.shuttingDown {
		k.end(errShutdown)
	}
}

func (all *consoles) leave(k *consoleClient) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.mu.byID, k.id)
}

// kill ends the console session with the given ID, and reports whether that session exists.
func (all *consoles) kill(id uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	k := all.mu.byID[id]
	if k != nil {
		k.end(errKilled)
	}
	return k != nil
}

// shutDown ends all console sessions, including any that start later.
func (all *consoles) shutDown() {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.mu.shuttingDown = true
	for _, k := range all.mu.byID {
		k.end(errShutdown)
	}
}

// list returns the console sessions, oldest first.
func (all *consoles) list() []*consoleClient {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.SortedFunc(maps.Values(all.mu.byID), func(a, b *consoleClient) int { return cmp.Compare(a.id, b.id) })
}
