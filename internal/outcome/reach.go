package outcome

import (
	"context"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reachEvery is the interval between attempts to connect to the other members' virtual IPs, and the timeout
// of each attempt.
const reachEvery = time.Second

// Reach observes whether this member can connect to the virtual IPs that other members hold. This detects
// failures that the holder cannot see itself, such as a firewall that blocks its port, or a switch port that
// has a carrier but forwards nothing.
//
// A failure counts only after a successful connection to the same holder. A network in which members can
// never connect to each other's client port therefore raises no alarm, and a cause that affects every holder
// moves a virtual IP only once.
type Reach struct {
	Member string
	State  func() *cluster.State
	// Connect opens a TCP connection to the client port of a virtual IP, and closes it.
	Connect func(ctx context.Context, address string) error

	mu struct {
		sync.Mutex
		// start of the failure; zero if the last attempt succeeded; absent if none ever has
		failing map[cluster.Address]time.Time
	}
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

// Unreached returns the virtual IPs to which this member can no longer connect.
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
