package room

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// urgentAfter is how long a client waits for a slot before the members also close the connections that logins and
	// balancing need. A full server may refuse to open those again.
	urgentAfter = time.Second
	// refusalsKept is how long refused clients are reported after the last one.
	refusalsKept = 10 * time.Minute
)

// Relieve gives up optional connections if a server or database is full, and tells the members of refused clients. full
// is true if the last probe found no free slot on the primary. One goroutine must call Relieve periodically.
func (k *Keeper) Relieve(ctx context.Context, primary string, full bool) {
	if full { // the other members have their own probes
		k.yield(request{Full: []string{""}})
	}
	total := k.deps.Pools.TurnedAway() + k.deps.Connector.TurnedAway()
	q := request{Refused: int(total - k.announced)}
	k.announced = total
	for _, s := range k.deps.Pools.Shortages() {
		if s.Backend != primary {
			k.deps.Connector.CloseSpare(0)
			continue
		}
		if !slices.Contains(q.Full, s.Database) {
			q.Full = append(q.Full, s.Database)
		}
		q.Urgent = q.Urgent || s.Database == "" && s.Waited >= urgentAfter
	}
	if len(q.Full) == 0 && q.Refused == 0 {
		return
	}
	for _, member := range k.members() {
		k.background.Go(func() { k.ask(ctx, member, q, slog.LevelDebug) })
	}
}

// yield carries out a request of Relieve.
func (k *Keeper) yield(q request) {
	k.refused.add(q.Refused)
	for _, database := range q.Full {
		k.deps.Watch.Yield(database)
		k.deps.Connector.CloseSpare(0)
	}
	if q.Urgent {
		k.deps.Connector.KeepOneLookup()
		k.deps.CloseSampler()
	}
}

// Refused returns the number of recently refused clients of all members, and the time of the first.
func (k *Keeper) Refused() (n int, since time.Time) { return k.refused.add(0) }

// refusals counts refused clients until there has been none for refusalsKept.
type refusals struct {
	mu          sync.Mutex
	n           int
	first, last time.Time
}

// add counts more clients, and returns the total and the time of the first.
func (r *refusals) add(more int) (n int, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if now.Sub(r.last) >= refusalsKept {
		r.n, r.first = 0, now
	}
	if more > 0 {
		r.n, r.last = r.n+more, now
	}
	return r.n, r.first
}
