//go:build !race

package watchdog

import (
	"testing"
	"testing/synctest"
)

// TestAddressInTheFileChanges checks that the cluster follows a change of a member's configured address. It
// is excluded from race builds, because hashicorp/raft reads a server's ID without the lock under which it
// updates the adjacent address. That race is harmless, but is occasionally reported.
func TestAddressInTheFileChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		moved := g.followers(leader)[0]
		for _, m := range g.running() {
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
		}
		g.cfg.member(moved.name).Address = "h9:9000"
		g.start()
		for _, m := range g.running() {
			m.leases("a")
			g.until(m.name+" knows the address", func() bool {
				s := m.node.Load().server(moved.node.Load().id)
				return s != nil && s.Address == moved.node.Load().address
			})
		}
	})
}
