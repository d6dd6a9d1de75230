package simulation

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// sim is the state of one simulated run (a schedule). Times of type time.Duration are true time since the
// start of the run. Each member also has its own drifting clock.
type sim struct {
	seed   uint64
	mutant mutant
	rng    *rand.Rand
	now    time.Duration
	queue  queue
	shape  shape
	keys   timing.Settings // the timers in the configuration of all members
	timers timing.Timers
	net    network
	links  *links // the members' second network, or nil if there is none

	members []*member // indexed by host
	servers []*server // indexed by host; nil on the witness's host
	disks   *disks    // the DRBD disks, or nil if each server has its own disk

	consumer *consumer // the consumer of a logical slot, or nil if the run has none

	committed []*entry         // all Raft log entries that any leader has committed
	states    []*cluster.State // states[i] is the cluster state after i entries
	changedAt []time.Duration  // changedAt[i] is the time at which states[i] was committed
	entries   uint64           // number of Raft log entries created so far
	writes    uint64           // number of WAL records created so far
	truth     truth
	healed    time.Duration // the time at which all faults end

	stalled  bool // no standby receives WAL
	blockage blockage
	harmless harmless

	violation error
	out       func(string) // receives the lines of the trace; nil if tracing is off
}

// shape holds the parameters that the seed determines for a whole run.
type shape struct {
	servers  int
	sync     string            // value of synchronous_standby_names
	rule     *cluster.SyncRule // the setting failover.synchronous; nil if it is off
	loss     float64           // probability that a message is lost
	late     float64           // probability that a message is delayed
	double   float64           // probability that a message is duplicated
	faults   int
	links    bool          // the only faults are broken links between two hosts
	apart    time.Duration // minimum duration of a network cut
	pauses   float64       // probability that a member is suspended between two steps of a write or grant
	lagging  float64       // probability that a member applies a Raft log entry late
	belief   time.Duration // how long a leader keeps leading without responses from a majority
	skew     time.Duration // maximum offset between the members' clocks
	disk     time.Duration // maximum time for a member's disk to write a Raft log entry
	switches bool          // an operator requests switchovers
	meddling bool          // an operator promotes, stops or rebuilds servers
	excludes bool          // the last server has failover_priority 0
	restores bool          // the only fault is a restored disk
	upgrades bool          // an operator requests a major upgrade
	updates  bool          // each host installs a minor update
	sites    []string      // the site of each host, or nil
	siteLoss siteLoss      // the only fault of a run with sites, or noSiteLoss

	maxLoss   time.Duration // failover.max_loss; 0 for no limit
	coldStart bool          // the only fault is a power failure of all hosts
	blocked   bool          // one host or all have a blockage
	defaults  bool          // failover.synchronous is auto
	loneFault bool          // the only fault is the loss or the restart of one host or member
	harmless  bool          // a harmless condition begins, and then a single fault follows
	version13 bool          // pg_rewind behaves like that of PostgreSQL 13
}

// excludingSeeds is the bit of a seed that sets shape.excludes. The other bits choose the run as usual.
const excludingSeeds = 1 << 62

func newSim(seed uint64, m mutant, out func(string)) *sim {
	excludes, seed := seed&excludingSeeds != 0, seed&^excludingSeeds
	restores, seed := seed&restoreSeeds != 0, seed&^restoreSeeds
	consumes, seed := seed&consumerSeeds != 0, seed&^consumerSeeds
	upgrades, seed := seed&upgradeSeeds != 0, seed&^upgradeSeeds
	updates, seed := seed&updateSeeds != 0, seed&^updateSeeds
	sites, seed := seed&siteSeeds != 0, seed&^siteSeeds
	drawn, seed := seed&timerSeeds != 0, seed&^timerSeeds
	version13, seed := seed&version13Seeds != 0, seed&^version13Seeds
	bounded, seed := seed&boundedSeeds != 0, seed&^boundedSeeds
	coldStart, seed := seed&coldStartSeeds != 0, seed&^coldStartSeeds
	blocked, seed := seed&blockedSeeds != 0, seed&^blockedSeeds
	defaults, seed := seed&defaultSeeds != 0, seed&^defaultSeeds
	loneFault, seed := seed&loneFaultSeeds != 0, seed&^loneFaultSeeds
	harmless, seed := seed&harmlessSeeds != 0, seed&^harmlessSeeds
	s := &sim{seed: seed, mutant: m, rng: rand.New(rand.NewPCG(seed, 0x9e3779b97f4a7c15)), out: out}
	if s.keys = defaultTimers(); drawn {
		s.keys = drawTimers(seed)
	}
	s.timers = timing.New(s.keys)
	s.trace("timers: %+v", s.keys)
	s.shape = s.drawShape()
	s.shape.defaults, s.shape.loneFault = defaults, loneFault
	s.shape.rule = s.drawRule()
	s.shape.excludes, s.shape.restores, s.shape.updates, s.shape.version13 = excludes, restores, updates, version13
	if s.shape.upgrades = upgrades; upgrades { // pgproxy upgrade refuses an operator's synchronous_standby_names
		s.shape.sync, s.shape.meddling, s.shape.faults = "", false, s.shape.faults/3
	}
	s.shape.blocked, s.shape.harmless = blocked, harmless
	s.healed = 16*time.Second + s.between(0, 10*time.Second)
	if s.shape.coldStart = coldStart; bounded || coldStart {
		s.limitLoss()
	}
	hosts := 3
	if sites {
		hosts = s.drawSites()
	}
	if loneFault || harmless {
		s.calmDown()
	}
	s.disks = newDisks(s)
	s.links = newLinks(s)
	s.net = newNetwork(hosts)
	s.states = []*cluster.State{{Format: cluster.Format}}
	s.changedAt = []time.Duration{0}
	s.truth = newTruth()
	if consumes && s.disks == nil { // the DRBD model has no WAL
		s.consumer = new(consumer)
		s.consume()
	}
	for i := range hosts {
		if i < s.shape.servers {
			s.servers = append(s.servers, newServer(s, i))
		} else {
			s.servers = append(s.servers, nil)
		}
		s.members = append(s.members, newMember(s, i))
	}
	s.bootstrap()
	s.planFaults()
	s.assertAddresses()
	return s
}

