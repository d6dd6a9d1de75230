package netpoll

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A loop counts as busy if the mean time between its events was below busyGap during the last policyTime.
// Both values are in nanoseconds.
const (
	busyGap    = 200_000
	policyTime = 100_000_000
)

// policy manages the kernel scheduling policy of a loop's thread (sched(7)). When all CPUs are in use, a
// thread that wakes for each event preempts the very process that would cause the next event. It serves one
// connection, sleeps, and returns to cold caches. The thread of a busy loop therefore uses SCHED_BATCH: it
// waits until a CPU becomes free, and then handles more events at once. This makes no difference while a CPU
// is idle. A lightly loaded loop keeps the normal policy, so it is not delayed.
type policy struct {
	changeable bool // true if the loop may change its thread's policy
	busy       bool // true while the thread uses SCHED_BATCH
	since      int64
	events     int64 // number of events in the current measuring period
}

// note counts the events of one iteration, and updates the scheduling policy once per policyTime.
func (p *policy) note(now int64, events int) {
	p.events += int64(events)
	if gone := now - p.since; gone > policyTime {
		p.set(gone < p.events*busyGap)
		p.since, p.events = now, 0
	}
}

// takeThread locks the goroutine to its thread, so that it can change the thread's policy. The goroutine
// stays locked until releaseThread, except during yield.
func (p *policy) takeThread() {
	runtime.LockOSThread()
	// If the policy is not the default, an operator has chosen it, so leave it unchanged.
	now, _, e := unix.RawSyscall(unix.SYS_SCHED_GETSCHEDULER, 0, 0, 0)
	p.changeable = e == 0 && now == unix.SCHED_NORMAL
}

func (p *policy) releaseThread() {
	p.set(false)
	runtime.UnlockOSThread()
}

// yieldAfter returns how long the loop runs, in nanoseconds, before it yields to other goroutines
// voluntarily. Yielding avoids preemption by the Go runtime, which would occur after 10 ms, including time
// spent in epoll. The runtime would then spend several milliseconds looking for other work.
func (p *policy) yieldAfter() int64 {
	// A busy loop yields less often, because each yield costs two extra system calls under SCHED_BATCH. Its
	// iterations are frequent enough that it still yields before the runtime preempts it.
	if p.busy {
		return 9_000_000
	}
	return 4_000_000
}

// yield lets other goroutines run. It unlocks the goroutine from its thread first, so that the loop continues
// at once if nothing else is runnable, instead of being woken by another thread. It also restores the normal
// policy, so that other goroutines, and threads or processes that they start, do not inherit SCHED_BATCH.
func (p *policy) yield() {
	busy := p.busy
	p.set(false)
	runtime.UnlockOSThread()
	runtime.Gosched()
	runtime.LockOSThread()
	p.set(busy)
}

// set switches the thread to SCHED_BATCH if busy is true, and back to the normal policy otherwise. If the
// kernel refuses, no further changes are attempted.
func (p *policy) set(busy bool) {
	if !p.changeable || p.busy == busy {
		return
	}
	want := unix.SCHED_NORMAL
	if busy {
		want = unix.SCHED_BATCH
	}
	p.changeable, p.busy = schedule(want), busy
}

// schedule sets the scheduling policy of the calling thread, and reports whether it succeeded. It avoids
// sched_setattr, whose arguments a seccomp filter cannot inspect (systemd.exec(5), RestrictRealtime).
func schedule(policy int) bool {
	var priority int32 // struct sched_param; the priority is always 0 for these policies
	_, _, e := unix.RawSyscall(unix.SYS_SCHED_SETSCHEDULER, 0, uintptr(policy), uintptr(unsafe.Pointer(&priority)))
	return e == 0
}
