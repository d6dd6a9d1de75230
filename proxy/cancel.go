package proxy

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

const (
	// secretLen30 and secretLen32 are the sizes in bytes of the cancel keys that pgproxy issues in protocol
	// 3.0 and 3.2.
	secretLen30 = 4
	secretLen32 = 32
	// cancelTimeout is the timeout for one CancelRequest to a server. maxCancels limits the number of
	// concurrent requests.
	cancelTimeout = 10 * time.Second
	maxCancels    = 64
	// remoteCancelTimeout is the timeout for finding a session on the other members and canceling its
	// statement there.
	remoteCancelTimeout = 3 * time.Second
)

// canceler is a session whose statement can be canceled.
type canceler interface {
	// beginCancel returns the server connection that is running the session's statement, after calling its
	// BeginCancel method. It returns nil if no statement is running. mayCommit is true if the statement may
	// be committing. Any goroutine may call beginCancel.
	beginCancel() (serverConn *pool.LeasedConn, mayCommit bool)
	// cancelWaiting cancels a statement that has not been sent to a server yet, and reports whether there was
	// such a statement. It returns at the latest when ctx is canceled.
	cancelWaiting(ctx context.Context) bool
}

// cancelRegistry maps cancel keys to sessions. pgproxy generates the keys itself, so a client never learns a
// server's key.
type cancelRegistry struct {
	connector *backend.Connector
	syncRep   *syncRepChecker
	// cancelRemote forwards a cancel request to the other cluster members. It is nil if there are none.
	cancelRemote func(ctx context.Context, pid uint32, secret []byte) bool
	slots        chan struct{}
	unknownKeys  *cancelLimiter
	refusedLog   logthrottle.Throttle
	withheldLog  logthrottle.Throttle
	outcomes     *prometheus.CounterVec
	log          *slog.Logger

	mu struct {
		sync.Mutex
		byPID map[uint32]*cancelEntry // head of the list of sessions with each process ID
	}
}

// cancelEntry is a session in the registry.
type cancelEntry struct {
	target    canceler
	next      *cancelEntry // next entry with the same process ID; processes on different servers can share an ID
	pid       uint32
	secretLen uint8 // number of bytes used in secretBuf
	secretBuf [secretLen32]byte
}

// secret returns the secret key that a CancelRequest must present together with the process ID.
func (e *cancelEntry) secret() []byte { return e.secretBuf[:e.secretLen] }

// Outcomes of a CancelRequest, used as label values of pgproxy_cancels_total.
const (
	cancelForwarded = "forwarded" // sent to the server
	cancelWaited    = "waited"    // the statement was still waiting for a server, and pgproxy canceled it
	cancelIdle      = "idle"      // the session had no running statement
	cancelCommit    = "commit"    // withheld because a commit may be waiting for a synchronous standby
	cancelFailed    = "failed"    // could not be sent to the server
	cancelElsewhere = "elsewhere" // the session was on another member
	cancelUnknown   = "unknown"   // no member knows the key
	cancelRefused   = "refused"   // unknown key from a network that has sent too many unknown keys
)

func newCancelRegistry(to *backend.Connector, w *syncRepChecker, deps Deps) (*cancelRegistry, error) {
	r := &cancelRegistry{
		connector: to, syncRep: w, cancelRemote: deps.CancelElsewhere,
		slots: make(chan struct{}, maxCancels), unknownKeys: newCancelLimiter(), log: deps.Logger,
		outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pgproxy_cancels_total",
			Help: "Cancel requests, by outcome.",
		}, []string{"outcome"}),
	}
	r.mu.byPID = make(map[uint32]*cancelEntry)
	for _, outcome := range []string{cancelForwarded, cancelWaited, cancelIdle, cancelCommit, cancelFailed, cancelElsewhere, cancelUnknown, cancelRefused} {
		r.outcomes.WithLabelValues(outcome) // export the series with the value 0 from the start
	}
	if err := deps.Registerer.Register(r.outcomes); err != nil {
		return nil, fmt.Errorf("register metrics of cancel requests: %w", err)
	}
	return r, nil
}

func (r *cancelRegistry) count(outcome string) { r.outcomes.WithLabelValues(outcome).Inc() }

