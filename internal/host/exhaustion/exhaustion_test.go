package exhaustion

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestCaused checks that a dial without a free file descriptor is recognized, even if it fails in the DNS
// lookup.
func TestCaused(t *testing.T) {
	open := pgtest.FreePort(t).Address()
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", open)
	}}
	dial := func(address string) error {
		d := net.Dialer{Resolver: resolver}
		c, err := d.DialContext(t.Context(), "tcp", address)
		if err == nil {
			c.Close()
		}
		return err
	}
	if err := dial(open); err == nil || Caused(err) {
		t.Errorf("nobody listens: %v", err)
	}
	var byName error
	byAddress := exhaustiontest.WithoutDescriptors(t, func() error {
		byName = dial("h1.invalid:1")
		return dial(open)
	})
	if !Caused(byAddress) || !Caused(byName) {
		t.Errorf("without a file descriptor: %v; by name: %v", byAddress, byName)
	}
}

// TestNoPorts dials twice from a local address and port that only one connection can have. The kernel refuses the second
// dial as it does when every port is in use.
func TestNoPorts(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
	}}
	first, err := d.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	d.LocalAddr = first.LocalAddr()
	_, noPort := d.Dial("tcp", l.Addr().String())
	_, refused := net.Dial("tcp", pgtest.FreePort(t).Address())
	addressNotLocal := &net.OpError{Op: "listen", Err: os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)}
	for err, want := range map[error]bool{noPort: true, exhaustiontest.ErrNoPorts: true, Explain(noPort): true, refused: false, addressNotLocal: false, nil: false} {
		if got := NoPorts(err); got != want || Caused(err) {
			t.Errorf("NoPorts(%v) = %v and Caused = %v, want %v and false", err, got, Caused(err), want)
		}
		if got := fmt.Sprint(Explain(err)); (strings.Count(got, "ip_local_port_range") == 1) != want {
			t.Errorf("Explain(%v) = %s, want the ports named once: %t", err, got, want)
		}
	}
}

// TestMissingIPv6IsNoLackOfPorts dials in a new network namespace, which has no address.
func TestMissingIPv6IsNoLackOfPorts(t *testing.T) {
	runtime.LockOSThread() // The thread ends with the test.
	if err := syscall.Unshare(syscall.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	if _, err := net.Dial("tcp", "[::1]:5432"); !errors.Is(err, syscall.EADDRNOTAVAIL) || NoPorts(err) {
		t.Errorf("NoPorts(%v) = %t, want false for %v", err, NoPorts(err), syscall.EADDRNOTAVAIL)
	}
}

func TestDescriptorBudgetLeavesAReserve(t *testing.T) {
	for limit, want := range map[Descriptors]int{256: 32, 1024: 128, 262144: 200} {
		if got := int(limit) - limit.ForServers() - ports*limit.ForPort(); got != want {
			t.Errorf("with a limit of %d, full pools and ports leave %d descriptors, want %d", limit, got, want)
		}
	}
}
