//go:build !race

package watchdog

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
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

// TestAddressesChangeByReload moves all members to another network without a restart. A mistyped address on
// the way must disconnect no member.
func TestAddressesChangeByReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		reload := func(prefix string) {
			var members []Member
			for _, m := range g.cfg.Members {
				members = append(members, Member{Name: m.Name, Address: prefix + m.Address})
			}
			for _, m := range g.running() {
				m.Configure(&Config{Members: members, Bootstrap: true})
			}
			g.undisturbed(leader, 1500*time.Millisecond)
		}
		reload("mistyped-")
		if down := leader.linksIn(cluster.LinkDown); strings.Count(down, "mistyped-") != 2 {
			t.Errorf("these links are down: %q", down)
		}
		for _, m := range g.cfg.Members {
			g.network.alias(spare+m.Address, m.Address, spare)
		}
		reload(spare)
		for _, m := range g.running() {
			m.unplug("")
		}
		g.undisturbed(leader, 2*time.Second)
		g.until("the cluster has the new addresses", func() bool {
			return !slices.ContainsFunc(leader.Status(t.Context()).Members, func(m MemberStatus) bool { return !strings.HasPrefix(m.Address, spare) })
		})
	})
}
