package netpoll

import (
	"errors"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// restrictedRing returns a ring on which the kernel denies all operations but the given ones (io_uring_register(2)).
func restrictedRing(t *testing.T, allowed ...uint8) *ring {
	t.Helper()
	const (
		setupDisabled        = 1 << 6 // IORING_SETUP_R_DISABLED
		registerRestrictions = 11     // IORING_REGISTER_RESTRICTIONS
		registerEnable       = 12     // IORING_REGISTER_ENABLE_RINGS
		allowOperation       = 1      // IORING_RESTRICTION_SQE_OP
	)
	type restriction struct { // struct io_uring_restriction
		kind uint16
		op   uint8
		_    [13]uint8
	}
	r, err := mapRing(setupSubmitAll | setupCoopTaskrun | setupDisabled)
	must(t, err)
	t.Cleanup(r.close)
	var rules []restriction
	for _, op := range allowed {
		rules = append(rules, restriction{kind: allowOperation, op: op})
	}
	if _, _, e := unix.Syscall6(unix.SYS_IO_URING_REGISTER, uintptr(r.fd), registerRestrictions, uintptr(unsafe.Pointer(&rules[0])), uintptr(len(rules)), 0, 0); e != 0 {
		t.Fatalf("restrict the ring: %v", e)
	}
	if _, _, e := unix.Syscall6(unix.SYS_IO_URING_REGISTER, uintptr(r.fd), registerEnable, 0, 0, 0, 0); e != 0 {
		t.Fatalf("enable the ring: %v", e)
	}
	return r
}

// TestProbeFindsDeniedOperation checks that the probe names each operation that the kernel denies, and needs no others.
func TestProbeFindsDeniedOperation(t *testing.T) {
	for want, allowed := range map[string]uint8{"send with io_uring": opRecv, "receive with io_uring": opSend} {
		if err := restrictedRing(t, allowed).probe(); !errors.Is(err, unix.EACCES) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %s: %v", err, want, unix.EACCES)
		}
	}
	must(t, restrictedRing(t, opSend, opRecv).probe())
}

// TestUnusableRingIsNotUsed checks that a loop stays with epoll if it can create and enter a ring, but cannot submit to it.
func TestUnusableRingIsNotUsed(t *testing.T) {
	runtime.LockOSThread() // the filter applies to this thread, which ends with the test
	const toSubmit = 24    // offset of the second argument in struct seccomp_data
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_IO_URING_ENTER, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: toSubmit},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: 0, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	must(t, unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	if _, _, e := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); e != 0 {
		t.Fatalf("install the filter: %v", e)
	}

	const want = "send with io_uring: the kernel did not accept the request"
	var l Loop
	for name, err := range map[string]error{"UseRing": l.UseRing(), "RingWorks": RingWorks()} {
		if err == nil || err.Error() != want {
			t.Errorf("%s returned %v, want %s", name, err, want)
		}
	}
	if l.ring != nil {
		t.Error("the loop uses the ring")
	}
}
