package proxy

import (
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/halfopen"
)

// How many CancelRequests with keys that this member does not know one network may
// send: a second, and at once. Their keys are looked for on the other members.
const (
	unknownKeyRate  = 10
	unknownKeyBurst = 50
)

const (
	// maxLimitedNetworks bounds the networks that are remembered. Those beyond share one
	// budget, so that addresses that are made up give nobody more.
	maxLimitedNetworks = 4096
	// sweepInterval is how often networks with nothing to remember are forgotten, when
	// there are maxLimitedNetworks.
	limiterSweepInterval = time.Second
)

// cancelLimiter bounds the CancelRequests with unknown keys, by network.
type cancelLimiter struct {
	mu struct {
		sync.Mutex
		byNetwork map[netip.Prefix]*cancelBudget
		overflow  cancelBudget // of the networks that are not in byNetwork
		swept     time.Time
	}
}

// cancelBudget is a token bucket. The zero value is full. rate.Limiter of golang.org/x/time cannot take
// a token back (giveBack).
type cancelBudget struct {
	used float64 // of unknownKeyBurst
	at   time.Time
}

func newCancelLimiter() *cancelLimiter {
	g := new(cancelLimiter)
	g.mu.byNetwork = make(map[netip.Prefix]*cancelBudget)
	return g
}

// allow reports whether an unknown key from that address may be looked for.
func (l *cancelLimiter) allow(from netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	b := l.budgetFor(halfopen.Network(from), now)
	b.refill(now)
	if b.used+1 > unknownKeyBurst {
		return false
	}
	b.used++
	return true
}

// giveBack undoes allow: the key was a real one.
func (l *cancelLimiter) refund(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if a := l.mu.byNetwork[halfopen.Network(from)]; a != nil {
		a.used = max(a.used-1, 0)
	}
}

// of returns the budget of a network; the lock is held.
func (l *cancelLimiter) budgetFor(key netip.Prefix, now time.Time) *cancelBudget {
	if a := l.mu.byNetwork[key]; a != nil {
		return a
	}
	if len(l.mu.byNetwork) >= maxLimitedNetworks {
		l.sweep(now)
	}
	if len(l.mu.byNetwork) >= maxLimitedNetworks {
		return &l.mu.overflow
	}
	b := new(cancelBudget)
	l.mu.byNetwork[key] = b
	return b
}

// sweep forgets the networks whose budget is full again.
func (l *cancelLimiter) sweep(now time.Time) {
	if now.Sub(l.mu.swept) < limiterSweepInterval {
		return
	}
	l.mu.swept = now
	for key, a := range l.mu.byNetwork {
		if a.refill(now); a.used == 0 {
			delete(l.mu.byNetwork, key)
		}
	}
}

func (b *cancelBudget) refill(now time.Time) {
	b.used = max(b.used-now.Sub(b.at).Seconds()*unknownKeyRate, 0)
	b.at = now
}
