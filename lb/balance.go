package lb

import (
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Candidate is a backend that can serve reads.
type Candidate struct {
	Name     string
	Weight   int // relative share of the reads; a backend with weight 0 receives none
	Primary  bool
	ClockOff bool // true if the server's clock is not known to agree with the primary's
}

// UsableStandbys returns the standbys that may serve reads for a session that also uses the primary. It
// returns nil while a commit on the primary is waiting for a synchronous standby, because any standby may
// then show data that is not yet visible on the primary.
func UsableStandbys(state *cluster.State, observations map[string]cluster.Observation, maxLag time.Duration) []Candidate {
	if o := observations[state.Primary]; o.Ready && o.CommitWaits {
		return nil
	}
	return CurrentStandbys(state, observations, maxLag)
}

// CurrentStandbys returns the standbys that may serve reads, in the order of state.Backends. A standby
// qualifies if:
//
//   - the cluster state records it as a standby that is up and is not marked for a rebuild,
//   - this member sees it as a ready standby,
//   - it is compatible with the primary,
//   - it has not diverged from the cluster, for example onto a newer timeline than the recorded one, and
//   - its lag is at most maxLag, where 0 means no limit.
func CurrentStandbys(state *cluster.State, observations map[string]cluster.Observation, maxLag time.Duration) []Candidate {
	var out []Candidate
	for i := range state.Backends {
		b := &state.Backends[i]
		if o := observations[b.Name]; whyUnusable(state, b, &o, maxLag) == "" {
			out = append(out, Candidate{Name: b.Name, Weight: b.Weight, ClockOff: o.ClockOff})
		}
	}
	return out
}

// whyUnusable returns the reason why b cannot serve reads as a standby, or "" if it can.
func whyUnusable(state *cluster.State, b *cluster.Backend, o *cluster.Observation, maxLag time.Duration) string {
	switch {
	case b.Status != cluster.StatusUp:
		return "is " + b.Status.String()
	case b.Role != cluster.RoleStandby || b.Rebuild || !o.Ready || o.Role != cluster.RoleStandby:
		return "is not a responding standby"
	case o.Incompatible != "":
		return o.Incompatible
	case state.Timeline != 0 && o.Timeline > state.Timeline, state.SystemID != 0 && o.SystemID != 0 && o.SystemID != state.SystemID:
		return "has data from another timeline or cluster"
	case maxLag > 0 && !(o.LagSeconds <= maxLag.Seconds()): // negated so that a lag of NaN exceeds the limit
		return "is further behind than balance.max_lag"
	}
	return ""
}

// WhyNoReaders explains why all reads go to the primary although the configuration assigns some to standbys.
// It returns "" if a standby can serve reads, or if no standby is expected to. It also returns "" while there
// is no primary or an operation such as a failover is in progress.
func WhyNoReaders(state *cluster.State, observations map[string]cluster.Observation, cfg *Config) string {
	if cfg.Mode == ModeOff || cfg.Consistency == ConsistencyPrimary || state.Primary == "" || state.Operation != nil {
		return ""
	}
	var all []string
	for i := range state.Backends {
		b := &state.Backends[i]
		if b.Name == state.Primary || b.Weight == 0 || state.Passive(b.Name) {
			continue
		}
		o := observations[b.Name]
		why := whyUnusable(state, b, &o, cfg.MaxLag)
		if why == "" {
			return ""
		}
		all = append(all, b.Name+" "+why)
	}
	return strings.Join(all, ", ")
}

// WeightedRoundRobin assigns sessions to backends by weight. If the weights add up to n, each backend is
// chosen exactly as often as its weight in any n consecutive calls. The first call chooses the first backend
// with a nonzero weight. One value is shared by all sessions. It is deterministic and safe for concurrent
// use.
type WeightedRoundRobin struct {
	_     [128]byte // padding against false sharing, because all sessions write the counter
	calls atomic.Uint64
	_     [120]byte
}

// Next returns the index of the next backend, or -1 if all weights are zero.
func (w *WeightedRoundRobin) Next(candidates []Candidate) int {
	total := uint64(TotalWeight(candidates))
	if total == 0 {
		return -1
	}
	// Each backend owns as many adjacent positions on a circle as its weight. A step size that is coprime
	// with the number of positions visits each position once per cycle. A step size near the golden ratio
	// spreads the visits to one backend evenly over the cycle.
	at := int((w.calls.Add(1) - 1) % total * coprimeStep(total) % total)
	for i := range candidates {
		if at < candidates[i].Weight {
			return i
		}
		at -= candidates[i].Weight
	}
	panic("BUG: round-robin position belongs to no backend")
}

// coprimeStep returns a step size that is coprime with places and as close as possible to places divided by
// the golden ratio.
func coprimeStep(places uint64) uint64 {
	best := uint64(math.Round(float64(places) * (math.Phi - 1)))
	for off := uint64(0); ; off++ {
		switch {
		case gcd(best+off, places) == 1:
			return best + off
		case off < best && gcd(best-off, places) == 1:
			return best - off
		}
	}
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// Turn chooses between the primary and the session's standby for each read of one session. It carries the
// rounding error over from one read to the next. The number of reads sent to the primary therefore always
// differs from its weighted share by less than one.
type Turn struct {
	phase uint32
}

// NewTurn returns the Turn for the session with the given number. Consecutive sessions start at distant
// points of the cycle, so that they do not all use the primary at the same time. The starting points are
// multiples of the golden ratio, which are evenly distributed.
func NewTurn(session uint64) Turn {
	const golden = 0x9E3779B9 // 2^32 / golden ratio
	return Turn{phase: uint32(session) * golden}
}

// Primary reports whether the next read goes to the primary. The arguments are the weight of the primary and
// the total weight of the usable standbys. If both are zero, it returns true.
func (t *Turn) Primary(primary, standbys int) bool {
	if primary <= 0 {
		return standbys <= 0
	}
	if standbys <= 0 {
		return true
	}
	step := uint32((uint64(primary) << 32) / (uint64(primary) + uint64(standbys)))
	before := t.phase
	t.phase += step
	return t.phase < before
}

// TotalWeight returns the sum of the candidates' weights.
func TotalWeight(candidates []Candidate) int {
	total := 0
	for _, c := range candidates {
		total += c.Weight
	}
	return total
}
