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

// ring performs a batch of receives or sends with one system call (io_uring(7)). Every operation uses
// MSG_DONTWAIT and is complete when run returns, so none is ever left in flight.
//
// Failover depends on that: a closed connection must send nothing more, and no send to the primary may still
// be pending when the lease ends (rules S2 and S1 in docs/dev/safety.md). It also means that the kernel never
// keeps a pointer to Go memory.
//
// Only one goroutine at a time may use a ring, on any thread.
type ring struct {
	fd       int
	mappings [][]byte

	submitHead, submitTail     *atomic.Uint32
	completeHead, completeTail *atomic.Uint32
	submissions                []submission
	completions                []completion
}

// These constants correspond to those in linux/io_uring.h. An operation that is added here must also be
// tested in ring.probe.
const (
	opSend = 26 // IORING_OP_SEND
	opRecv = 27 // IORING_OP_RECV

	setupSubmitAll   = 1 << 7 // IORING_SETUP_SUBMIT_ALL
	setupCoopTaskrun = 1 << 8 // IORING_SETUP_COOP_TASKRUN, since Linux 5.19
	enterGetEvents   = 1      // IORING_ENTER_GETEVENTS

	offsetQueues      = 0          // IORING_OFF_SQ_RING; the mapping covers both queues
	offsetSubmissions = 0x10000000 // IORING_OFF_SQES
)

// ringParams is struct io_uring_params.
type ringParams struct {
	submitEntries, completeEntries, flags uint32
	_                                     [7]uint32

	submitHead, submitTail uint32 // these and the following fields are offsets into the queue mapping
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
	flags   uint32 // flags as for recv(2) and send(2)
	index   uint64 // user_data
	_       [3]uint64
}

// completion is struct io_uring_cqe.
type completion struct {
	index  uint64
	result int32 // number of bytes, or a negative errno
	_      uint32
}

// newRing creates a ring for batches of maxCalls, and verifies that it can send and receive. It returns an
// error if this process cannot use io_uring.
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

// probe sends one byte through a socket pair to test each operation that a loop uses. A process can inherit a
// filter that allows rings but denies individual operations. The loop would mistake the resulting EACCES for
// a connection error.
func (r *ring) probe() error {
	// Test the call with which run waits for completions. A seccomp filter may deny it while allowing
	// io_uring_setup.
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
		_ = unix.Munmap(m) // fails only for a bad address
	}
	_ = unix.Close(r.fd)
}

// run performs at most maxCalls calls and stores their results. Calls that the kernel does not accept, for
// example for lack of memory, are left unchanged.
func (r *ring) run(op uint8, calls []call) {
	first, mask := r.submitTail.Load(), uint32(len(r.submissions)-1)
	for i := range calls {
		c := &calls[i]
		// The buffer is on the heap, so its address stays valid while the kernel uses it.
		r.submissions[(first+uint32(i))&mask] = submission{
			op: op, fd: int32(c.conn.mu.fd), address: uint64(uintptr(unsafe.Pointer(&c.bytes[0]))), length: uint32(len(c.bytes)),
			flags: callFlags, index: uint64(i),
		}
	}
	r.submitTail.Store(first + uint32(len(calls)))
	// The result of io_uring_enter is ignored, because submitHead shows how many entries the kernel accepted.
	_, _, _ = syscall.RawSyscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(len(calls)), 0, 0, 0, 0)
	taken := r.submitHead.Load() - first
	if int(taken) < len(calls) {
		r.submitTail.Store(first + taken)
	}

	head := r.completeHead.Load()
	// The operations never wait for data, but some kernels report a failure slightly after the submission.
	// Wait until all results have arrived.
	for r.completeTail.Load()-head < taken {
		_, _, e := syscall.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), 0, uintptr(taken), enterGetEvents, 0, 0)
		if e != 0 && e != unix.EINTR {
			panic("BUG: waiting for submitted io_uring requests failed: " + e.Error())
		}
	}
	for i := range taken {
		done := &r.completions[(head+i)&uint32(len(r.completions)-1)]
		c := &calls[done.index]
		c.n, c.errno = int(max(done.result, 0)), syscall.Errno(max(-done.result, 0))
	}
	r.completeHead.Store(head + taken)
}
