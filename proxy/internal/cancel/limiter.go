package cancel

import (
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// Rate per second and burst size of the CancelRequests with unknown keys that one client network may send.
// Each such request causes a lookup on the other members.
const (
	unknownKeyRate  = 10
	unknownKeyBurst = 50
)

const (
	// maxLimitedNetworks limits the number of client networks that have their own rate limit for unknown
	// cancel keys. All further networks share one limit, so forged source addresses cannot raise the total
	// rate indefinitely.
	maxLimitedNetworks = 4096
	// limiterSweepInterval is the minimum time between two scans that remove the networks whose token bucket
	// has refilled. The scans run only while the limiter tracks maxLimitedNetworks networks.
	limiterSweepInterval = time.Second
)

// cancelLimiter rate-limits CancelRequests with unknown keys for each client network.
type cancelLimiter struct {
	mu struct {
		sync.Mutex
		byNetwork map[netip.Prefix]*cancelBudget
		overflow  cancelBudget // shared by the networks that are not in byNetwork
		swept     time.Time
	}
}

// cancelBudget is a token bucket whose zero value is full. It is used instead of rate.Limiter from
// golang.org/x/time, which cannot take back a spent token (see refund).
type cancelBudget struct {
	used float64 // tokens spent, at most unknownKeyBurst
	at   time.Time
}

func newCancelLimiter() *cancelLimiter {
	g := new(cancelLimiter)
	g.mu.byNetwork = make(map[netip.Prefix]*cancelBudget)
	return g
}

// allow reports whether an unknown key from this address may be looked up on the other members. If so, it
// spends a token.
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

// refund returns the token that allow spent, unless it came from the shared overflow bucket. It is called
// when the key turns out to be valid on another member.
func (l *cancelLimiter) refund(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if a := l.mu.byNetwork[halfopen.Network(from)]; a != nil {
		a.used = max(a.used-1, 0)
	}
}

// budgetFor returns the token bucket of a client network, creating it if necessary. If too many networks are
// tracked, it returns the shared overflow bucket. l.mu must be held.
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

// sweep removes the networks whose budget has refilled completely.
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
