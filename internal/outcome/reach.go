package outcome

import (
	"context"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reachEvery is how often a member connects to the virtual IPs of the other members, and how long it waits for each.
const reachEvery = time.Second

// Reach observes whether this member can connect to the virtual IPs that other members hold. That reveals what the holder
// cannot see itself: a firewall in front of its port, or a switch port that has a carrier and forwards nothing.
//
// A failure counts only after a success with the same holder. A network in which the members cannot connect to each other's
// client port therefore raises no alarm, and a cause that affects every holder moves an address only once.
type Reach struct {
	Member string
	State  func() *cluster.State
	// Connect opens a TCP connection to the client port of a virtual IP, and closes it.
	Connect func(ctx context.Context, address string) error

	mu struct {
		sync.Mutex
		failing map[cluster.Address]time.Time // since when; zero: the last attempt succeeded; absent: none ever has
	}
}

// Run observes until ctx ends.
func (r *Reach) Run(ctx context.Context) error {
	ticker := time.NewTicker(reachEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			r.look(ctx)
		}
	}
}

func (r *Reach) look(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reachEvery)
	defer cancel()
	began, next := time.Now(), make(map[cluster.Address]time.Time)
	var all sync.WaitGroup
	for _, a := range r.State().Addresses {
		if a.Holder == "" || a.Holder == r.Member {
			continue
		}
		all.Go(func() {
			err := r.Connect(ctx, a.Address)
			r.mu.Lock()
			defer r.mu.Unlock()
			switch since, reached := r.mu.failing[a]; {
			case err == nil:
				next[a] = time.Time{}
			case reached && since.IsZero():
				next[a] = began
			case reached:
				next[a] = since
			}
		})
	}
	all.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.failing = next
}

// Unreached returns the virtual IPs that this member has lost.
func (r *Reach) Unreached() (all []cluster.Unreached) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for a, since := range r.mu.failing {
		if !since.IsZero() {
			all = append(all, cluster.Unreached{Address: a.Address, Holder: a.Holder, For: age(since)})
		}
	}
	return all
}
