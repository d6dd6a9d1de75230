package netpoll

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ring makes many receives or sends by one system call (io_uring(7)). Each carries MSG_DONTWAIT, and all are complete when run
// returns. So nothing is ever in flight: a closed connection is closed (S2), no send waits while its lease ends (S1), and the
// kernel keeps no pointer to memory of the garbage collector.
//
// It is used by one goroutine at a time, on any thread.
type ring struct {
	fd       int
	mappings [][]byte

	submitHead, submitTail     *atomic.Uint32
	completeHead, completeTail *atomic.Uint32
	submissions                []submission
	completions                []completion
}

// The names and layouts are those of linux/io_uring.h. Every operation listed here must be tried by probe.
const (
	opSend = 26 // IORING_OP_SEND
	opRecv = 27 // IORING_OP_RECV

	setupSubmitAll   = 1 << 7 // IORING_SETUP_SUBMIT_ALL
	setupCoopTaskrun = 1 << 8 // IORING_SETUP_COOP_TASKRUN, since Linux 5.19
	enterGetEvents   = 1      // IORING_ENTER_GETEVENTS

	offsetQueues      = 0          // IORING_OFF_SQ_RING, which has both queues
	offsetSubmissions = 0x10000000 // IORING_OFF_SQES
)

// ringParams is struct io_uring_params.
type ringParams struct {
	submitEntries, completeEntries, flags uint32
	_                                     [7]uint32

	submitHead, submitTail uint32 // offsets into the queues, as all that follows
	_                      [4]uint32
	submitArray            uint32
	_                      [3]uint32

	completeHead, completeTail uint32
	_                          [3]uint32
	completions                uint32
	_                          [4]uint32
}

// submission is struct io_uring_sqe.
type submission struct {
	op      uint8
	_       [3]uint8
	fd      int32
	_       uint64
	address uint64
	length  uint32
	flags   uint32 // of recv(2) and send(2)
	index   uint64 // user_data
	_       [3]uint64
}

// completion is struct io_uring_cqe.
type completion struct {
	index  uint64
	result int32 // bytes, or a negative errno
	_      uint32
}

// newRing returns a ring for maxCalls at once that has sent and received data, or the reason why this process cannot use io_uring.
func newRing() (*ring, error) {
	r, err := mapRing(setupSubmitAll | setupCoopTaskrun)
	if err != nil {
		return nil, err
	}
	if err := r.probe(); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// mapRing creates a ring with the given IORING_SETUP flags and maps its queues.
func mapRing(flags uint32) (*ring, error) {
	p := ringParams{flags: flags}
	fd, _, e := syscall.Syscall(unix.SYS_IO_URING_SETUP, maxCalls, uintptr(unsafe.Pointer(&p)), 0)
	if e != 0 {
		return nil, fmt.Errorf("io_uring_setup: %w", e)
	}
	r := &ring{fd: int(fd)}
	sizes := map[int64]uintptr{
		offsetQueues:      max(uintptr(p.submitArray+4*p.submitEntries), uintptr(p.completions)+uintptr(p.completeEntries)*unsafe.Sizeof(completion{})),
		offsetSubmissions: uintptr(p.submitEntries) * unsafe.Sizeof(submission{}),
	}
	for _, offset := range []int64{offsetQueues, offsetSubmissions} {
		m, err := unix.Mmap(r.fd, offset, int(sizes[offset]), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
		if err != nil {
			r.close()
			return nil, fmt.Errorf("map an io_uring: %w", err)
		}
		r.mappings = append(r.mappings, m)
	}
	at := func(offset uint32) unsafe.Pointer { return unsafe.Pointer(&r.mappings[0][offset]) }
	r.submitHead, r.submitTail = (*atomic.Uint32)(at(p.submitHead)), (*atomic.Uint32)(at(p.submitTail))
	r.completeHead, r.completeTail = (*atomic.Uint32)(at(p.completeHead)), (*atomic.Uint32)(at(p.completeTail))
	r.submissions = unsafe.Slice((*submission)(unsafe.Pointer(&r.mappings[1][0])), p.submitEntries)
	r.completions = unsafe.Slice((*completion)(at(p.completions)), p.completeEntries)
	order := unsafe.Slice((*uint32)(at(p.submitArray)), p.submitEntries)
	for i := range order {
		order[i] = uint32(i)
	}
	return r, nil
}

// probe passes one byte through a socket pair, with each operation that a loop uses. A process can inherit a filter that
// allows rings but denies single operations. The loop would take the resulting EACCES for an error of the connection.
func (r *ring) probe() error {
	// This is the system call with which run waits. A seccomp filter may deny it and allow io_uring_setup.
	if _, _, e := syscall.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), 0, 0, enterGetEvents, 0, 0); e != 0 {
		return fmt.Errorf("io_uring_enter: %w", e)
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("create a socket pair to test io_uring: %w", err)
	}
	defer unix.Close(fds[0])
	defer unix.Close(fds[1])
	if err := r.probeOperation(opSend, fds[0]); err != nil {
		return fmt.Errorf("send with io_uring: %w", err)
	}
	if err := r.probeOperation(opRecv, fds[1]); err != nil {
		return fmt.Errorf("receive with io_uring: %w", err)
	}
	return nil
}

