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

// maxEvents is the maximum number of epoll events that one iteration handles.
const maxEvents = 256

// Loop is an event loop that serves many connections on one goroutine.
type Loop struct {
	epoll, wake int // file descriptors of the epoll instance and of the eventfd that wakes the loop
	owner       any
	clock       func() int64

	// Only the loop's goroutine uses the fields from here to mu.
	buffer           []byte
	events           [maxEvents]unix.EpollEvent
	served           [maxEvents]*Conn
	again            []*Conn // connections with more to read, to be served in the next iteration
	spare            []*Conn
	tasks            []Task
	atEnd            []Task // tasks registered with AtEnd
	servedSinceAtEnd int    // connections and tasks served since the atEnd tasks last ran
	ahead            []byte // buffer for the bytes read ahead from readAheadConns
	readAheadConns   []*Conn
	calls            []call // batch of receives or sends that is being collected
	ring             *ring  // nil without io_uring; each call is then a separate system call
	crowded          bool
	now              int64
	lastYield        int64 // when the loop last yielded to other goroutines
	policy           policy

	mu struct {
		sync.Mutex
		conns    []*Conn  // indexed by slot; nil if the slot is free
		gens     []uint32 // generation of each slot, incremented on each reuse
		free     []int32
		posted   []Task
		sleeping bool // true while the loop is in, or about to enter, an epoll wait without timeout
		closed   bool
	}
	lastPoll       atomic.Int64 // when the loop last fetched and recorded all pending events
	iterationStart atomic.Int64 // when the current iteration began; 0 between iterations
	thread         atomic.Int32 // ID of the thread that runs the loop
	open           atomic.Int64
	meter          meter
	// wakers counts the writes to the wake eventfd that are in progress, so that shutdown can wait for them.
	// None starts after mu.closed is set.
	wakers sync.WaitGroup
}

// New creates a loop, which the caller starts with Run. clock must return a monotonic time in nanoseconds.
// owner is an arbitrary value that Owner returns.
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
	// The eventfd is registered edge-triggered, so each write to it wakes the loop and it never has to be
	// read.
	ev := event(watchedEvents, wakeSlot, 0)
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, wake, &ev); err != nil {
		_ = unix.Close(epoll)
		_ = unix.Close(wake)
		return nil, fmt.Errorf("watch an eventfd: %w", err)
	}
	return l, nil
}

// wakeSlot is the slot number that identifies the loop's eventfd in epoll events.
const wakeSlot = -1

// event builds the epoll registration of a connection. Its user data is the slot and the slot's generation,
// which lets the loop discard events for an earlier connection in the same slot.
func event(events uint32, slot int32, gen uint32) unix.EpollEvent {
	return unix.EpollEvent{Events: events, Fd: slot, Pad: int32(gen)}
}

// Owner returns the owner value that was passed to New.
func (l *Loop) Owner() any { return l.owner }

// Buffer returns the loop's shared read buffer. Only the loop's goroutine may use it, and its contents are
// valid only until the handler returns.
func (l *Loop) Buffer() []byte { return l.buffer }

// Now returns the time at which the current iteration began. Only the loop's goroutine may call it.
func (l *Loop) Now() int64 { return l.now }

// Crowded reports whether the current iteration has more than one connection or task to serve. Only the
// loop's goroutine may call it.
func (l *Loop) Crowded() bool { return l.crowded }

// AtEnd schedules t for the end of the current iteration. In a long iteration t runs sooner, after at most
// maxServedBeforeAtEnd more connections and tasks have been served. Only the loop's goroutine may call AtEnd.
func (l *Loop) AtEnd(t Task) { l.atEnd = append(l.atEnd, t) }

// pollFreshness is how long the result of a complete epoll wait is trusted to show which connections have
// unread data, in nanoseconds.
const pollFreshness = int64(5 * time.Millisecond)

func (l *Loop) polledRecently() bool { return l.clock()-l.lastPoll.Load() < pollFreshness }

