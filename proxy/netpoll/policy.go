package netpoll

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A loop is busy when the mean time between two of its events has been less than busyGap
// for policyTime, in nanoseconds.
const (
	busyGap    = 200_000
	policyTime = 100_000_000
)

// policy is how the kernel schedules the thread of a loop (sched(7)). Where all processors
// are taken, a thread that wakes up for each event takes one from the very process that is
// about to cause the next event, serves one connection, sleeps, and finds cold caches when
// it is back. So the thread of a busy loop is SCHED_BATCH: it waits until somebody else
// makes room, and then has more to do at once. On a free processor that changes nothing,
// and a loop with little to do is not kept waiting.
type policy struct {
	changeable bool // it may be changed
	busy       bool // it is SCHED_BATCH
	since      int64
	events     int64 // since then
}

// note takes a turn with that many events.
func (p *policy) note(now int64, events int) {
	p.events += int64(events)
	if gone := now - p.since; gone > policyTime {
		p.set(gone < p.events*busyGap)
		p.since, p.events = now, 0
	}
}

// takeThread keeps the goroutine on one thread, whose policy it may change, until
// releaseThread, but for yield.
func (p *policy) takeThread() {
	runtime.LockOSThread()
	// Another policy than the usual one was chosen by whoever runs the process.
	now, _, e := unix.RawSyscall(unix.SYS_SCHED_GETSCHEDULER, 0, 0, 0)
	p.changeable = e == 0 && now == unix.SCHED_NORMAL
}

func (p *policy) releaseThread() {
	p.set(false)
	runtime.UnlockOSThread()
}

// yieldAfter returns after how many nanoseconds the loop is to yield, with its next turn. After 10 ms, waits for events included,
// the runtime would take its processor away, and look for work for the next milliseconds.
func (p *policy) yieldAfter() int64 {
	if p.busy { // its next turn comes soon, and SCHED_BATCH costs two system calls for each yield
		return 9_000_000
	}
	return 4_000_000
}

// yield lets other goroutines run. The goroutine is not bound to its thread meanwhile: if
// there are no others it goes on at once, instead of being woken up by another thread. Whoever
// gets the thread, or begins one or a process from it, has the usual policy.
func (p *policy) yield() {
	busy := p.busy
	p.set(false)
	runtime.UnlockOSThread()
	runtime.Gosched()
	runtime.LockOSThread()
	p.set(busy)
}

// set makes the thread one of a busy loop, or not. Where that is not permitted it stays as
// it is.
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

// schedule gives this thread a policy. It returns false if that is not permitted. sched_setattr would do it,
// too, but a filter cannot look at its arguments (systemd.exec(5), RestrictRealtime).
func schedule(policy int) bool {
	var priority int32 // struct sched_param; these policies have none
	_, _, e := unix.RawSyscall(unix.SYS_SCHED_SETSCHEDULER, 0, uintptr(policy), uintptr(unsafe.Pointer(&priority)))
	return e == 0
}
