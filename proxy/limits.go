package proxy

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
)

// limits are the entries of the section `limits` in force.
type limits struct {
	entries []LimitConfig
	// shortest is the shortest bound of time among them, which says how often the
	// sessions are looked at; 0: there is none, and nobody looks.
	shortest time.Duration
}

// stallLooks is how often a client that takes nothing is looked at within the time
// that it has: what it took is only seen by comparing.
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

// find returns the index of the first entry that matches, -1 none.
func (l *limits) find(user, database string) int {
	return slices.IndexFunc(l.entries, func(e LimitConfig) bool { return e.connections().Matches(user, database) })
}

// of returns the first entry that matches, nil none.
func (l *limits) of(user, database string) *LimitConfig {
	if i := l.find(user, database); i >= 0 {
		return &l.entries[i]
	}
	return nil
}

// clientCounts counts the authenticated clients by the entries of `limits`.
type clientCounts struct {
	mu struct {
		sync.Mutex
		byKey map[userDatabase]int
		// byEntry counts those of each entry of limits, by its index.
		byEntry []int
		limits  *limits
	}
}

func newClientCounts() *clientCounts {
	c := &clientCounts{}
	c.mu.byKey = make(map[userDatabase]int)
	return c
}

// enter counts a client, unless its entry has as many as it may have.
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

// leave counts a client out.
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

// recount counts by other entries. The lock is held.
func (c *clientCounts) recount(l *limits) {
	c.mu.limits, c.mu.byEntry = l, make([]int, len(l.entries))
	for key, n := range c.mu.byKey {
		if i := l.find(key.user, key.database); i >= 0 {
			c.mu.byEntry[i] += n
		}
	}
}

// limitKey names a limit as the configuration does.
type limitKey string

// The limits that strike.
const (
	limitMaxClients        limitKey = "max_clients"
	limitQuery             limitKey = "query"
	limitTransaction       limitKey = "transaction"
	limitIdleInTransaction limitKey = "idle_in_transaction"
	limitIdle              limitKey = "idle"
	limitStalled           limitKey = "stalled"
)
