package watchdog

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// spare is the prefix of the addresses and the hosts of the second network. The first has no prefix.
const spare = "spare-"

// onTwoNetworks returns three stopped members that each have an address on two networks.
func onTwoNetworks(t *testing.T) *group {
	g := newGroup(t, "h1", "h2", "h3")
	for i := range g.cfg.Members {
		m := &g.cfg.Members[i]
		m.OtherAddresses = AddressList(spare + m.Address)
		g.network.alias(spare+m.Address, m.Address, spare)
	}
	return g
}

// unplug disconnects the member from one network.
func (m *member) unplug(network string) {
	for name := range m.g.members {
		m.g.network.cut(network+m.name, network+name)
	}
}

// linksIn returns the addresses of the member's links that are in the given state.
func (m *member) linksIn(state string) string {
	var addresses []string
	for _, l := range m.Links() {
		if l.State == state {
			addresses = append(addresses, l.Address)
		}
	}
	return strings.Join(addresses, " ")
}

// undisturbed fails the test if, within the duration d, a member loses its lease or its leader.
func (g *group) undisturbed(leader *member, d time.Duration) {
	g.t.Helper()
	term := leader.node.Load().raft.CurrentTerm()
	for began := time.Now(); time.Since(began) < d; time.Sleep(2 * time.Millisecond) {
		for _, m := range g.running() {
			if m.Left("a") <= 0 || nameOf(m.leaderAddress()) != leader.name || m.node.Load().raft.CurrentTerm() != term {
				g.t.Fatalf("after %v, %s has a lease for %v and the leader %q", time.Since(began), m.name, m.Left("a"), m.leaderAddress())
			}
		}
	}
}

// TestOneNetworkLost takes the networks away in turn, from one member or from all, at different moments between
// two checks. No member may lose its lease or its leader.
func TestOneNetworkLost(t *testing.T) {
	for _, who := range []string{"leader", "follower", "all"} {
		t.Run(who, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := onTwoNetworks(t)
				leader := g.lease()
				victims := map[string][]*member{"leader": {leader}, "follower": g.followers(leader)[:1], "all": g.running()}[who]
				for i, network := range []string{"", spare, "", spare} {
					g.undisturbed(leader, time.Duration(11*i)*time.Millisecond)
					for _, m := range victims {
						m.unplug(network)
					}
					g.undisturbed(leader, 1200*time.Millisecond)
					down := strings.Fields(victims[0].linksIn(cluster.LinkDown))
					if len(down) != 2 || slices.ContainsFunc(down, func(a string) bool { return strings.HasPrefix(a, spare) != (network == spare) }) {
						t.Errorf("without the network %q, these links are down: %q", network, down)
					}
					g.followers(leader)[0].propose(configure("a", "b", fmt.Sprint("c", i)))
					g.network.heal()
					g.until("all links are up", func() bool {
						return !slices.ContainsFunc(g.running(), func(m *member) bool { return m.linksIn(cluster.LinkDown) != "" })
					})
				}
			})
		})
	}
}

// TestCommandIsNotRepeated checks that an operator's command survives a short failure of its link, and that a
// long failure ends it without sending it a second time.
func TestCommandIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := onTwoNetworks(t)
		var calls atomic.Int32
		failsFor := make(chan time.Duration, 1)
		h1, h2 := g.members["h1"], g.members["h2"]
		h2.deps.Operate = func(context.Context, string, json.RawMessage) (json.RawMessage, error) {
			calls.Add(1)
			select {
			case d := <-failsFor:
				h2.unplug("")
				time.AfterFunc(d, g.network.heal)
			default:
			}
			return json.RawMessage("{}"), nil
		}
		g.lease()
		for i, d := range []time.Duration{300 * time.Millisecond, 2 * time.Second} {
			failsFor <- d
			err := h1.caller.call(t.Context(), h2.node.Load().address, "operate", operateRequest{Order: json.RawMessage("{}")}, &struct{}{})
			time.Sleep(d)
			if (err == nil) != (d < linkTimeout) || int(calls.Load()) != i+1 {
				t.Errorf("a failure of %v: %v, %d calls in all", d, err, calls.Load())
			}
		}
	})
}

// TestLinksThatNeverWorked checks that a dead spare link is reported even if it has not worked since the start,
// unless the member has no address on that network, and that an address of another member is not used.
func TestLinksThatNeverWorked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := onTwoNetworks(t)
		h1, h2, h3 := g.members["h1"], g.members["h2"], g.members["h3"]
		g.cfg.member("h3").OtherAddresses = ""
		h3.unplug(spare)
		g.network.alias(spare+"h2:9000", "h1:9000", spare)
		leader := g.lease()
		g.undisturbed(leader, 3*time.Second)
		if down, unused := h3.linksIn(cluster.LinkDown), h3.linksIn(cluster.LinkUnused); down != "" || unused != "spare-h1:9000 spare-h2:9000" {
			t.Errorf("on the member with one address, %q are down and %q unused", down, unused)
		}
		if down := h2.linksIn(cluster.LinkDown); down != "" {
			t.Errorf("on h2, %q are down", down)
		}
		got := leader.Reports()[h1.name].MemberLinks[1]
		if got.To != "h2" || got.State != cluster.LinkDown || got.Why != "another member responds" || got.For < 2*time.Second {
			t.Errorf("the address that leads to another member: %+v", got)
		}
	})
}

// TestAddAtNewAddress checks that a member is added at the given address although the files have another one.
func TestAddAtNewAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		moved := g.followers(leader)[0]
		if err := moved.stop(); err != nil {
			t.Fatal(err)
		}
		if err := leader.Remove(t.Context(), moved.name); err != nil {
			t.Fatal(err)
		}
		moved.dir = memoryDir(t)
		moved.tune = func(c *Config) {
			c.Members = slices.Clone(c.Members)
			c.member(moved.name).Address = "h9:9000"
		}
		moved.start()
		g.until("it listens", func() bool { return moved.node.Load() != nil })
		if err := leader.Add(t.Context(), moved.name, "h9:9000", false); err != nil {
			t.Fatal(err)
		}
		moved.leases("a")
	})
}

// TestReloadKeepsTheLinks checks that a reload without changes leaves each link as it is.
func TestReloadKeepsTheLinks(t *testing.T) {
	members := []Member{{Name: "h1", Address: "h1:1"}, {Name: "h2", Address: "h2:1", OtherAddresses: "h2:2"}, {Name: "h3", Address: "h3:1"}}
	ls := &links{self: "h1"}
	ls.configure(members)
	before := slices.Clone(ls.mu.all)
	if ls.configure(members); !slices.Equal(ls.mu.all, before) {
		t.Errorf("the links are %v, want %v", ls.mu.all, before)
	}
}

// TestDialEndsWithoutItsRequest checks that a dial to a member that never completes the handshake is given up.
func TestDialEndsWithoutItsRequest(t *testing.T) {
	bounded := make(chan bool, 1)
	client := newCallClient(func(ctx context.Context, _, _, _ string) (net.Conn, error) {
		_, ok := ctx.Deadline()
		bounded <- ok
		return nil, net.ErrClosed
	})
	c := &caller{repeatable: client, unrepeatable: client, lastTakeover: func() string { return "" }}
	if err := c.call(t.Context(), serverAddress("h2", "h2:1"), "stopping", struct{}{}, &struct{}{}); err == nil || !<-bounded {
		t.Errorf("the call returned %v, want the error of a dial with a deadline", err)
	}
}
