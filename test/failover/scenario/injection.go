package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// shortest and longest are the limits for the duration of a random fault.
const (
	shortest = 100 * time.Millisecond
	longest  = 30 * time.Second
)

// injection is one occurrence of a fault, or of routine work, on specific hosts.
type injection struct {
	what string
	// part names the affected component. Two random faults in one round must affect different components. The
	// empty string means all components.
	part       string
	lasts      time.Duration
	begin      func(context.Context) error
	end        func(context.Context) error // ends the fault; nil if pgproxy repairs it
	operate    func(context.Context) error // the operator's action after all faults have ended; may be nil
	mayReplace string                      // name of the server whose failover this fault justifies, or ""
	// wipesDataDir is true if a member loses its data_dir. Two such faults in one round would leave no
	// majority.
	wipesDataDir bool
	needs        string // another component, which must stay intact during this fault
	// damages lists the hosts, besides mayReplace, whose server the injection crashes or orders to be rebuilt.
	damages []*rig.Host

	// These fields matter only on a drawn installation.
	name     string    // name of the fault
	host     *rig.Host // the affected host
	persists bool      // after lasts, the fault continues until writes have returned
	waits    wait      // set if the fault stops writes on every installation

	// These fields matter only on an installation with sites.
	alsoAffects []*rig.Host // further affected hosts
	peer        *rig.Host   // the other end of a broken link of host

	// then lists the injections that follow this routine work in place of a random fault.
	then []injection
	// afterwards runs after the cluster has recovered from all injections of the round. It may be nil.
	afterwards func(context.Context) error
}

// damaging returns s with the given value of damages.
func (s injection) damaging(hosts ...*rig.Host) injection {
	s.damages = hosts
	return s
}

// clashes reports whether two injections cannot be combined, because they affect overlapping components, one
// affects a component that the other needs, or both delete a data_dir.
func (s injection) clashes(other injection) bool {
	return s.wipesDataDir && other.wipesDataDir || strings.HasPrefix(s.part, other.part) || strings.HasPrefix(other.part, s.part) ||
		s.needs != "" && strings.HasPrefix(other.part, s.needs) || other.needs != "" && strings.HasPrefix(s.part, other.needs)
}

// draw returns the injections for a round: one random fault, or two simultaneous ones in a third of the
// rounds. If c.Day is set, it uses drawDay instead.
func (c *Chaos) draw(r *Run, number int) []injection {
	if c.Day {
		return c.drawDay(r, number)
	}
	one := c.drawOne(r, c.faults)
	if c.random.IntN(3) > 0 {
		return []injection{one}
	}
	return c.withSecond(r, one)
}

// withSecond returns one and a random fault that can be combined with it.
func (c *Chaos) withSecond(r *Run, one injection) []injection {
	for range 10 { // limited, because a compatible second fault may not exist
		if other := c.drawOne(r, c.faults); !other.clashes(one) {
			return []injection{one, other}
		}
	}
	return []injection{one}
}

func (c *Chaos) drawOne(r *Run, from []fault) injection {
	servers := r.Servers()
	i := c.random.IntN(len(servers))
	if c.Day && c.random.IntN(2) == 0 {
		i = slices.Index(servers, r.Primary)
	}
	d := target{Run: r, random: c.random, outsiders: c.outsiders, host: servers[i], other: servers[(i+1)%len(servers)]}
	d.lasts = c.drawDuration()
	if c.Day { // the work must still be running when the primary changes
		d.lasts = max(d.lasts, 3*time.Second)
	}
	f := from[c.random.IntN(len(from))]
	// pgproxy refuses both commands for the primary
	if c.Day && d.host == r.Primary && (f.name == "promote" || f.name == "recover") {
		d.host, d.other = d.other, d.host
	}
	s := f.on(d)
	s.name, s.lasts, s.host = f.name, d.lasts, d.host
	return s
}

// drawDuration returns a log-uniform duration: 0.1 to 1 s is as likely as 1 to 10 s.
func (c *Chaos) drawDuration() time.Duration {
	return time.Duration(float64(shortest) * math.Pow(float64(longest/shortest), c.random.Float64()))
}

// restart waits until the member has exited and starts it again, as systemd would.
func restart(h *rig.Host) error {
	<-h.MemberEnded()
	return h.StartMember()
}

// startEnded starts the member if it is not running, as systemd would. It logs only the reason for the first exit,
// because a member on a broken disk exits after every start.
func (r *Run) startEnded(h *rig.Host) error {
	if len(h.MemberProcesses()) > 0 || h.IsOff() {
		return nil
	}
	if !slices.Contains(r.exited, h) {
		r.exited = append(r.exited, h)
		r.Log("  the pgproxy of %s is started again; its log ends with: %s", h.Name, h.MemberLogEnd())
	}
	return unlessOff(h.StartMember())
}

// restartAfter is the value of RestartSec in pgproxy's systemd unit.
const restartAfter = 500 * time.Millisecond

// superviseUntil acts as systemd until the given time: it restarts members that have exited, such as a leader
// that cannot write to its disk. It skips members that one of the injections affects.
func (r *Run) superviseUntil(ctx context.Context, until time.Time, injections []injection) error {
	for time.Now().Before(until) {
		sleep.For(ctx, min(restartAfter, time.Until(until)))
		if err := ctx.Err(); err != nil {
			return err
		}
		for _, h := range r.Hosts {
			if slices.ContainsFunc(injections, injection{part: "pgproxy of " + h.Name}.clashes) {
				continue
			}
			if err := r.startEnded(h); err != nil {
				return err
			}
		}
	}
	return nil
}

// inject starts all injections, ends each one after its duration, and then runs their operator actions.
func (c *Chaos) inject(ctx context.Context, r *Run, all []injection) error {
	began := time.Now()
	for _, s := range all {
		if s.end == nil || s.persists {
			c.Log("  %s", s.what)
		} else {
			c.Log("  %s, %.1f s", s.what, s.lasts.Seconds())
		}
		if err := s.begin(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.what, err)
		}
		if s.part == workPart { // starting the work can be slow, which must not shorten the fault
			began = time.Now()
		}
	}
	for _, s := range slices.SortedFunc(slices.Values(all), func(a, b injection) int { return cmp.Compare(a.lasts, b.lasts) }) {
		if s.end == nil {
			continue
		}
		if err := r.superviseUntil(ctx, began.Add(s.lasts), all); err != nil {
			return err
		}
		if err := s.end(ctx); err != nil {
			return fmt.Errorf("end of: %s: %w", s.what, err)
		}
	}
	return r.operate(ctx, all)
}

// operate runs the operator actions of the injections. It restarts members that exit in the meantime, because
// an action may wait for a server that only its member starts.
func (r *Run) operate(ctx context.Context, all []injection) error {
	for _, s := range all {
		if s.operate == nil {
			continue
		}
		done := make(chan error, 1)
		go func() { done <- unlessOff(s.operate(ctx)) }()
		for len(done) == 0 {
			if err := r.superviseUntil(ctx, time.Now().Add(restartAfter), all); err != nil {
				return errors.Join(err, <-done)
			}
		}
		if err := <-done; err != nil {
			return fmt.Errorf("after: %s: %w", s.what, err)
		}
	}
	return nil
}

// afterwards runs the final step of each injection that has one. The cluster must have recovered.
func afterwards(ctx context.Context, all []injection) error {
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