// Conns returns the number of connections that are registered with the loop.
func (l *Loop) Conns() int { return int(l.open.Load()) }

// Post schedules t to run on the loop's goroutine. Tasks run in the order in which they were posted. No task
// runs after Run has returned.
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
		// The write can fail only with EAGAIN, which means that the eventfd has been signaled already.
		_, _ = unix.Write(l.wake, one[:])
		l.wakers.Done()
	}
}

// Run runs the loop until ctx is canceled, and then closes all remaining connections.
func (l *Loop) Run(ctx context.Context) error {
	defer l.shutdown()
	l.policy.takeThread()
	defer l.policy.releaseThread()
	l.thread.Store(int32(unix.Gettid()))
	l.meter.start()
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
			l.meter.stop()
			l.policy.yield()
			l.meter.start()
			l.thread.Store(int32(unix.Gettid()))
			l.lastYield = l.now
		}
		l.iterationStart.Store(l.now)
		l.serve(n)
		l.iterationStart.Store(0)
	}
	return nil
}

// Running returns the start time of the current iteration and the CPU time of the loop's thread. CPU times
// can be compared only within one iteration, because the thread may change between iterations. ok is false
// between iterations. Any goroutine may call Running.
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

// wait polls for events and returns their number. It blocks only if no connections or tasks are queued.
func (l *Loop) wait() (int, error) {
	timeout := 0
	if len(l.again) == 0 {
		l.meter.caughtUp = true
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

// fetch resolves the first n events to their connections and takes over the posted tasks.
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

// serve runs one iteration. It records all events before it calls any handler, because a handler may query
// the state of other connections (see Conn.Quiet).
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
	// Record the poll as complete only if the event buffer was not full. Otherwise more events may be
	// pending.
	if n < maxEvents {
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

// maxServedBeforeAtEnd is the number of connections and tasks after which the AtEnd tasks run, even if the
// iteration is not finished.
const maxServedBeforeAtEnd = 32

// countServed counts a served connection or task, and runs the AtEnd tasks when the count reaches
// maxServedBeforeAtEnd.
func (l *Loop) countServed() {
	if l.servedSinceAtEnd++; l.servedSinceAtEnd == maxServedBeforeAtEnd {
		l.runAtEnd()
	}
}

// runAtEnd runs the tasks that were registered with AtEnd.
func (l *Loop) runAtEnd() {
	l.servedSinceAtEnd = 0
	for i := 0; i < len(l.atEnd); i++ { // a task may append further tasks
		l.atEnd[i].Turn(l)
		l.atEnd[i] = nil
	}
	l.atEnd = l.atEnd[:0]
}

// shutdown closes all connections and the loop's own descriptors.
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
	// Wait for Post calls that are writing to the eventfd. After the close, its descriptor number could
	// belong to another file.
	l.wakers.Wait()
	_ = unix.Close(l.epoll)
	_ = unix.Close(l.wake)
	if l.ring != nil {
		l.ring.close()
	}
}

// allocSlot assigns c a slot in the loop's table of connections, and returns it with its generation.
func (l *Loop) allocSlot(c *Conn) (slot int32, gen uint32, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return 0, 0, ErrClosed
	}
	if k := len(l.mu.free); k > 0 {
		slot, l.mu.free = l.mu.free[k-1], l.mu.free[:k-1]
	} else {
		slot = int32(len(l.mu.conns))
		l.mu.conns, l.mu.gens = append(l.mu.conns, nil), append(l.mu.gens, 0)
	}
	l.mu.gens[slot]++
	l.mu.conns[slot] = c
	l.open.Add(1)
	return slot, l.mu.gens[slot], nil
}

// freeSlot removes a connection from the loop's table and makes its slot available again.
func (l *Loop) freeSlot(slot int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.conns[slot] = nil
	l.mu.free = append(l.mu.free, slot)
	l.open.Add(-1)
}