// probeOperation sends or receives one byte on a socket.
func (r *ring) probeOperation(op uint8, fd int) error {
	var conn Conn
	conn.mu.fd = fd
	calls := []call{{conn: &conn, bytes: make([]byte, 1), errno: unix.EINTR}}
	var pin runtime.Pinner // keeps the byte off the stack, which can move while the kernel has the address
	pin.Pin(&calls[0].bytes[0])
	defer pin.Unpin()
	r.run(op, calls)
	switch c := calls[0]; {
	case c.errno == unix.EINTR:
		return errors.New("the kernel did not accept the request")
	case c.errno != 0:
		return c.errno
	case c.n != 1:
		return fmt.Errorf("transferred %d bytes instead of 1", c.n)
	}
	return nil
}

func (r *ring) close() {
	for _, m := range r.mappings {
		_ = unix.Munmap(m) // fails only on a bad address
	}
	_ = unix.Close(r.fd)
}

// run makes the calls, maxCalls at most. Those that the kernel does not take, for want of memory, stay as they are.
func (r *ring) run(op uint8, calls []call) {
	first, mask := r.submitTail.Load(), uint32(len(r.submissions)-1)
	for i := range calls {
		c := &calls[i]
		// The bytes are on the heap, since a call has them: they do not move.
		r.submissions[(first+uint32(i))&mask] = submission{
			op: op, fd: int32(c.conn.mu.fd), address: uint64(uintptr(unsafe.Pointer(&c.bytes[0]))), length: uint32(len(c.bytes)),
			flags: callFlags, index: uint64(i),
		}
	}
	r.submitTail.Store(first + uint32(len(calls)))
	_, _, _ = syscall.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(len(calls)), 0, 0, 0, 0) // the head tells how far it got
	taken := r.submitHead.Load() - first
	if int(taken) < len(calls) {
		r.submitTail.Store(first + taken)
	}

	head := r.completeHead.Load()
	for r.completeTail.Load()-head < taken { // some kernels report a failure a moment later
		_, _, e := syscall.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), 0, uintptr(taken), enterGetEvents, 0, 0)
		if e != 0 && e != unix.EINTR {
			panic("BUG: wait for calls that the kernel has taken: " + e.Error())
		}
	}
	for i := range taken {
		done := &r.completions[(head+i)&uint32(len(r.completions)-1)]
		c := &calls[done.index]
		c.n, c.errno = int(max(done.result, 0)), syscall.Errno(max(-done.result, 0))
	}
	r.completeHead.Store(head + taken)
}
