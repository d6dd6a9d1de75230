package netpoll

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// maxEvents is how many connections are served in one turn at most.
const maxEvents = 256

// Loop serves connections by one goroutine.
type Loop struct {
	epoll, wake int // descriptors; wake is an eventfd
	owner       any
	clock       func() int64

	// The rest up to mu is of the goroutine that runs it.
	buffer           []byte
	events           [maxEvents]unix.EpollEvent
	served           [maxEvents]*Conn
	again            []*Conn // with more to read, to be served in the next turn
	spare            []*Conn
	tasks            []Task
	atEnd            []Task // of AtEnd
	servedSinceAtEnd int    // how many have been served since those were done
	ahead            []byte // what was read before anybody asked; of early
	readAheadConns   []*Conn
	calls            []call // that are about to be made
	ring             *ring  // nil: each is a system call
	crowded          bool
	now              int64
	lastYield        int64 // when it last let other goroutines run
	policy           policy

	mu struct {
		sync.Mutex
		conns    []*Conn  // by place; nil: free
		gens     []uint32 // which of those that had the place it is
		free     []int32
		posted   []Task
		sleeping bool // about to wait without a bound
		closed   bool
	}
	lastPoll       atomic.Int64 // when all events that there were have last been noted
	iterationStart atomic.Int64 // when the running turn began; 0: the loop waits
	thread         atomic.Int32 // the ID of the thread that runs it
	open           atomic.Int64
	wakers         sync.WaitGroup // who writes to wake; none begins once closed is set
}

// New makes a loop that is served by Run. clock gives the time in nanoseconds since some
// beginning. owner is what Owner returns.
func New(owner any, clock func() int64) (*Loop, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create an epoll instance: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		_ = unix.Close(epoll)
		return nil, fmt.Errorf("create an eventfd: %w", err)
	}
	l := &Loop{epoll: epoll, wake: wake, owner: owner, clock: clock, buffer: make([]byte, BufferLen), ahead: make([]byte, maxCalls*readAheadStride)}
	ev := event(watchedEvents, wakeSlot, 0) // each write is an edge: nobody has to read it
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, wake, &ev); err != nil {
		_ = unix.Close(epoll)
		_ = unix.Close(wake)
		return nil, fmt.Errorf("watch an eventfd: %w", err)
	}
	return l, nil
}

// wakePlace stands for the loop's own eventfd.
const wakeSlot = -1

// event makes what epoll gives back for a connection: its place, and which of those that
// had the place it is.
func event(events uint32, slot int32, gen uint32) unix.EpollEvent {
	return unix.EpollEvent{Events: events, Fd: slot, Pad: int32(gen)}
}

// Owner returns what the loop was made for.
func (l *Loop) Owner() any { return l.owner }

// Buffer returns the loop's buffer, for use by its goroutine until a handler returns.
func (l *Loop) Buffer() []byte { return l.buffer }

// Now returns the time at which the turn began. It is for the loop's goroutine.
func (l *Loop) Now() int64 { return l.now }

// Crowded reports that more is to be done in this turn than for one connection. It is for the
// loop's goroutine.
func (l *Loop) Crowded() bool { return l.crowded }

// AtEnd has something done at the end of this turn, or when some more connections have been served.
// It is for the loop's goroutine.
func (l *Loop) AtEnd(t Task) { l.atEnd = append(l.atEnd, t) }

// lookTime is for how long after a loop has noted all events it is taken to know them, in
// nanoseconds.
const pollFreshness = int64(5 * time.Millisecond)

func (l *Loop) polledRecently() bool { return l.clock()-l.lastPoll.Load() < pollFreshness }

// Conns returns how many connections the loop serves.
func (l *Loop) Conns() int { return int(l.open.Load()) }

// Post has the loop's goroutine do something soon. Tasks are done in the order in which
// they were posted; after the end of Run none is.
func (l *Loop) Post(t Task) {
	l.mu.Lock()
	l.mu.posted = append(l.mu.posted, t)
	wake := l.mu.sleeping && !l.mu.closed
	l.mu.sleeping = false
	if wake {
		l.wakers.Add(1)
	}
	l.mu.Unlock()
	if wake {
		var one [8]byte
		binary.NativeEndian.PutUint64(one[:], 1)
		_, _ = unix.Write(l.wake, one[:]) // EAGAIN: it is awake
		l.wakers.Done()
	}
}

// Run serves until ctx ends; then it closes what is still open.
func (l *Loop) Run(ctx context.Context) error {
	defer l.shutdown()
	l.policy.takeThread()
	defer l.policy.releaseThread()
	l.thread.Store(int32(unix.Gettid()))
	defer context.AfterFunc(ctx, func() { l.Post(noopTask{}) })()
	for ctx.Err() == nil {
		n, err := l.wait()
		if err != nil {
			return err
		}
		l.fetch(n)
		l.now = l.clock()
		l.policy.note(l.now, n)
		if l.now-l.lastYield > l.policy.yieldAfter() {
			l.policy.yield()
			l.thread.Store(int32(unix.Gettid()))
			l.lastYield = l.now
		}
		l.iterationStart.Store(l.now)
		l.serve(n)
		l.iterationStart.Store(0)
	}
	return nil
}

