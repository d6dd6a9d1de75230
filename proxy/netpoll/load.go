package netpoll

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Load is the work that a loop has done in a period. It is measured in CPU time, because a loop that only waits for a
// CPU would gain nothing from the help of another.
type Load struct {
	CPU time.Duration
	// Longest is the most CPU time that the loop has used in one iteration, or in a series of iterations that each
	// left a connection with more to read. It may include up to 10 ms of other work.
	Longest time.Duration
}

// TakeLoad returns the loop's work since the previous call. The work of the last milliseconds and of the current
// iteration is left for a later call. Any goroutine may call it.
func (l *Loop) TakeLoad() Load {
	return Load{CPU: time.Duration(l.meter.cpu.Swap(0)), Longest: time.Duration(l.meter.longest.Swap(0))}
}

// meter adds up the CPU time of a loop, whose thread can change whenever it yields.
type meter struct {
	began        time.Duration // CPU time of the thread at start
	run          time.Duration // CPU time of the current series of iterations
	caughtUp     bool          // true if an iteration since start has begun without input left over
	cpu, longest atomic.Int64
}

// start begins a measurement. The goroutine must stay locked to its thread until stop.
func (m *meter) start() { m.began = threadTime() }

func (m *meter) stop() {
	used := threadTime() - m.began
	m.cpu.Add(int64(used))
	if m.caughtUp {
		m.run, m.caughtUp = 0, false
	}
	if m.run += used; int64(m.run) > m.longest.Load() {
		m.longest.Store(int64(m.run))
	}
}

// threadTime returns the CPU time of the calling thread.
func threadTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts) // fails only for a bad clock or address
	return time.Duration(ts.Nano())
}
