package pgtest_test

import (
	"context"
	"errors"
	"net"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPortWhileProgramsStart checks that a server can listen on its reserved port while child processes are
// starting. Each child has a copy of the reserving socket until it calls exec.
func TestPortWhileProgramsStart(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var starting sync.WaitGroup
	defer starting.Wait()
	defer stop()
	for range 4 {
		starting.Go(func() {
			for ctx.Err() == nil {
				if err := exec.Command("true").Run(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 500 {
		l, err := net.Listen("tcp", pgtest.FreePort(t).Address())
		must(t, err)
		must(t, l.Close())
	}
}

// TestPortWithoutServer checks that a reserved port without a server refuses connections and is not assigned
// to another socket.
func TestPortWithoutServer(t *testing.T) {
	port := pgtest.FreePort(t)
	for _, when := range []string{"before the server", "after the server"} {
		if _, err := net.Dial("tcp", port.Address()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: dial: %v, want a refusal", when, err)
		}
		other := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port.Number}}
		if _, err := other.Dial("tcp", port.Address()); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("%s: a client from that port: %v, want it in use", when, err)
		}
		l, err := net.Listen("tcp", port.Address())
		must(t, err)
		must(t, l.Close())
	}
}
