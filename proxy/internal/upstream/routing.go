package upstream

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Routing is the immutable view of the cluster that load balancing uses. It is rebuilt when its inputs
// change, not for each statement, so it can lag behind the cluster state and the lease.
type Routing struct {
	Standbys         []lb.Candidate // standbys that may receive load-balanced reads
	ReadOnlyStandbys []lb.Candidate // standbys that may serve read-only sessions
	WeightedReadOnly []lb.Candidate // those of ReadOnlyStandbys whose weight is not 0
	All              []lb.Candidate // the standbys for load-balanced reads, plus the primary if it is usable
	FarStandbys      []lb.Candidate // usable standbys at other sites that get only the reads of a redirect that names them
	StandbyWeight    int
	PrimaryWeight    int
	CommitsWait      bool // true if commits wait for synchronous standbys
	HidesWarnings    bool // true if the primary's client_min_messages is error
	// Isolation is the default_transaction_isolation of the primary and the standbys, or "" if it is unknown. If they
	// differ, a level above READ COMMITTED takes precedence.
	Isolation string
	Hosts     lb.HostDifferences

	openIn *cluster.State // the state from which the routing was built if the primary was open then, or else nil
	outage outage
}

// PrimaryAvailability says whether sessions can use the primary.
type PrimaryAvailability uint8

const (
	// PrimaryAbsent means that no primary is up or that this member has no lease on it. The WAL position of
	// recent writes is then unknown.
	PrimaryAbsent    PrimaryAvailability = iota
	PrimarySuspended                     // the lease has expired, but may return in time
	PrimaryBlocked                       // the primary accepts no new work, so its share of the reads goes to standbys
	PrimaryOpen
)

// Leased reports whether this member knows that no other server is the primary.
func (a PrimaryAvailability) Leased() bool { return a == PrimaryBlocked || a == PrimaryOpen }

// Availability returns whether sessions can use the primary. Unlike Routing, it follows a new cluster state or a
// granted lease at once, as the pools do. Otherwise a read could wait for a primary that is known to be down, or miss
// a write that a new primary has already confirmed. A lost lease shows only after UpdateRouting, which is safe because
// the lease is checked before each write to the primary's socket.
func (c *Cluster) Availability() PrimaryAvailability { return c.availability(c.State()) }

func (c *Cluster) availability(state *cluster.State) PrimaryAvailability {
	if r := c.Routing.Load(); r != nil && r.openIn == state {
		return PrimaryOpen // the usual case needs no clock reading
	}
	primary, _ := c.availabilityIn(state)
	return primary
}

// availabilityIn returns whether sessions can use the primary of state, and the remaining time of the lease on it.
func (c *Cluster) availabilityIn(state *cluster.State) (PrimaryAvailability, time.Duration) {
	if state.UpPrimary() == nil {
		return PrimaryAbsent, 0
	}
	switch remaining := c.Lease.Left(state.Primary); {
	case remaining <= 0:
		if l, ok := c.Lease.(pool.TolerantLease); ok && l.Kept(state.Primary) > 0 {
			return PrimarySuspended, 0
		}
		return PrimaryAbsent, 0
	case state.PrimaryBlocked():
		return PrimaryBlocked, remaining
	default:
		return PrimaryOpen, remaining
	}
}

// LeasedNow is Availability().Leased(), but notices the end of the lease at once. A sample of the primary needs that,
// because the sampler's connection does not check the lease.
func (c *Cluster) LeasedNow() bool {
	primary, _ := c.availabilityIn(c.State())
	return primary.Leased()
}

