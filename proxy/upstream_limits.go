package proxy

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
)

// limits holds the active entries of the configuration section `limits`.
type limits struct {
	entries []LimitConfig
	// shortest is the shortest timeout in the entries, where a `stalled` timeout counts as divided by
	// stallChecks. It determines how often sessions are checked. It is 0 if there are no timeouts, and
	// sessions are then not checked.
	shortest time.Duration
}

// stallChecks is how many times a client with pending output is checked within its `stalled` timeout. Several
// checks are needed, because only a comparison of two checks shows whether the client is reading.
const stallChecks = 4

func newLimits(entries []LimitConfig) *limits {
	l := &limits{entries: entries}
	for i := range entries {
		e := &entries[i]
		for _, bound := range []time.Duration{e.Query, e.Transaction, e.IdleInTransaction, e.Idle, e.Stalled / stallChecks} {
			if bound > 0 && (l.shortest == 0 || bound < l.shortest) {
				l.shortest = bound
			}
		}
	}
	return l
}

// find returns the index of the first matching entry, or -1 if none matches.
func (l *limits) find(user, database string) int {
	return slices.IndexFunc(l.entries, func(e LimitConfig) bool { return e.connections().Matches(user, database) })
}

// entryFor returns the first matching entry, or nil if none matches.
func (l *limits) entryFor(user, database string) *LimitConfig {
	if i := l.find(user, database); i >= 0 {
		return &l.entries[i]
	}
	return nil
}

// clientCounts counts the authenticated clients for each entry of `limits`.
type clientCounts struct {
	mu struct {
		sync.Mutex
		byKey map[userDatabase]int
		// byEntry holds the number of clients for each element of limits.entries.
		byEntry []int
		limits  *limits
	}
}

func newClientCounts() *clientCounts {
	c := &clientCounts{}
	c.mu.byKey = make(map[userDatabase]int)
	return c
}

// enter counts a new client. It returns an error instead if the matching entry has reached its max_clients.
func (c *clientCounts) enter(l *limits, user, database string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.limits != l {
		c.recount(l)
	}
	if i := l.find(user, database); i >= 0 {
		e := &l.entries[i]
		if e.MaxClients > 0 && c.mu.byEntry[i] >= e.MaxClients {
			return &pgError{
				Code:    pgerrcode.TooManyConnections,
				Message: fmt.Sprintf("pgproxy: too many clients%s: at most %d at a time", e.connections().Scope(), e.MaxClients),
			}
		}
		c.mu.byEntry[i]++
	}
	c.mu.byKey[userDatabase{user, database}]++
	return nil
}

// leave removes a disconnected client from the counts.
func (c *clientCounts) leave(user, database string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := userDatabase{user, database}
	if c.mu.byKey[key]--; c.mu.byKey[key] == 0 {
		delete(c.mu.byKey, key)
	}
	if i := c.mu.limits.find(user, database); i >= 0 {
		c.mu.byEntry[i]--
	}
}

// recount rebuilds byEntry for a new set of limits. c.mu must be held.
func (c *clientCounts) recount(l *limits) {
	c.mu.limits, c.mu.byEntry = l, make([]int, len(l.entries))
	for key, n := range c.mu.byKey {
		if i := l.find(key.user, key.database); i >= 0 {
			c.mu.byEntry[i] += n
		}
	}
}

// limitKey is the configuration key of a limit.
type limitKey string

// The limits that a client or session can exceed.
const (
	limitMaxClients        limitKey = "max_clients"
	limitQuery             limitKey = "query"
	limitTransaction       limitKey = "transaction"
	limitIdleInTransaction limitKey = "idle_in_transaction"
	limitIdle              limitKey = "idle"
	limitStalled           limitKey = "stalled"
)

// userDatabase is a pair of user name and database name, used as a map key.
type userDatabase struct{ user, database string }
