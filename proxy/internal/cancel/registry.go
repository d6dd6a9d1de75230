// Package cancel handles CancelRequests. One [Registry] per process finds the session, because a request names no
// database. One [Sender] per cluster delivers the request to the server.
package cancel

import (
	"context"
	"crypto/subtle"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/proxy/admission"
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

// Target is a session whose statement can be canceled.
type Target interface {
	// BeginCancel returns the server connection that is running the session's statement, after calling its
	// BeginCancel method. It returns nil if no statement is running. mayCommit is true if the statement may
	// be committing. Any goroutine may call BeginCancel.
	BeginCancel() (serverConn *pool.LeasedConn, mayCommit bool)
	// CancelWaiting cancels a statement that has not been sent to a server yet, and reports whether there was
	// such a statement. It returns at the latest when ctx is canceled.
	CancelWaiting(ctx context.Context) bool
}

// Registry maps cancel keys to sessions. pgproxy generates the keys itself, so a client never learns a
// server's key.
type Registry struct {
	main *Sender
	// cancelRemote forwards a cancel request to the other cluster members. It is nil if there are none.
	cancelRemote func(ctx context.Context, pid uint32, secret []byte) bool
	keys         keyIssuer
	unknownKeys  *cancelLimiter
	refusedLog   logthrottle.Throttle
	log          *slog.Logger

	mu struct {
		sync.Mutex
		byPID map[uint32]*Entry // head of the list of sessions with each process ID
	}
}

// Entry is a session in the registry.
type Entry struct {
	target    Target
	sender    *Sender
	next      *Entry // next entry with the same process ID; processes on different servers can share an ID
	pid       uint32
	secretLen uint8 // number of bytes used in secretBuf
	secretBuf [secretLen32]byte
}

// Secret returns the secret key that a CancelRequest must present together with the process ID.
func (e *Entry) Secret() []byte { return e.secretBuf[:e.secretLen] }

// NewRegistry returns an empty Registry. Requests that belong to no session are counted in the metrics of main.
// remote forwards a request to the other members, and is nil if there are none. All members must have the same
// clusterSecret to recognize each other's keys.
func NewRegistry(main *Sender, remote func(ctx context.Context, pid uint32, secret []byte) bool, clusterSecret []byte, log *slog.Logger) *Registry {
	r := &Registry{main: main, cancelRemote: remote, keys: newKeyIssuer(clusterSecret), unknownKeys: newCancelLimiter(), log: log}
	r.mu.byPID = make(map[uint32]*Entry)
	return r
}

// Register generates a cancel key for a session whose client is given the process ID pid. long is true if the
// client uses protocol 3.2, which allows longer keys. The caller must call Unregister once, when the session
// ends.
func (r *Registry) Register(pid uint32, long bool, target Target, sender *Sender) *Entry {
	e := &Entry{pid: pid, target: target, sender: sender, secretLen: secretLen30}
	if long {
		e.secretLen = secretLen32
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for again := true; again; again = r.find(pid, e.Secret()) != nil {
		r.keys.generate(pid, e.Secret())
	}
	e.next = r.mu.byPID[pid]
	r.mu.byPID[pid] = e
	return e
}

// Unregister removes a session from the registry.
func (r *Registry) Unregister(e *Entry) {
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
func (r *Registry) find(pid uint32, secret []byte) *Entry {
	var found *Entry
	for e := r.mu.byPID[pid]; e != nil; e = e.next {
		if subtle.ConstantTimeCompare(e.Secret(), secret) == 1 {
			found = e
		}
	}
	return found
}

// Cancel handles a client's CancelRequest and returns when it has been delivered or dropped. If this member
// does not know the key, the request is forwarded to the other members. An unknown key or an idle session is
// not an error.
//
// A rate limit applies to forwarding keys that no member can have issued. They are forwarded at all because
// members with another cluster secret, during its rotation, generate other keys.
func (r *Registry) Cancel(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error {
	if known, err := r.CancelLocal(ctx, pid, secret); known {
		return err
	}
	if r.cancelRemote == nil || len(secret) != secretLen30 && len(secret) != secretLen32 {
		r.main.count(cancelUnknown)
		return nil
	}
	guess := !r.keys.issued(pid, secret)
	if guess && !r.unknownKeys.allow(from.Addr()) {
		r.main.count(cancelRefused)
		if n := r.refusedLog.Count(""); n > 0 {
			r.log.Info("cancel requests refused: this client's network has sent too many unknown cancel keys", "client", admission.AddrName(from), "times", n)
		}
		return nil
	}
	ctx, done := context.WithTimeout(ctx, remoteCancelTimeout)
	defer done()
	if !r.cancelRemote(ctx, pid, secret) {
		r.main.count(cancelUnknown)
		return nil
	}
	if guess {
		r.unknownKeys.refund(from.Addr())
	}
	r.main.count(cancelElsewhere)
	return nil
}

// CancelLocal cancels the statement of the session with the given key. known is false if this member has no
// such session.
func (r *Registry) CancelLocal(ctx context.Context, pid uint32, secret []byte) (known bool, err error) {
	r.mu.Lock()
	e := r.find(pid, secret)
	r.mu.Unlock()
	if e == nil {
		return false, nil
	}
	return true, e.sender.CancelStatement(ctx, e.target)
}

// Targets returns the sessions that were registered with pid and sender.
func (r *Registry) Targets(pid uint32, sender *Sender) (all []Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for e := r.mu.byPID[pid]; e != nil; e = e.next {
		if e.sender == sender {
			all = append(all, e.target)
		}
	}
	return all
}
