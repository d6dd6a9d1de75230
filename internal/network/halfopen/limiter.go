package halfopen

import (
	"container/list"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// These are the minimum times that a connection keeps its slot while other connections wait for one. It has
// silentFor to send its first packet, which a legitimate client does immediately, and evictAfter to
// authenticate. Both start when it gets the slot.
const (
	silentFor  = 100 * time.Millisecond
	evictAfter = time.Second
)

// backlogRetry is how often a waiting connection checks whether a backlog has ended.
const backlogRetry = 10 * time.Millisecond

// Limits configures a Limiter or Listener.
type Limits struct {
	Max     int           // maximum number of half-open connections
	Timeout time.Duration // time allowed for authentication; with 0, the caller enforces its own timeout
	// MaxAdmitted is the maximum number of open connections that Conn.TryAdmit admits on a Listener.
	MaxAdmitted int
}

// ErrEvicted is the cause of an eviction that frees a slot for a new connection.
var ErrEvicted = errors.New("too many connections are authenticating")

// ErrTimeout is the cause of an eviction after Limits.Timeout.
var ErrTimeout = errors.New("not authenticated in time")

// Limiter limits the number of connections that have not authenticated yet, so that a flood of them uses
// limited memory and does not lock out legitimate clients. Each such connection holds a Slot:
//
//  1. Below the limit, a new connection gets a slot immediately.
//  2. At the limit, the listener waits, and further connections queue in the kernel's backlog.
//  3. To free a slot, the limiter evicts a connection of the address that has the most. It chooses the oldest
//     one that has sent nothing for silentFor, or else one that is older than evictAfter. One address
//     therefore cannot keep all slots, and idle connections yield to clients that authenticate promptly.
//  4. The caller may run out of resources below the limit. It then sets Slot.Replaces, and the new connection
//     is handled as if the limit had been reached.
//  5. A connection that holds its slot for longer than Limits.Timeout is evicted.
//  6. Rule 3 is suspended while Backlogged reports true. The oldest connections are then old because they have waited
//     for pgproxy, and evicting them would discard the work that was just done for them.
type Limiter struct {
	// Backlogged, if not nil, reports whether connections are waiting for CPU time. It must be set before the first use.
	Backlogged func() bool

	freed chan struct{} // signals that a slot may be free; has capacity 1

	mu struct {
		sync.Mutex
		limits Limits
		byAddr map[netip.Prefix]*addrQueue
		all    list.List   // every occupied *Slot, oldest first
		expiry *time.Timer // fires no later than the timeout of the oldest slot
		armed  bool        // true while the expiry timer is running
	}
}

// addrQueue holds the half-open connections from one address, in the order in which they joined each list.
// Its fields are guarded by Limiter.mu.
type addrQueue struct {
	silent, spoken list.List // lists of *Slot, before and after the first packet
}

// Slot represents one half-open connection in a Limiter.
type Slot struct {
	limiter *Limiter
	key     netip.Prefix
	since   time.Time
	evict   func(cause error) // called when the connection loses its slot; must not block
	// Replaces makes the connection evict another half-open connection, if there is one, even below the
	// limit.
	Replaces bool
	// Local returns the connection's local address. If it is nil, EvictAddress never evicts the connection.
	Local func() net.Addr

	// The following fields are guarded by Limiter.mu.
	allElement   *list.Element // element of Limiter.mu.all; nil unless the slot is held
	queue        *addrQueue
	list         *list.List // queue.silent or queue.spoken, whichever contains queueElement
	queueElement *list.Element
}

// New returns an empty Limiter.
func New(limits Limits) *Limiter {
	l := &Limiter{freed: make(chan struct{}, 1)}
	l.mu.limits = limits
	l.mu.byAddr = make(map[netip.Prefix]*addrQueue)
	l.mu.expiry = time.AfterFunc(time.Hour, l.expire)
	l.mu.expiry.Stop()
	return l
}

// Count returns the number of connections that hold a slot.
func (l *Limiter) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.all.Len()
}

// NewSlot returns a Slot for a connection from addr, to be passed to Enter or Try. If the connection later
// loses the slot, evict is called once with the reason.
func (l *Limiter) NewSlot(addr netip.Addr, evict func(cause error)) *Slot {
	return &Slot{limiter: l, key: Network(addr), evict: evict}
}

// Enter waits until the connection holds a slot, or returns ctx.Err() if ctx ends first. The caller must call
// Leave in either case.
func (l *Limiter) Enter(ctx context.Context, s *Slot) error {
	for {
		wait := l.Try(s)
		if wait <= 0 {
			return nil
		}
		timer := time.NewTimer(wait)
		select {
		case <-l.freed:
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		}
		timer.Stop()
	}
}

// Try takes a slot, evicting another connection if necessary, and returns 0. If no connection can be evicted
// yet, it returns how long to wait before the next attempt.
func (l *Limiter) Try(s *Slot) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.since = time.Now()
	if n := l.mu.all.Len(); n >= max(l.mu.limits.Max, 1) || s.Replaces && n > 0 {
		victim, wait := l.heaviest().victim(s.since)
		if wait > 0 {
			return wait
		}
		if l.Backlogged != nil && l.Backlogged() {
			return backlogRetry
		}
		l.remove(victim)
		victim.evict(ErrEvicted)
	}
	l.enqueue(s)
	s.allElement = l.mu.all.PushBack(s)
	if !l.mu.armed && l.mu.limits.Timeout > 0 {
		l.mu.armed = true
		l.mu.expiry.Reset(l.mu.limits.Timeout)
	}
	return 0
}

