package outcome

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
)

// reachEvery is the interval between attempts to connect to the other members' virtual IPs, and the timeout
// of each attempt.
const reachEvery = time.Second

// Reach observes whether this member can connect to the virtual IPs that other members hold. This detects
// failures that the holder cannot see itself, such as a firewall that blocks its port, or a switch port that
// has a carrier but forwards nothing.
//
// A failure counts for a move only after a successful connection to the same holder. A network in which members can
// never connect to each other's client port therefore causes no move, and a cause that affects every holder
// moves a virtual IP only once.
type Reach struct {
	Member string
	State  func() *cluster.State
	// Connect opens a TCP connection to the client port of a virtual IP, and closes it.
	Connect func(ctx context.Context, address string) error

	mu struct {
		sync.Mutex
		holders     map[cluster.Address]attempts
		onceReached []string
	}
}

// attempts describes the connections to a virtual IP on its current holder.
type attempts struct {
	reached bool      // an attempt has succeeded
	failing time.Time // start of the failure; zero if the last attempt succeeded
}

// Run checks the virtual IPs periodically until ctx is done.
func (r *Reach) Run(ctx context.Context) error {
	ticker := time.NewTicker(reachEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			r.check(ctx)
		}
	}
}

func (r *Reach) check(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reachEvery)
	defer cancel()
	began, next := time.Now(), make(map[cluster.Address]attempts)
	var all sync.WaitGroup
	for _, a := range r.State().Addresses {
		if a.Holder == "" || a.Holder == r.Member {
			continue
		}
		all.Go(func() {
			err := r.Connect(ctx, a.Address)
			r.mu.Lock()
			defer r.mu.Unlock()
			last := r.mu.holders[a]
			if err == nil {
				last = attempts{reached: true}
				if !slices.Contains(r.mu.onceReached, a.Address) {
					r.mu.onceReached = append(r.mu.onceReached, a.Address)
				}
			} else if exhaustion.NoPorts(err) || exhaustion.Caused(err) { // The attempt has not left this host, so it says nothing about the holder.
				last.failing = time.Time{}
			} else if last.failing.IsZero() {
				last.failing = began
			}
			next[a] = last
		})
	}
	all.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.holders = next
}

// Report sets Unreached, NeverReached and OnceReached in a member's report.
func (r *Reach) Report(to *cluster.Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	to.OnceReached = slices.Clone(r.mu.onceReached)
	for a, last := range r.mu.holders {
		switch u := (cluster.Unreached{Address: a.Address, Holder: a.Holder, For: age(last.failing)}); {
		case !last.reached:
			to.NeverReached = append(to.NeverReached, u)
		case !last.failing.IsZero():
			to.Unreached = append(to.Unreached, u)
		}
	}
}