// Running returns when the running turn began, and the CPU time of the loop's thread. Two CPU times can be compared only
// within one turn, because the thread may change between turns. ok is false between turns. Any goroutine may call it.
func (l *Loop) Running() (began int64, cpu time.Duration, ok bool) {
	if began = l.iterationStart.Load(); began == 0 {
		return 0, 0, false
	}
	const perThread = 6 // CPUCLOCK_PERTHREAD_MASK | CPUCLOCK_SCHED, as in pthread_getcpuclockid(3)
	var ts unix.Timespec
	err := unix.ClockGettime(^l.thread.Load()<<3|perThread, &ts)
	return began, time.Duration(ts.Nano()), err == nil && l.iterationStart.Load() == began
}

type noopTask struct{}

func (noopTask) Turn(*Loop) {}

// wait waits until there is something to do, and returns how many events there are.
func (l *Loop) wait() (int, error) {
	timeout := 0
	if len(l.again) == 0 {
		l.mu.Lock()
		if len(l.mu.posted) == 0 {
			timeout, l.mu.sleeping = -1, true
		}
		l.mu.Unlock()
	}
	n, err := unix.EpollWait(l.epoll, l.events[:], timeout)
	if err != nil && err != unix.EINTR {
		return 0, fmt.Errorf("wait for events: %w", err)
	}
	return max(n, 0), nil
}

// fetch finds the connections that n events are of, and takes what was posted.
func (l *Loop) fetch(n int) {
	l.mu.Lock()
	l.mu.sleeping = false
	for i := range l.events[:n] {
		e := &l.events[i]
		l.served[i] = nil
		if e.Fd != wakeSlot {
			if c := l.mu.conns[e.Fd]; c != nil && l.mu.gens[e.Fd] == uint32(e.Pad) {
				l.served[i] = c
			}
		}
	}
	l.tasks, l.mu.posted = l.mu.posted, l.tasks[:0]
	l.mu.Unlock()
}

// serve is one turn. All events are noted before anybody is told of one: who is told first may
// ask about the others.
func (l *Loop) serve(n int) {
	again := l.again
	l.again = l.spare[:0]
	work := len(l.tasks) + len(again)
	for i, c := range l.served[:n] {
		if c != nil {
			c.recordEvents(l.events[i].Events)
			work++
		}
	}
	l.crowded = work > 1
	if n < maxEvents { // else there may be more
		l.lastPoll.Store(l.now)
	}
	for from := 0; from < n; from += maxCalls {
		served, events := l.served[from:min(n, from+maxCalls)], l.events[from:]
		if n > 1 {
			l.readAhead(served, events)
		}
		for i, c := range served {
			if c == nil {
				continue
			}
			served[i] = nil
			c.dispatch(l, events[i].Events)
			l.countServed()
		}
		l.saveReadAhead()
	}
	for i, t := range l.tasks {
		l.tasks[i] = nil
		t.Turn(l)
		l.countServed()
	}
	for i, c := range again {
		again[i] = nil
		c.serveAgain(l)
		l.countServed()
	}
	l.spare = again
	l.runAtEnd()
}

// maxWait is after how many connections, at the latest, is done what waits for the end of the turn.
const maxServedBeforeAtEnd = 32

// count counts one that has been served.
func (l *Loop) countServed() {
	if l.servedSinceAtEnd++; l.servedSinceAtEnd == maxServedBeforeAtEnd {
		l.runAtEnd()
	}
}

// end does what waits for the end of the turn.
func (l *Loop) runAtEnd() {
	l.servedSinceAtEnd = 0
	for i := 0; i < len(l.atEnd); i++ { // one may add another
		l.atEnd[i].Turn(l)
		l.atEnd[i] = nil
	}
	l.atEnd = l.atEnd[:0]
}

// shut ends the loop.
func (l *Loop) shutdown() {
	l.mu.Lock()
	l.mu.closed = true
	conns := make([]*Conn, 0, len(l.mu.conns))
	for _, c := range l.mu.conns {
		if c != nil {
			conns = append(conns, c)
		}
	}
	l.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
	l.wakers.Wait() // else they might write to what has the descriptor next
	_ = unix.Close(l.epoll)
	_ = unix.Close(l.wake)
	if l.ring != nil {
		l.ring.close()
	}
}

// enter gives a connection, whose lock is held, a place.
func (l *Loop) allocSlot(c *Conn) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return ErrClosed
	}
	if k := len(l.mu.free); k > 0 {
		c.mu.slot, l.mu.free = l.mu.free[k-1], l.mu.free[:k-1]
	} else {
		c.mu.slot = int32(len(l.mu.conns))
		l.mu.conns, l.mu.gens = append(l.mu.conns, nil), append(l.mu.gens, 0)
	}
	l.mu.gens[c.mu.slot]++
	c.mu.gen = l.mu.gens[c.mu.slot]
	l.mu.conns[c.mu.slot] = c
	l.open.Add(1)
	return nil
}

// leave frees a place.
func (l *Loop) freeSlot(slot int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.conns[slot] = nil
	l.mu.free = append(l.mu.free, slot)
	l.open.Add(-1)
}