// expire evicts the connections that have exceeded Limits.Timeout.
func (l *Limiter) expire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.armed = false
	for at := l.mu.all.Front(); at != nil; at = l.mu.all.Front() {
		s := at.Value.(*Slot)
		if left := l.mu.limits.Timeout - time.Since(s.since); left > 0 {
			l.mu.armed = true
			l.mu.expiry.Reset(left)
			return
		}
		l.remove(s)
		s.evict(ErrTimeout)
		l.wake()
	}
}

// Clear evicts all connections with the given cause.
func (l *Limiter) Clear(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := l.mu.all.Front(); at != nil; at = l.mu.all.Front() {
		s := at.Value.(*Slot)
		l.remove(s)
		s.evict(cause)
	}
}

// EvictAddress evicts the connections whose local address is addr. Call it when that address is about to be removed
// from this host. A response sent later would not reach these clients, and they would keep waiting for it.
func (l *Limiter) EvictAddress(addr netip.Addr, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := l.mu.all.Front(); at != nil; {
		s := at.Value.(*Slot)
		at = at.Next()
		if s.Local != nil && AddrOf(s.Local()) == addr {
			l.remove(s)
			s.evict(cause)
			l.wake()
		}
	}
}

// victim returns the next connection to evict. If wait is positive, no connection may be evicted before that
// time has passed. The queue must not be empty.
func (q *addrQueue) victim(now time.Time) (s *Slot, wait time.Duration) {
	wait = evictAfter
	if at := q.silent.Front(); at != nil {
		s = at.Value.(*Slot)
		if wait = silentFor - now.Sub(s.since); wait <= 0 {
			return s, 0
		}
	}
	if at := q.spoken.Front(); at != nil {
		s = at.Value.(*Slot)
		wait = min(wait, evictAfter-now.Sub(s.since))
	}
	return s, wait
}

// Spoke records that the connection has sent its first packet. The slot moves to the end of its address's
// spoken list, so it can follow younger slots there. While other connections are waiting, the difference in
// age is at most silentFor.
func (s *Slot) Spoke() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	if s.allElement != nil && s.list == &s.queue.silent {
		s.list.Remove(s.queueElement)
		s.list = &s.queue.spoken
		s.queueElement = s.list.PushBack(s)
	}
}

// Move counts the connection toward addr from now on, as one that has sent nothing yet. It is for connections
// from a load balancer, whose client address becomes known after they got their slot.
func (s *Slot) Move(addr netip.Addr) {
	l := s.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.allElement != nil {
		l.dequeue(s)
		s.key = Network(addr)
		l.enqueue(s)
	}
}

// Leave releases the slot. It is safe to call after an eviction.
func (s *Slot) Leave() {
	l := s.limiter
	l.mu.Lock()
	l.remove(s)
	l.mu.Unlock()
	l.wake()
}

// Resize changes the limits. A lower Max does not evict connections by itself, but the new Timeout also
// applies to existing connections.
func (l *Limiter) Resize(limits Limits) {
	l.mu.Lock()
	l.mu.limits = limits
	if l.mu.armed {
		l.mu.expiry.Reset(0)
	}
	l.mu.Unlock()
	l.wake()
}

// wake makes a waiting call of Enter try again.
func (l *Limiter) wake() {
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

// remove releases s if it still holds a slot. The caller must hold l.mu.
func (l *Limiter) remove(s *Slot) {
	if s.allElement == nil {
		return
	}
	l.mu.all.Remove(s.allElement)
	s.allElement = nil
	l.dequeue(s)
}

// enqueue adds s to the silent connections of its address. The caller must hold l.mu.
func (l *Limiter) enqueue(s *Slot) {
	s.queue = l.mu.byAddr[s.key]
	if s.queue == nil {
		s.queue = new(addrQueue)
		l.mu.byAddr[s.key] = s.queue
	}
	s.list = &s.queue.silent
	s.queueElement = s.list.PushBack(s)
}

// dequeue removes s from the connections of its address. The caller must hold l.mu.
func (l *Limiter) dequeue(s *Slot) {
	s.list.Remove(s.queueElement)
	if s.queue.len() == 0 {
		delete(l.mu.byAddr, s.key)
	}
}

func (q *addrQueue) len() int { return q.silent.Len() + q.spoken.Len() }

// heaviest returns the queue of the address with the most connections. It scans all addresses, whose number
// is limited by Limits.Max.
func (l *Limiter) heaviest() *addrQueue {
	var heaviest *addrQueue
	for _, q := range l.mu.byAddr {
		if heaviest == nil || q.len() > heaviest.len() || q.len() == heaviest.len() && q.oldest().Before(heaviest.oldest()) {
			heaviest = q
		}
	}
	return heaviest
}

// oldest returns the earliest time at which a connection at the front of either list got its slot.
func (q *addrQueue) oldest() time.Time {
	var oldest time.Time
	for _, at := range []*list.Element{q.silent.Front(), q.spoken.Front()} {
		if at == nil {
			continue
		}
		if since := at.Value.(*Slot).since; oldest.IsZero() || since.Before(oldest) {
			oldest = since
		}
	}
	return oldest
}

// AddrOf returns the IP address of a connection's endpoint, or the zero Addr for a Unix socket.
func AddrOf(side net.Addr) netip.Addr {
	if a, ok := side.(*net.TCPAddr); ok {
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Network returns the prefix that counts as one client address for the limits: a single IPv4 address or an
// IPv6 /64. All Unix socket clients share the zero prefix.
func Network(addr netip.Addr) netip.Prefix {
	addr = addr.Unmap()
	bits := addr.BitLen()
	if addr.Is6() {
		bits = 64
	}
	p, err := addr.WithZone("").Prefix(bits)
	if err != nil {
		return netip.Prefix{} // a Unix socket has no address
	}
	return p
}
