package halfopen

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// These limits on wrong passwords apply to each client address, as grouped by Network.
const (
	freeGuesses   = 10 // wrong passwords allowed before attempts are delayed
	guessInterval = time.Second
	maxGuessDelay = 3 * time.Second // an attempt that would have to wait longer is refused
	maxGuessers   = 4096            // addresses tracked separately; all others share one allowance
)

// ErrTooManyGuesses is returned when an attempt is refused without a check of its password.
var ErrTooManyGuesses = errors.New("too many wrong passwords from this address: try again in a few seconds")

// Guesses limits the rate of wrong passwords from each address. The zero value is ready to use, and is safe
// for concurrent use.
type Guesses struct {
	mu struct {
		sync.Mutex
		until  map[netip.Prefix]time.Time // time at which each address regains its full allowance
		purged time.Time
	}
}

// Try waits until the address may make another attempt, and then returns the result of check. Waiting before
// the check prevents a client from learning the result early. A correct password does not count against the
// address.
func (g *Guesses) Try(ctx context.Context, from netip.Addr, check func() bool) (bool, error) {
	key, wait := g.reserve(Network(from))
	if wait > maxGuessDelay {
		return false, ErrTooManyGuesses
	}
	if wait > 0 {
		if !sleep.For(ctx, wait) {
			return false, ctx.Err()
		}
	}
	if !check() {
		return false, nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if until, ok := g.mu.until[key]; ok {
		g.mu.until[key] = until.Add(-guessInterval)
	}
	return true, nil
}

// reserve returns how long an attempt must wait, and counts the attempt unless the wait exceeds
// maxGuessDelay. It also returns the key that it used, which is the zero prefix if too many addresses are
// being tracked.
func (g *Guesses) reserve(key netip.Prefix) (netip.Prefix, time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if g.mu.until == nil {
		g.mu.until = make(map[netip.Prefix]time.Time)
	}
	if now.Sub(g.mu.purged) >= guessInterval {
		maps.DeleteFunc(g.mu.until, func(_ netip.Prefix, until time.Time) bool { return until.Before(now) })
		g.mu.purged = now
	}
	if _, known := g.mu.until[key]; !known && len(g.mu.until) >= maxGuessers {
		key = netip.Prefix{}
	}
	debt := max(g.mu.until[key].Sub(now), 0) + guessInterval
	wait := debt - freeGuesses*guessInterval
	if wait <= maxGuessDelay {
		g.mu.until[key] = now.Add(debt)
	}
	return key, wait
}