func (s *sim) drawShape() shape {
	h := shape{servers: 3, belief: 100 * time.Millisecond, apart: 500 * time.Millisecond, disk: 3 * time.Millisecond}
	if s.chance(0.3) {
		h.servers = 2
	}
	switch n := s.rng.IntN(10); {
	case h.servers == 2 && n < 4:
		h.sync = `h1, h2`
	case n < 2:
		h.sync = firstOfTwo
	case n < 4:
		h.sync = `ANY 1 (h1, h2, h3)`
	case n < 5:
		h.sync = `FIRST 2 (h1, h2, h3)`
	}
	if s.chance(0.3) {
		h.loss = 0.02 * s.rng.Float64()
	}
	if s.chance(0.5) {
		h.late = 0.05 * s.rng.Float64()
	}
	if s.chance(0.3) {
		h.double = 0.05 * s.rng.Float64()
	}
	if s.chance(0.5) {
		h.pauses = 0.002 * s.rng.Float64()
	}
	if s.chance(0.5) {
		h.lagging = 0.3 * s.rng.Float64()
	}
	if s.chance(0.3) {
		h.belief = s.between(100*time.Millisecond, 5*time.Second)
	}
	if s.chance(0.3) {
		h.skew = s.between(0, 10*time.Second)
	}
	if s.chance(0.2) {
		h.disk = s.between(10*time.Millisecond, 500*time.Millisecond)
	}
	h.faults = 2 + s.rng.IntN(10)
	h.switches = s.chance(0.4)
	h.meddling = s.chance(0.2)
	return s.mutant.shape(h)
}

// chance returns true with probability p.
func (s *sim) chance(p float64) bool { return p > 0 && s.rng.Float64() < p }

// between returns a random duration in [a, b), or a if the range is empty.
func (s *sim) between(a, b time.Duration) time.Duration {
	if b <= a {
		return a
	}
	return a + time.Duration(s.rng.Int64N(int64(b-a)))
}

// after schedules f to run after d of true time.
func (s *sim) after(d time.Duration, f func()) { s.queue.push(s.now+max(d, 0), f) }

// step runs the next event and checks the leases.
func (s *sim) step() {
	at, f := s.queue.pop()
	s.now = at
	f()
	s.assertLeases()
}

// run simulates until the cluster is healthy again after the faults, or until a rule is violated. It returns
// the violation.
func (s *sim) run() error {
	const settle = 90 * time.Second
	next := s.healed + time.Second
	for s.violation == nil {
		s.step()
		if s.now < next {
			continue
		}
		why := s.unhealthyReason()
		if why == "" {
			break
		}
		if s.now > s.healed+settle {
			s.fail("liveness: %v after the faults %s", settle, why)
		}
		next = s.now + time.Second
	}
	if s.violation == nil {
		s.assertEnd()
	}
	if s.violation == nil && s.disks != nil && s.chance(0.3) {
		s.disks.assertTakeover()
	}
	return s.violation
}

// fail records a violation, unless an earlier one is already recorded.
func (s *sim) fail(format string, args ...any) {
	if s.violation != nil {
		return
	}
	s.violation = fmt.Errorf("at %v: %w", s.now, fmt.Errorf(format, args...))
	s.trace("VIOLATION %v", s.violation)
}

// trace writes a line to the trace if tracing is on.
func (s *sim) trace(format string, args ...any) {
	if s.out != nil {
		s.out(fmt.Sprintf("%9.3f ", s.now.Seconds()) + fmt.Sprintf(format, args...))
	}
}

// latest returns the most recently committed cluster state.
func (s *sim) latest() *cluster.State { return s.states[len(s.states)-1] }

// queue is a binary min-heap of events, ordered by time. Events with the same time run in the order in which
// they were scheduled.
type queue struct {
	events []event
	made   uint64
}

type event struct {
	at  time.Duration
	seq uint64
	f   func()
}

func (e event) before(o event) bool { return e.at < o.at || e.at == o.at && e.seq < o.seq }

func (q *queue) push(at time.Duration, f func()) {
	q.made++
	q.events = append(q.events, event{at, q.made, f})
	for i := len(q.events) - 1; i > 0; {
		up := (i - 1) / 2
		if !q.events[i].before(q.events[up]) {
			break
		}
		q.events[i], q.events[up] = q.events[up], q.events[i]
		i = up
	}
}

func (q *queue) pop() (time.Duration, func()) {
	top := q.events[0]
	last := len(q.events) - 1
	q.events[0], q.events[last] = q.events[last], event{}
	q.events = q.events[:last]
	for i := 0; ; {
		least := i
		for _, down := range []int{2*i + 1, 2*i + 2} {
			if down < last && q.events[down].before(q.events[least]) {
				least = down
			}
		}
		if least == i {
			return top.at, top.f
		}
		q.events[i], q.events[least] = q.events[least], q.events[i]
		i = least
	}
}