// UpdateRouting recomputes the routing. It returns the remaining time of the lease, or 0. The caller must call it again
// after that time, because the end of a lease is not signaled.
func (c *Cluster) UpdateRouting() time.Duration {
	state := c.State()
	primary, remaining := c.availabilityIn(state)
	r := &Routing{Standbys: lb.UsableStandbys(state, c.Observations(), c.settings.Load().Balance.MaxLag)}
	r.ReadOnlyStandbys = lb.CurrentStandbys(state, c.Observations(), c.settings.Load().Balance.MaxLag)
	if primary == PrimaryOpen {
		r.Standbys = slices.DeleteFunc(r.Standbys, c.replayWaits)
	}
	if free := slices.DeleteFunc(slices.Clone(r.ReadOnlyStandbys), c.replayWaits); lb.TotalWeight(free) > 0 {
		r.ReadOnlyStandbys = free
	}
	r.WeightedReadOnly = slices.DeleteFunc(slices.Clone(r.ReadOnlyStandbys), func(c lb.Candidate) bool { return c.Weight == 0 })
	if c.cut.Load() {
		c.replaceFallback(r, state)
	}
	r.All, r.Hosts = slices.Clone(r.Standbys), lb.DifferingHosts(c.Observations())
	r.Isolation, r.HidesWarnings = c.Observations()[state.Primary].Isolation, c.Observations()[state.Primary].HidesWarnings
	for _, s := range r.Standbys {
		if r.Isolation == "" || strings.HasPrefix(r.Isolation, "read ") {
			r.Isolation = cmp.Or(c.Observations()[s.Name].Isolation, r.Isolation)
		}
	}
	r.CommitsWait = state.Sync.Method != cluster.SyncNone || c.Observations()[state.Primary].SyncNames != ""
	if primary == PrimaryOpen {
		b := state.UpPrimary()
		r.openIn, r.PrimaryWeight = state, b.Weight
		r.All = append(r.All, lb.Candidate{Name: b.Name, Weight: b.Weight, Primary: true})
	}
	r.StandbyWeight = lb.TotalWeight(r.Standbys)
	if site := state.MemberSite(c.settings.Load().Member); site != "" {
		r.preferSite(state, site)
	}
	c.Metrics.Configure(state.Backends)
	c.prepareOutage(r, state)
	c.Routing.Store(r)
	return remaining
}

// replayWaits reports whether the standby's WAL replay waits for a lock. A read of that table would wait behind it.
func (c *Cluster) replayWaits(standby lb.Candidate) bool {
	return len(c.Observations()[standby.Name].LockWaiters) > 0
}

// reportBlockedStandbys calls Deps.ReplayBlocked once for each probe that has found a standby's replay waiting for a
// lock. reported holds the time of each standby's last such probe.
func (c *Cluster) reportBlockedStandbys(reported map[string]time.Time) {
	for name, o := range c.Observations() {
		if len(o.LockWaiters) > 0 && o.At.After(reported[name]) && c.Availability() == PrimaryOpen {
			reported[name] = o.At
			c.ReplayBlocked(name, o)
		}
	}
}

// reportProbes tells the pool which server the latest probe of each backend has reached, which configuration it has
// loaded, and how many connection slots it has, in total and free. probed holds the time of each backend's last reported probe, so that
// none is reported twice.
func (c *Cluster) reportProbes(probed map[string]time.Time) {
	for name, o := range c.Observations() {
		if o.Slots > 0 && o.At.After(probed[name]) {
			probed[name] = o.At
			if server := serverOf(&o); server != 0 && mayMove(c.State().Backend(name)) {
				c.Pools.NoteServer(name, server)
			}
			c.Pools.NoteConfig(name, o.ConfigVersion)
			c.Pools.KeepRoom(name, o.Slots, o.FreeSlots)
		}
	}
}

// AnyReadOnlyStandby picks a standby for a read-only replication client. It returns nil if none is available.
func (c *Cluster) AnyReadOnlyStandby() *cluster.Backend {
	r := c.Routing.Load()
	if r == nil || len(r.ReadOnlyStandbys) == 0 {
		return nil
	}
	i := max(c.ReadOnlyRoundRobin.Next(r.ReadOnlyStandbys), 0)
	return c.State().UpStandby(r.ReadOnlyStandbys[i].Name)
}
