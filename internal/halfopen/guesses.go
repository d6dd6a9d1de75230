package halfopen

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"sync"
	"time"
)

// Limits on wrong passwords, for each client address as Network groups them.
const (
	freeGuesses   = 10 // before attempts are delayed
	guessInterval = time.Second
	maxGuessDelay = 3 * time.Second // an attempt that would wait longer is refused
	maxGuessers   = 4096            // further addresses share one allowance
)

// ErrTooManyGuesses is the error for an attempt whose password was not checked.
var ErrTooManyGuesses = errors.New("too many wrong passwords from this address: try again in a few seconds")

// Guesses limits the rate of wrong passwords from each address. Its zero value is ready for concurrent use.
type Guesses struct {
	mu struct {
		sync.Mutex
		until  map[netip.Prefix]time.Time // when the address has its full allowance again
		purged time.Time
	}
}

// Try waits for the address's turn and returns the result of check. The wait comes first, so that a client cannot learn
// the result earlier. A correct password does not count against the address.
func (g *Guesses) Try(ctx context.Context, from netip.Addr, check func() bool) (bool, error) {
	key, wait := g.reserve(Network(from))
	if wait > maxGuessDelay {
		return false, ErrTooManyGuesses
	}
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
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

// reserve counts one attempt, unless its wait exceeds maxGuessDelay. It returns the key under which it was counted.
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