// register generates a cancel key for a session whose client is given the process ID pid. long is true if the
// client uses protocol 3.2, which allows longer keys. The caller must call unregister once, when the session
// ends.
func (r *cancelRegistry) register(pid uint32, long bool, target canceler) *cancelEntry {
	e := &cancelEntry{pid: pid, target: target, secretLen: secretLen30}
	if long {
		e.secretLen = secretLen32
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for again := true; again; again = r.find(pid, e.secret()) != nil {
		rand.Read(e.secret()) // crypto/rand.Read never fails
	}
	e.next = r.mu.byPID[pid]
	r.mu.byPID[pid] = e
	return e
}

func (r *cancelRegistry) unregister(e *cancelEntry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	first := r.mu.byPID[e.pid]
	at := &first
	for *at != e {
		at = &(*at).next
	}
	if *at = e.next; first == nil {
		delete(r.mu.byPID, e.pid)
		return
	}
	r.mu.byPID[e.pid] = first
}

// find returns the entry with the given process ID and secret, or nil. It compares secrets in constant time.
// r.mu must be held.
func (r *cancelRegistry) find(pid uint32, secret []byte) *cancelEntry {
	var found *cancelEntry
	for e := r.mu.byPID[pid]; e != nil; e = e.next {
		if subtle.ConstantTimeCompare(e.secret(), secret) == 1 {
			found = e
		}
	}
	return found
}

// cancel handles a client's CancelRequest and returns when it has been delivered or dropped. If this member
// does not know the key, the request is forwarded to the other members, subject to a rate limit. An unknown
// key or an idle session is not an error.
func (r *cancelRegistry) cancel(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error {
	if known, err := r.cancelLocal(ctx, pid, secret); known {
		return err
	}
	if r.cancelRemote == nil || len(secret) != secretLen30 && len(secret) != secretLen32 {
		r.count(cancelUnknown)
		return nil
	}
	if !r.unknownKeys.allow(from.Addr()) {
		r.count(cancelRefused)
		if n := r.refusedLog.Count(""); n > 0 {
			r.log.Info("cancel requests refused: this client's network has sent too many unknown cancel keys", "client", admission.AddrName(from), "times", n)
		}
		return nil
	}
	ctx, done := context.WithTimeout(ctx, remoteCancelTimeout)
	defer done()
	if !r.cancelRemote(ctx, pid, secret) {
		r.count(cancelUnknown)
		return nil
	}
	r.unknownKeys.refund(from.Addr())
	r.count(cancelElsewhere)
	return nil
}

// cancelLocal cancels the statement of the session with the given key. known is false if this member has no
// such session.
func (r *cancelRegistry) cancelLocal(ctx context.Context, pid uint32, secret []byte) (known bool, err error) {
	r.mu.Lock()
	e := r.find(pid, secret)
	r.mu.Unlock()
	if e == nil {
		return false, nil
	}
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	if e.target.cancelWaiting(ctx) {
		r.count(cancelWaited)
		return true, nil
	}
	return true, r.cancelSession(ctx, e.target)
}

// cancelSession cancels the statement that a server is running for target, if there is one.
func (r *cancelRegistry) cancelSession(ctx context.Context, target canceler) error {
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		r.count(cancelFailed)
		return fmt.Errorf("wait for other cancel requests to finish: %w", ctx.Err())
	}
	serverConn, mayCommit := target.beginCancel()
	if serverConn == nil {
		r.count(cancelIdle)
		return nil
	}
	return r.send(ctx, serverConn, mayCommit)
}

// send sends a CancelRequest for serverConn and calls EndCancel. The caller must have called BeginCancel.
//
// If mayCommit is true, send first checks whether the server process is waiting for a synchronous standby to
// confirm a commit, and withholds the request if so. A commit can still start waiting after this check. The
// server then cancels the wait with a warning, and the session does not report the commit as successful.
func (r *cancelRegistry) send(ctx context.Context, serverConn *pool.LeasedConn, mayCommit bool) error {
	lost := false
	defer func() { serverConn.EndCancel(lost) }()
	if mayCommit {
		if forbidden, why := r.syncRep.forbidsCancel(ctx, serverConn); forbidden {
			r.count(cancelCommit)
			if n := r.withheldLog.Count(""); n > 0 {
				r.log.Info("cancel request not forwarded: the statement may be a commit that is waiting for a synchronous standby",
					"backend", serverConn.Backend, "times", n, "error", why)
			}
			return nil
		}
	}
	var err error
	if lost, err = r.connector.Cancel(ctx, serverConn.Address, serverConn.PID, serverConn.Secret); err != nil {
		r.count(cancelFailed)
		return err
	}
	r.count(cancelForwarded)
	return nil
}
