package watchdog

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// installation describes a virtualCluster.
type installation struct {
	size      int
	keys      timing.Settings
	roundTrip time.Duration
	sites     bool // each host is a site
}

// drawInstallation draws timers and a round trip that follow the manual: a lease has at least five heartbeats, and
// a heartbeat at least four round trips. Hosts without sites are close to each other.
func drawInstallation(rng *rand.Rand) installation {
	const ms = time.Millisecond
	// spread gives each order of magnitude the same chance.
	spread := func(least, most time.Duration) time.Duration {
		return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), rng.Float64())).Round(ms)
	}
	in := installation{size: []int{3, 3, 3, 5}[rng.IntN(4)], keys: timerKeys(timing.DefaultHeartbeat, timing.DefaultLease), roundTrip: spread(ms, 5*ms)}
	if k := &in.keys; rng.IntN(3) > 0 {
		k.Heartbeat = spread(100*ms, 8*time.Second)
		k.Lease = spread(5*k.Heartbeat, timing.MaxLease)
		k.ProbeInterval, k.ProbeTimeout = spread(200*ms, 5*time.Second), spread(200*ms, 5*time.Second)
	}
	if in.sites = rng.IntN(2) == 0; in.sites {
		in.roundTrip = spread(20*ms, min(in.keys.Heartbeat/4, 150*ms))
	}
	return in
}

// timerKeys returns the given keys of the watchdog, with the default probes.
func timerKeys(heartbeat, lease time.Duration) timing.Settings {
	return timing.Settings{Heartbeat: heartbeat, Lease: lease, ProbeInterval: time.Second, ProbeTimeout: time.Second, Tolerance: timing.DefaultTolerance}
}

// virtualCluster is a whole cluster in a testing/synctest bubble. Each host has a server and a virtual IP, so that
// the leader cannot take any member for absent without a visible result.
type virtualCluster struct {
	*group
	installation
	timers   timing.Timers
	rng      *rand.Rand // only the test's goroutine uses it
	hosts    []*virtualHost
	backends []cluster.Spec
	silence  atomic.Pointer[virtualSilence] // the current or last one, or nil
}

// newVirtualCluster starts a cluster, and returns when it has no problem.
func newVirtualCluster(t *testing.T, in installation, rng *rand.Rand) *virtualCluster {
	t.Logf("%d hosts, sites: %v, round trip: %v, heartbeat: %v, lease: %v, probes: every %v for %v",
		in.size, in.sites, in.roundTrip, in.keys.Heartbeat, in.keys.Lease, in.keys.ProbeInterval, in.keys.ProbeTimeout)
	names := []string{"h1", "h2", "h3", "h4", "h5"}[:in.size]
	c := &virtualCluster{group: newGroup(t, names...), installation: in, timers: timing.New(in.keys), rng: rng}
	c.cfg.Heartbeat, c.cfg.Lease, c.network.latency = in.keys.Heartbeat, in.keys.Lease, in.roundTrip/2
	for i, name := range names {
		c.hosts = append(c.hosts, &virtualHost{member: c.members[name], cluster: c, address: fmt.Sprintf("10.77.0.%d/24", 101+i)})
		c.backends = append(c.backends, cluster.Spec{Name: name, Address: name + ":5432", Weight: 1, Agent: name})
	}
	for _, h := range c.hosts {
		h.boot()
		time.Sleep(c.upTo(300 * time.Millisecond))
	}
	c.awaitHealth()
	// A healthy cluster may still lack these, because the leader first raises the format.
	c.until("the settings and the sites are recorded", func() bool {
		s := c.leader().State()
		return s.MaxLoss != 0 && s.HasSites() == in.sites
	})
	for _, h := range c.hosts {
		c.until("the virtual IP of "+h.name+" is known", func() bool { return h.State().Address(h.address) != nil })
		h.propose(cluster.Command{Kind: cluster.KindHold, At: time.Now(), Address: h.address, Member: h.name, Reason: "test"})
	}
	time.Sleep(time.Second + c.upTo(time.Second))
	return c
}

func (c *virtualCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// upTo draws a duration below limit.
func (c *virtualCluster) upTo(limit time.Duration) time.Duration {
	return time.Duration(c.rng.Int64N(int64(limit)))
}

// anyHost draws a host other than except, which may be nil.
func (c *virtualCluster) anyHost(except *virtualHost) *virtualHost {
	others := slices.DeleteFunc(slices.Clone(c.hosts), func(h *virtualHost) bool { return h == except })
	return others[c.rng.IntN(len(others))]
}

// leadingHost waits for a leader and returns its host.
func (c *virtualCluster) leadingHost() *virtualHost {
	leader := c.leader()
	return c.hosts[slices.IndexFunc(c.hosts, func(h *virtualHost) bool { return h.member == leader })]
}

// closeIdleConnections closes the followers' idle connections, as their idle timeout would. Each follower must then
// open a new connection to the next leader.
func (c *virtualCluster) closeIdleConnections() {
	for _, m := range c.followers(c.leader()) {
		m.caller.close()
	}
}

// problem returns an error if a member has exited or has no lease on the primary, or if its status shows a problem.
func (c *virtualCluster) problem(ctx context.Context) error {
	for _, h := range c.hosts {
		if len(h.ended) > 0 {
			c.t.Fatalf("%s has exited with %v, want it to keep running", h.name, h.ends())
		}
		if h.Left(virtualPrimary) <= 0 {
			return fmt.Errorf("%s has no lease on the primary", h.name)
		}
	}
	return c.shownProblem(ctx, c.hosts...)
}

// shownProblem returns an error if the status on one of the hosts shows a problem.
func (c *virtualCluster) shownProblem(ctx context.Context, hosts ...*virtualHost) error {
	for _, h := range hosts {
		s, err := h.operator.Status(ctx)
		if err != nil {
			return fmt.Errorf("status on %s: %w", h.name, err)
		}
		if s.CutOff != nil {
			return s.CutOff
		}
		for _, p := range s.Problems {
			if !p.Note {
				return fmt.Errorf("status on %s shows the problem %s: %s", h.name, p.Kind, p.Text)
			}
		}
	}
	return nil
}

func (c *virtualCluster) awaitHealth() {
	c.t.Helper()
	c.must(await.Poll(c.t.Context(), "the cluster has no problem", c.problem, await.Every(time.Second), await.Limit(20*time.Second+10*c.keys.Heartbeat)))
}
