package scenario

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// shortest and longest are for how long something is broken.
const (
	shortest = 100 * time.Millisecond
	longest  = 30 * time.Second
)

// strike is one thing that is broken.
type strike struct {
	what    string
	part    string // that is broken: another strike breaks another part; "" all
	lasts   time.Duration
	begin   func(context.Context) error
	end     func(context.Context) error // nil: pgproxy mends it
	operate func(context.Context) error // what an operator does when nothing else is broken; nil: nothing
	excuses string                      // the server that may be replaced for it; "" none
	forgets bool                        // a member loses its data_dir: of two, no majority would be left
	needs   string                      // a part that must not be broken beside it, without being its own

	// then are the strikes that a kind of work needs in place of a drawn fault.
	then []strike
	// afterwards runs when the cluster has recovered from all strikes of the round. It may be nil.
	afterwards func(context.Context) error
}

// clashes tells whether two strikes break the same part, or one of them a part of what the other one breaks or needs.
func (s strike) clashes(other strike) bool {
	return s.forgets && other.forgets || strings.HasPrefix(s.part, other.part) || strings.HasPrefix(other.part, s.part) ||
		s.needs != "" && strings.HasPrefix(other.part, s.needs) || other.needs != "" && strings.HasPrefix(s.part, other.needs)
}

// draw returns one strike, or two at the same time. In a day of work each kind of work has its turn.
func (c *Chaos) draw(r *Run, number int) []strike {
	if c.Day {
		return c.drawDay(r, number)
	}
	one := c.drawOne(r, c.faults)
	if c.random.IntN(3) > 0 {
		return []strike{one}
	}
	for range 10 { // there may be no other
		if other := c.drawOne(r, c.faults); !other.clashes(one) {
			return []strike{one, other}
		}
	}
	return []strike{one}
}

func (c *Chaos) drawOne(r *Run, from []fault) strike {
	servers := r.Servers()
	i := c.random.IntN(len(servers))
	if c.Day && c.random.IntN(2) == 0 {
		i = slices.Index(servers, r.Primary)
	}
	d := target{Run: r, random: c.random, outsiders: c.outsiders, host: servers[i], other: servers[(i+1)%len(servers)]}
	// As many short ones as long ones: from 0.1 to 1 s, to 10 s, and so on.
	d.lasts = time.Duration(float64(shortest) * math.Pow(float64(longest/shortest), c.random.Float64()))
	if c.Day { // it goes on while the primary changes
		d.lasts = max(d.lasts, 3*time.Second)
	}
	f := from[c.random.IntN(len(from))]
	if c.Day && d.host == r.Primary && (f.name == "promote" || f.name == "recover") { // pgproxy refuses both for the primary
		d.host, d.other = d.other, d.host
	}
	s := f.on(d)
	s.lasts = d.lasts
	return s
}

// restart does what systemd does.
func restart(h *rig.Host) error {
	<-h.MemberEnded()
	return h.StartMember()
}

// startEnded starts a member that does not run, as systemd would.
func startEnded(h *rig.Host) error {
	if len(h.MemberProcesses()) > 0 {
		return nil
	}
	return h.StartMember()
}

// restartAfter is the unit's RestartSec.
const restartAfter = 500 * time.Millisecond

// asSystemd waits until then, and starts the members again that have ended by themselves, as one that leads and cannot
// write to its disk. Those that a strike is about are left to it.
func (r *Run) asSystemd(ctx context.Context, until time.Time, strikes []strike) error {
	for time.Now().Before(until) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(min(restartAfter, time.Until(until))):
		}
		for _, h := range r.Hosts {
			if slices.ContainsFunc(strikes, strike{part: "pgproxy of " + h.Name}.clashes) {
				continue
			}
			if err := startEnded(h); err != nil {
				return err
			}
		}
	}
	return nil
}

// strike begins all strikes and ends each when its time is over.
func (c *Chaos) strike(ctx context.Context, r *Run, all []strike) error {
	began := time.Now()
	for _, s := range all {
		if s.end == nil {
			c.Log("  %s", s.what)
		} else {
			c.Log("  %s, %.1f s", s.what, s.lasts.Seconds())
		}
		if err := s.begin(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.what, err)
		}
		if s.part == workPart { // work may take long to begin, which must not shorten the fault
			began = time.Now()
		}
	}
	for _, s := range slices.SortedFunc(slices.Values(all), func(a, b strike) int { return cmp.Compare(a.lasts, b.lasts) }) {
		if s.end == nil {
			continue
		}
		if err := r.asSystemd(ctx, began.Add(s.lasts), all); err != nil {
			return err
		}
		if err := s.end(ctx); err != nil {
			return fmt.Errorf("end of: %s: %w", s.what, err)
		}
	}
	for _, s := range all {
		if s.operate == nil {
			continue
		}
		if err := s.operate(ctx); err != nil {
			return fmt.Errorf("after: %s: %w", s.what, err)
		}
	}
	return nil
}

// afterwards ends the strikes that need a cluster that has recovered.
func afterwards(ctx context.Context, all []strike) error {
	for _, s := range all {
		if s.afterwards == nil {
			continue
		}
		if err := s.afterwards(ctx); err != nil {
			return fmt.Errorf("after: %s: %w", s.what, err)
		}
	}
	return nil
}
