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

// How long a connection has at least, from accept on, when others wait for its
// slot: until it has sent its first packet, which an honest client does at once,
// and to authenticate.
const (
	silentFor  = 100 * time.Millisecond
	evictAfter = time.Second
)

// Limits bound the connections that are inside.
type Limits struct {
	Max     int           // connections at once
	Timeout time.Duration // how long one may stay; 0: its owner sees to that
	// MaxAdmitted limits the connections of a Listener that Conn.TryAdmit has let in.
	MaxAdmitted int
}

// ErrEvicted is why a connection goes whose slot others get.
var ErrEvicted = errors.New("too many connections are authenticating")

// ErrTimeout is why a connection goes that has taken too long.
var ErrTimeout = errors.New("not authenticated in time")

// Limiter bounds the connections that have not authenticated yet, so that a flood of
// them costs bounded memory and does not lock out real users:
//
//  1. Up to the limit everyone enters.
//  2. At the limit the listener waits; the backlog of the kernel takes the rest.
//  3. The address that has the most half-open connections loses its oldest one that
//     is silent for longer than silentFor, or else any that is older than
//     evictAfter. So one address cannot take all slots, and one that only connects
//     gives way to those who authenticate at once.
//  4. There may be no room for as many. Then one that Replaces enters as at the limit.
//  5. Who is inside for longer than the time that a startup may take loses its slot.
type Limiter struct {
	freed chan struct{} // of capacity 1: a slot may be free

	mu struct {
		sync.Mutex
		limits Limits
		byAddr map[netip.Prefix]*addrQueue
		all    list.List   // of *Slot, in the order of their entrance
		expiry *time.Timer // not later than when the oldest one's time is over
		armed  bool        // it runs
	}
}

// addrQueue is the half-open connections of one address, each list with the oldest
// first. Its fields are guarded by Limiter.mu.
type addrQueue struct {
	silent, spoken list.List // of *Slot
}

// Slot is one connection inside the limiter.
type Slot struct {
	limiter *Limiter
	key     netip.Prefix
	since   time.Time
	evict   func(cause error) // does not block
	// Replaces has it take the place of another one, if there is any.
	Replaces bool
	Local    func() net.Addr // the address on this side, for Depart; nil: it is never evicted by that

	// Guarded by Limiter.mu.
	inside *list.Element // of all; nil: evicted or left
	queue  *addrQueue
	list   *list.List // the one of queue that holds at
	at     *list.Element
}

// New returns a limiter with nobody inside.
func New(limits Limits) *Limiter {
	l := &Limiter{freed: make(chan struct{}, 1)}
	l.mu.limits = limits
	l.mu.byAddr = make(map[netip.Prefix]*addrQueue)
	l.mu.expiry = time.AfterFunc(time.Hour, l.expire)
	l.mu.expiry.Stop()
	return l
}

// Count returns how many connections are inside.
func (l *Limiter) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.all.Len()
}

// NewSlot makes a slot for a connection that has not entered yet. evict is called, at
// most once, when it loses the slot, with what it is to be told.
func (l *Limiter) NewSlot(addr netip.Addr, evict func(cause error)) *Slot {
	return &Slot{limiter: l, key: Network(addr), evict: evict}
}

// Enter waits until the connection has its slot; Leave must be called in any case. The
// error is ctx's.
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

// Try takes a slot, by eviction where it must; else wait is when to try again.
func (l *Limiter) Try(s *Slot) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.since = time.Now()
	if n := l.mu.all.Len(); n >= max(l.mu.limits.Max, 1) || s.Replaces && n > 0 {
		victim, wait := l.heaviest().victim(s.since)
		if wait > 0 {
			return wait
		}
		l.remove(victim)
		victim.evict(ErrEvicted)
	}
	s.queue = l.mu.byAddr[s.key]
	if s.queue == nil {
		s.queue = new(addrQueue)
		l.mu.byAddr[s.key] = s.queue
	}
	s.list = &s.queue.silent
	s.at = s.list.PushBack(s)
	s.inside = l.mu.all.PushBack(s)
	if !l.mu.armed && l.mu.limits.Timeout > 0 {
		l.mu.armed = true
		l.mu.expiry.Reset(l.mu.limits.Timeout)
	}
	return 0
}

// expire evicts those whose time is over.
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

// Clear evicts all.
func (l *Limiter) Clear(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := l.mu.all.Front(); at != nil; at = l.mu.all.Front() {
		s := at.Value.(*Slot)
		l.remove(s)
		s.evict(cause)
	}
}

// Depart evicts those who came to an address that leaves this host: what they were told later
// would not reach them, and they would wait for it.
func (l *Limiter) Depart(addr netip.Addr, cause error) {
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

// victim returns who has to go, or how long there will be none yet. The queue is not
// empty.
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

// Spoke tells that the connection has sent its first packet. Slots that spoke later
// stand behind although they may be older, by silentFor at most while others wait.
func (s *Slot) Spoke() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	if s.inside != nil && s.list == &s.queue.silent {
		s.list.Remove(s.at)
		s.list = &s.queue.spoken
		s.at = s.list.PushBack(s)
	}
}

// Leave gives the slot back, if it was not lost.
func (s *Slot) Leave() {
	l := s.limiter
	l.mu.Lock()
	l.remove(s)
	l.mu.Unlock()
	l.wake()
}

// Resize changes the limits. Who is inside stays, as long as he may.
func (l *Limiter) Resize(limits Limits) {
	l.mu.Lock()
	l.mu.limits = limits
	if l.mu.armed {
		l.mu.expiry.Reset(0)
	}
	l.mu.Unlock()
	l.wake()
}

// wake has a listener that waits try again.
func (l *Limiter) wake() {
	select {
	case l.freed <- struct{}{}:
	default:
	}
}

// remove takes a connection out, once; the lock is held.
func (l *Limiter) remove(s *Slot) {
	if s.inside == nil {
		return
	}
	s.list.Remove(s.at)
	l.mu.all.Remove(s.inside)
	s.inside = nil
	if s.queue.len() == 0 {
		delete(l.mu.byAddr, s.key)
	}
}

func (q *addrQueue) len() int { return q.silent.Len() + q.spoken.Len() }

// heaviest returns the queue of the address with the most connections. It walks over
// at most limit addresses.
func (l *Limiter) heaviest() *addrQueue {
	var heaviest *addrQueue
	for _, q := range l.mu.byAddr {
		if heaviest == nil || q.len() > heaviest.len() || q.len() == heaviest.len() && q.oldest().Before(heaviest.oldest()) {
			heaviest = q
		}
	}
	return heaviest
}

// oldest returns when the first connection of the queue entered.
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

// AddrOf is the address of one side of a connection. It is zero for a Unix socket.
func AddrOf(side net.Addr) netip.Addr {
	if a, ok := side.(*net.TCPAddr); ok {
		return a.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// Network is what counts as one address: an IPv4 address, an IPv6 /64, all Unix
// sockets.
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
