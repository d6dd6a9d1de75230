package simulation

import "time"

// epoch0 is the time that a member's clock shows at the start of a run, before its offset is added.
var epoch0 = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

// process models a member's operating system process. Its scheduled work is lost if it crashes, and is
// deferred while it is suspended. Its clock keeps running in both cases.
type process struct {
	sim     *sim
	host    int
	up      bool
	paused  bool
	resumed time.Duration // when the process last resumed after being suspended
	run     int           // number of times that the process has started
	pending []func()

	rate   int64         // clock speed, in thousandths of true time
	offset time.Duration // offset of the process's clock
}

// clock returns the current time on the process's own clock.
func (p *process) clock() time.Time {
	return epoch0.Add(p.offset + p.sim.now*time.Duration(p.rate)/1000)
}

// guard binds f to the current run of the process. The returned function does nothing after a crash or
// restart, and defers f while the process is suspended.
func (p *process) guard(f func()) func() {
	run := p.run
	return func() {
		if !p.up || p.run != run || p.sim.violation != nil {
			return
		}
		if p.paused {
			p.pending = append(p.pending, p.guard(f))
			return
		}
		f()
	}
}

// in schedules f to run after d has passed on the process's own clock.
func (p *process) in(d time.Duration, f func()) {
	p.sim.after(d*1000/time.Duration(p.rate), p.guard(f))
}

// every schedules f to run repeatedly at intervals of d.
func (p *process) every(d time.Duration, f func()) {
	p.in(d, func() {
		f()
		p.every(d, f)
	})
}

// soon schedules f after a tiny delay, during which the process may be suspended. It models a pause between
// two consecutive instructions.
func (p *process) soon(f func()) {
	s := p.sim
	if s.now < s.healed && s.chance(s.shape.pauses) && !p.paused {
		p.pause(s.between(100*time.Millisecond, 4*time.Second))
	}
	s.after(s.between(time.Microsecond, 200*time.Microsecond), p.guard(f))
}

// pause suspends the process for d, like SIGSTOP.
func (p *process) pause(d time.Duration) {
	if !p.up || p.paused {
		return
	}
	p.paused = true
	p.sim.trace("h%d: pgproxy stopped for %v", p.host+1, d)
	run := p.run
	p.sim.after(d, func() {
		if p.run == run {
			p.resume()
		}
	})
}

// resume continues a suspended process. The deferred work runs in order, as separate events.
func (p *process) resume() {
	if !p.paused {
		return
	}
	p.paused, p.resumed = false, p.sim.now
	p.sim.trace("h%d: pgproxy continued", p.host+1)
	at := time.Duration(0)
	for _, f := range p.pending {
		at += p.sim.between(0, 50*time.Microsecond)
		p.sim.after(at, f)
	}
	p.pending = nil
}
