// Package departure ends the waits of clients that have closed their connection.
//
// A client may send a statement and close at once, and PostgreSQL runs that statement. A close therefore does not end
// the short steps that any statement may need, such as opening a server connection. It ends a wait in a queue, and a
// step that exceeds StepLimit. The code that owns a queue calls NoteQueued.
package departure

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/jackc/pgerrcode"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// Grace is the time within which a close counts as immediate. It is also the interval of the periodic checks.
	Grace = 250 * time.Millisecond
	// StepLimit is how long the input of a departed client may wait outside a queue.
	StepLimit = 8 * Grace
)

// ErrClientLeft is the cause with which the waits of a departed client are canceled. A client that has closed only its
// sending side receives it.
var ErrClientLeft = &pgwire.Error{
	Code:    pgerrcode.ConnectionFailure,
	Message: "pgproxy: the client closed its connection while waiting, so its unsent statements were discarded",
}

// ErrOtherServer marks the cause of a wait that was canceled because its client has found room on another server.
var ErrOtherServer = errors.New("the client has left the queue of a full server")

// Canceled reports whether ctx was canceled because its client has left.
func Canceled(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrClientLeft) }

// Socket is a client's connection.
type Socket interface {
	Control(f func(fd uintptr)) error
}

// HungUp asks the kernel whether the client's FIN or RST has arrived, even behind unread data.
func HungUp(s Socket) (hungUp bool) {
	_ = s.Control(func(fd uintptr) { hungUp = DescriptorHungUp(fd) }) // fails only if pgproxy has closed the socket
	return hungUp
}

// DescriptorHungUp is HungUp for a file descriptor. It does not allocate.
func DescriptorHungUp(fd uintptr) bool {
	for {
		p, now := unix.PollFd{Fd: int32(fd), Events: unix.POLLRDHUP}, unix.Timespec{}
		_, _, e := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&p)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
		if e != unix.EINTR {
			return p.Revents&(unix.POLLRDHUP|unix.POLLHUP) != 0
		}
	}
}

type queuedKey struct{}

// OnQueued returns a context for which NoteQueued calls f.
func OnQueued(ctx context.Context, f func()) context.Context {
	return context.WithValue(ctx, queuedKey{}, f)
}

// NoteQueued reports that the client of ctx, if it has one, must wait in a queue. The caller must hold no lock.
func NoteQueued(ctx context.Context) {
	if f, ok := ctx.Value(queuedKey{}).(func()); ok {
		f()
	}
}

// WatchLogin runs wait, a blocking part of a login, during which no event loop reads the client's socket. If the client
// has left, and wait has entered a queue or exceeded StepLimit, WatchLogin cancels wait. It then returns ErrClientLeft,
// even if wait has succeeded.
func WatchLogin(ctx context.Context, client Socket, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var queued atomic.Bool
	began := time.Now()
	left := func() bool { return (queued.Load() || time.Since(began) >= StepLimit) && HungUp(client) }
	watcher := time.AfterFunc(Grace, func() {
		for !left() {
			if !sleep.For(ctx, Grace) {
				return
			}
		}
		cancel(ErrClientLeft)
	})
	defer watcher.Stop()
	err := wait(OnQueued(ctx, func() { queued.Store(true) }))
	if left() {
		return ErrClientLeft
	}
	return err
}
