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

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/console"
)

// consoleDatabase is the name under which clients find PgBouncer's console.
const consoleDatabase = "pgbouncer"

const (
	// maxConsoleClients bounds the clients of the console. They do not count for listen.max_clients or limits, since
	// monitoring has to work when those are reached.
	maxConsoleClients = 100
	// reservedConsoleClients is how many of them may use the reserve of file descriptors.
	reservedConsoleClients = 4
)

var errConsoleFull = &pgError{
	Code: pgerrcode.TooManyConnections, Message: fmt.Sprintf("pgproxy: too many clients in PgBouncer's console: at most %d at a time", maxConsoleClients),
}

// consoles are the clients of PgBouncer's console.
type consoles struct {
	admitted atomic.Int64 // clients from their admission to the end of their session

	mu struct {
		sync.Mutex
		byID         map[uint64]*consoleClient
		shuttingDown bool // pgproxy is shutting down
	}
}

// consoleClient is the session of one such client.
type consoleClient struct {
	*client
	id        uint64
	began     time.Time
	lastShow  atomic.Int64            // monotonic time of its last SHOW command, or of its start
	endReason atomic.Pointer[pgError] // set when the session is to end
	ended     chan struct{}           // closed when it has ended
}

// admitConsole counts an authenticated client of the console.
func (s *Server) admitConsole() error {
	var err error
	switch n := s.sessions.consoles.admitted.Add(1); {
	case n > maxConsoleClients:
		err = errConsoleFull
	case n > reservedConsoleClients && s.sockets() > int(s.clientSockets.Load()):
		err = errFewDescriptors
	default:
		return nil
	}
	s.sessions.consoles.admitted.Add(-1)
	return err
}

// serveConsole answers a client of PgBouncer's console until it leaves, its session is ended, or ctx ends.
func (s *Server) serveConsole(ctx context.Context, c *client) error {
	defer context.AfterFunc(ctx, func() { _ = c.raw.Close() })()
	k := &consoleClient{client: c, id: s.sessions.lastID.Add(1), began: time.Now(), ended: make(chan struct{})}
	defer close(k.ended)
	k.lastShow.Store(monotonic())
	s.sessions.consoles.enter(k)
	defer s.sessions.consoles.leave(k)
	s.sessions.logins.loggedIn(c, nil)
	var out []byte
	for _, p := range console.Parameters {
		out = pgwire.AppendParameterStatus(out, p.Name, p.Value)
	}
	out = pgwire.AppendBackendKeyData(out, 0, make([]byte, 4)) // there is nothing to cancel
	if err := c.send(pgwire.AppendReadyForQuery(out, pgwire.TxIdle)); err != nil {
		return err
	}
	err := console.Serve(c.conn, func(show string) [][]any {
		k.lastShow.Store(monotonic())
		return s.consoleRows(show)
	})
	if why := k.endReason.Load(); why != nil && errors.Is(err, os.ErrDeadlineExceeded) {
		c.sendFinal(why.Encode(pgwire.SeverityFatal))
	}
	return err
}

// end ends the session with that error. A response that is being sent gets another second.
func (k *consoleClient) end(why *pgError) {
	if k.endReason.CompareAndSwap(nil, why) {
		_ = k.raw.SetWriteDeadline(time.Now().Add(time.Second))
		_ = k.raw.SetReadDeadline(time.Unix(1, 0))
	}
}

// idle returns the time since the client's last command.
func (k *consoleClient) idle() time.Duration { return time.Duration(monotonic() - k.lastShow.Load()) }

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

// kill ends the session with that ID, and reports whether there is one.
func (all *consoles) kill(id uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	k := all.mu.byID[id]
	if k != nil {
		k.end(errKilled)
	}
	return k != nil
}

// shutDown ends all sessions, and those that begin later.
func (all *consoles) shutDown() {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.mu.shuttingDown = true
	for _, k := range all.mu.byID {
		k.end(errShutdown)
	}
}

// list returns the sessions in the order of their start.
func (all *consoles) list() []*consoleClient {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.SortedFunc(maps.Values(all.mu.byID), func(a, b *consoleClient) int { return cmp.Compare(a.id, b.id) })
}
