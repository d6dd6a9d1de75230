package vip

import (
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestKeepsThroughSilence checks that an address outlasts the lease, the carrier and a pause, until it is given up.
func TestKeepsThroughSilence(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	m := h1.run(eth4)
	m.tell("tolerate", "1h")
	m.tell("want", text4, "0")
	never(t, 3*probeWait, "taken without a lease", func() bool { return h1.has(vip4) })
	m.tell("want", text4, "1h")
	await.True(t, "taken", func() bool { return m.link().Held })
	m.tell("want", text4, "0")
	h1.carrier(false)
	await.True(t, "the lost carrier is reported", func() bool { return !m.link().Carrier })
	m.signal(syscall.SIGSTOP)
	await.True(t, "the kernel has removed the address", func() bool { return !h1.has(vip4) })
	m.signal(syscall.SIGCONT)
	await.True(t, "the address is back", func() bool { return h1.has(vip4) })
	if n := m.logged("virtual IP released"); n > 0 {
		t.Errorf("the address was released %d times, want it kept", n)
	}
	m.tell("tolerate", "1ms")
	await.True(t, "given up", func() bool { return !m.link().Held && !h1.has(vip4) })
}

// TestReassignmentEndsSessions checks that sessions end with a move of their address, even if it has left the interface
// earlier. No client can reach them anymore, so they would keep their locks.
func TestReassignmentEndsSessions(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	m := h1.run(eth4)
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return m.link().Held })
	h1.carrier(false)
	await.True(t, "released", func() bool { return !m.link().Held })
	m.tell("reassign", text4)
	await.True(t, "the sessions end", func() bool { return m.logged("ends its sessions") == 1 })
}
