package vip

import (
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

const (
	vip4, text4 = "10.77.0.100", "10.77.0.100/24"
	vip6, text6 = "fd00::100", "fd00::100/64"
)

var (
	eth4 = Config{Address: text4, Interface: "eth0"}
	eth6 = Config{Address: text6, Interface: "eth0"}
)

// TestHoldsWhileWanted checks, for IPv4 and IPv6, that an address is acquired, keeps its connections across
// renewals, and is removed as soon as it is no longer wanted.
func TestHoldsWhileWanted(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ address, text string }{{vip4, text4}, {vip6, text6}} {
		t.Run(c.address, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, client := l.host("h1", 11), l.host("c", 50)
			m := h1.run(Config{Address: c.text, Interface: "eth0"})
			never(t, 200*time.Millisecond, "an address that nobody wants is held", func() bool { return h1.has(c.address) })
			m.tell("keep", c.text)
			took := timeUntil(t, "the address is on the interface", func() bool { return h1.has(c.address) })
			t.Logf("taken after %s", took)
			await.True(t, "Held is reported", func() bool { return m.link().Held })
			await.True(t, "vip_held is 1", func() bool { return m.metric("pgproxy_vip_held") == 1 })
			var a netlink.Addr
			await.True(t, "the address is on the interface", func() bool {
				all := h1.addrs(c.address)
				if len(all) > 0 {
					a = all[0]
				}
				return len(all) > 0
			})
			if ones, bits := a.Mask.Size(); ones != bits || a.ValidLft > 2 || a.PreferedLft != 0 || a.Flags&unix.IFA_F_DEPRECATED == 0 {
				t.Errorf("on the interface is %v, lifetime %d, preferred %d, flags %#x", a, a.ValidLft, a.PreferedLft, a.Flags)
			}
			if c.address == vip6 && a.Flags&(unix.IFA_F_TENTATIVE|unix.IFA_F_DADFAILED) != 0 {
				t.Errorf("flags %#x: the kernel's duplicate detection is at work", a.Flags)
			}
			var renewals atomic.Int64
			h1.events(c.address, func(u netlink.AddrUpdate) {
				if u.NewAddr {
					renewals.Add(1)
				}
			})
			conn := client.dial(c.address, h1.listen())
			await.True(t, "renewed for longer than the kernel would keep it", func() bool {
				if got := echo(t, conn, "ping"); got != "ping" {
					t.Fatalf("echo is %q", got)
				}
				return renewals.Load() > int64(lifetime/renewEvery)
			})
			if n := m.logged("virtual IP released") - m.pauses(); n != 0 {
				t.Errorf("a renewed address was given up %d times", n)
			}
			m.tell("want", c.text, "0s")
			gone := timeUntil(t, "an unwanted address is removed", func() bool { return !h1.has(c.address) })
			t.Logf("removed after %s", gone)
			await.True(t, "Held is not reported any more", func() bool { return !m.link().Held })
		})
	}
}

// TestReleasesWhenLeaseEnds checks that the address is released when its lease expires, although no event
// signals that.
func TestReleasesWhenLeaseEnds(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	m := h1.run(eth4)
	var told time.Time
	await.True(t, "given up", func() bool {
		if m.logged("virtual IP released", "the lease ended or the address was reassigned") > 0 {
			return true
		}
		if time.Since(told) > 10*time.Second { // retry: a pause at the end of the lease logs a different reason
			m.tell("want", text4, "3s")
			told = time.Now()
		}
		return false
	})
	if m.logged("virtual IP acquired") == 0 || h1.has(vip4) {
		t.Errorf("it was not taken, or is still there:\n%s", m.log.String())
	}
}

// TestKernelTakesAddressAway checks that the kernel removes the address of a killed or frozen process, and
// that a process that resumes without a lease does not renew it.
func TestKernelTakesAddressAway(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text, address string
		signal        syscall.Signal
	}{
		{text4, vip4, syscall.SIGKILL},
		{text6, vip6, syscall.SIGKILL},
		{text4, vip4, syscall.SIGSTOP},
		{text6, vip6, syscall.SIGSTOP},
	} {
		t.Run(fmt.Sprint(c.signal, " ", c.address), func(t *testing.T) {
			t.Parallel()
			h1 := newLAN(t).host("h1", 11)
			m := h1.run(Config{Address: c.text, Interface: "eth0"})
			var renewals atomic.Int64
			h1.events(c.address, func(u netlink.AddrUpdate) {
				if u.NewAddr {
					renewals.Add(1)
				}
			})
			const lease = 3 * time.Second
			var told time.Time
			var before int64
			await.True(t, "the address is taken and renewed", func() bool {
				if time.Since(told) > lease { // the lease ended before the member could use it
					m.tell("want", c.text, lease.String())
					told, before = time.Now(), renewals.Load()
				}
				return renewals.Load() >= before+3
			})
			over := time.Now().Add(lease) // latest possible end of the lease
			m.signal(c.signal)
			gone := timeUntil(t, "the kernel has removed the address", func() bool { return !h1.has(c.address) })
			t.Logf("gone %s after %s", gone, c.signal)
			if c.signal != syscall.SIGSTOP {
				return
			}
			never(t, time.Until(over), "back", func() bool { return h1.has(c.address) })
			before = renewals.Load()
			m.signal(syscall.SIGCONT)
			never(t, time.Second, "set by a process whose lease has run out", func() bool { return renewals.Load() != before })
			await.True(t, "the end is reported", func() bool { return !m.link().Held })
			m.tell("keep", c.text)
			await.True(t, "taken with a new lease", func() bool { return h1.has(c.address) })
		})
	}
}

// TestPauseWithinALease checks that a process that was paused until its address expired does not acquire it
// again under the old lease, however long that lease lasts. Another member may hold the address by then, and
// its clients would lose their connections.
func TestPauseWithinALease(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	m := h1.run(Config{Address: text4, Interface: "eth0"})
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return h1.has(vip4) })
	m.tell("want", text4, "1h")
	m.tell("given", "yes")
	await.True(t, "it knows its lease", func() bool { return m.logged("learns that it was given") > 0 })
	m.signal(syscall.SIGSTOP)
	await.True(t, "the kernel has removed the address", func() bool { return !h1.has(vip4) })
	m.signal(syscall.SIGCONT)
	await.True(t, "the pause is noticed", func() bool { return m.pauses() > 0 })
	never(t, time.Second, "taken by the lease of before", func() bool { return h1.has(vip4) })
	m.tell("want", text4, "1h")
	await.True(t, "taken with a new lease", func() bool { return h1.has(vip4) })
}

// TestNeverSourceAddress checks that the host's outgoing connections never use the virtual IP as their
// source, regardless of the order of addresses on the interface.
func TestNeverSourceAddress(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, server := l.host("h1", 11), l.host("s", 50)
	port := server.listen()
	routes := func() {
		ip(t, "-n", h1.ns, "route", "replace", "10.99.0.0/16", "via", "10.77.0.50")
		ip(t, "-n", h1.ns, "route", "replace", "10.98.0.0/16", "dev", "eth0")
	}
	routes()
	ip(t, "-n", server.ns, "addr", "add", "10.99.0.1/32", "dev", "lo")
	ip(t, "-n", server.ns, "addr", "add", "10.98.0.1/32", "dev", "lo")
	m := h1.run(eth4, eth6)
	m.tell("keep", text4)
	m.tell("keep", text6)
	check := func() {
		t.Helper()
		await.True(t, "taken", func() bool { return h1.has(vip4) && h1.has(vip6) })
		for to, want := range map[string]string{"10.77.0.50": "10.77.0.11", "10.99.0.1": "10.77.0.11", "10.98.0.1": "10.77.0.11", "fd00::50": "fd00::11"} {
			from, _, _ := net.SplitHostPort(echo(t, h1.dial(to, port), "who"))
			if from = strings.TrimPrefix(from, "::ffff:"); from != want {
				t.Errorf("a connection to %s comes from %s, want %s", to, from, want)
			}
		}
	}
	check()
	// Add the host's own addresses again, so that they come after the virtual IP.
	ip(t, "-n", h1.ns, "addr", "del", "10.77.0.11/24", "dev", "eth0")
	ip(t, "-n", h1.ns, "addr", "del", "fd00::11/64", "dev", "eth0")
	await.True(t, "the virtual address is there, alone", func() bool { return h1.has(vip4) && !h1.has("10.77.0.11") })
	ip(t, "-n", h1.ns, "addr", "add", "10.77.0.11/24", "dev", "eth0")
	ip(t, "-n", h1.ns, "addr", "add", "fd00::11/64", "dev", "eth0", "nodad")
	routes()
	check()
}

// TestLeavesRoutesAlone checks that the host's own routes do not expire with the virtual IP.
func TestLeavesRoutesAlone(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	routes := func() string { return ip(t, "-n", h1.ns, "-4", "route") + ip(t, "-n", h1.ns, "-6", "route") }
	before := routes()
	m := h1.run(eth4, eth6)
	m.tell("keep", text4)
	m.tell("keep", text6)
	await.True(t, "taken", func() bool { return h1.has(vip4) && h1.has(vip6) })
	m.signal(syscall.SIGKILL)
	await.True(t, "gone", func() bool { return !h1.has(vip4) && !h1.has(vip6) })
	if after := routes(); after != before {
		t.Errorf("routes before:\n%s\nafter:\n%s", before, after)
	}
}

func TestCarrier(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, client := l.host("h1", 11), l.host("c", 50)
	m := h1.run(eth4)
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return m.link().Held })
	if m.link().Hardware != h1.hardware {
		t.Errorf("hardware %q, want %q", m.link().Hardware, h1.hardware)
	}
	port := h1.listen()
	h1.carrier(false) // disconnect the link
	took := timeUntil(t, "lost carrier is reported", func() bool { return !m.link().Carrier })
	await.True(t, "the address is removed", func() bool { return !h1.has(vip4) })
	t.Logf("lost carrier reported after %s", took)
	h1.carrier(true)
	await.True(t, "taken again", func() bool { return m.link().Carrier && h1.has(vip4) })
	echo(t, client.dial(vip4, port), "ping")

	ip(t, "-n", h1.ns, "link", "set", "eth0", "down")
	await.True(t, "interface down is reported", func() bool { return !m.link().Carrier && !m.link().Held })
	ip(t, "-n", h1.ns, "link", "set", "eth0", "up")
	await.True(t, "taken again", func() bool { return h1.has(vip4) })

	// After a change of the MAC address, neighbors must learn the new one and connections must survive.
	conn := client.dial(vip4, port)
	echo(t, conn, "ping")
	ip(t, "-n", h1.ns, "link", "set", "eth0", "address", "02:00:00:00:77:01")
	await.True(t, "the neighbour learns the new hardware address", func() bool { return client.neighbour(vip4) == "02:00:00:00:77:01" })
	echo(t, conn, "pong")
	await.True(t, "the new hardware address is reported", func() bool { return m.link().Hardware == "02:00:00:00:77:01" })

	ip(t, "-n", h1.ns, "link", "del", "eth0")
	await.True(t, "a missing interface is reported", func() bool { return !m.link().Carrier && !m.link().Held })
	await.True(t, "a missing interface is logged", func() bool { return m.logged("level=ERROR", "eth0", "no such interface") == 1 })
	ip(t, "-n", h1.ns, "link", "add", "eth0", "type", "veth", "peer", "name", "p-h1", "netns", l.Name()+"-switch")
	ip(t, "-n", l.Name()+"-switch", "link", "set", "p-h1", "master", "br0", "up")
	ip(t, "-n", h1.ns, "link", "set", "eth0", "up")
	await.True(t, "taken on the new interface", func() bool { return h1.has(vip4) })
}

func TestGateway(t *testing.T) {
	t.Parallel()
	for _, gw := range []string{"10.77.0.1", "fd00::1"} {
		t.Run(gw, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, router := l.host("h1", 11), l.host("gw", 1)
			cfg := eth4
			if strings.Contains(gw, ":") {
				cfg = eth6
			}
			// the first gateway never responds
			cfg.Check = []string{strings.Replace(gw, "1", "9", 1)[:len(gw)-1] + "254", gw}
			if gw == "10.77.0.1" {
				cfg.Check[0] = "10.77.0.254"
			}
			m := h1.run(cfg)
			await.True(t, "the gateway answers", func() bool { return m.link().Gateway })
			never(t, 1500*time.Millisecond, "a gateway that answers is called unreachable", func() bool { return !m.link().Gateway })
			begin := time.Now()
			router.carrier(false)
			await.True(t, "the gateway is unreachable", func() bool { return !m.link().Gateway })
			took := time.Since(begin)
			if took < time.Second {
				t.Errorf("unreachable after %s: one miss was enough", took)
			}
			t.Logf("unreachable after %s", took)
			router.carrier(true)
			await.True(t, "the gateway answers again", func() bool { return m.link().Gateway })
			// Another machine takes over the gateway's address.
			ip(t, "-n", router.ns, "link", "set", "eth0", "address", "02:00:00:00:77:02")
			never(t, 3500*time.Millisecond, "a new hardware address makes the gateway unreachable", func() bool { return !m.link().Gateway })
		})
	}
}

func TestNoGatewayToAsk(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	if m := h1.run(eth4); !m.link().Gateway {
		t.Error("no gateway to ask is reported as none reachable")
	}
}

// TestCleansUp checks that leftover addresses are removed at startup and that none remain after shutdown.
func TestCleansUp(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	ip(t, "-n", h1.ns, "addr", "add", vip4+"/32", "dev", "eth0", "valid_lft", "60", "preferred_lft", "0")
	ip(t, "-n", h1.ns, "addr", "add", vip6+"/64", "dev", "eth0", "valid_lft", "60", "preferred_lft", "0", "nodad")
	ip(t, "-n", h1.ns, "addr", "add", "10.77.0.101/24", "dev", "eth0", "valid_lft", "60", "preferred_lft", "0")
	m := h1.run(eth4, eth6)
	if h1.has(vip4) || h1.has(vip6) {
		t.Error("an address of an earlier run is still there")
	}
	if !h1.has("10.77.0.101") || !h1.has("10.77.0.11") {
		t.Error("an address that is none of ours was removed")
	}
	m.tell("keep", text4)
	m.tell("keep", text6)
	await.True(t, "taken", func() bool { return h1.has(vip4) && h1.has(vip6) })
	m.stop()
	if h1.has(vip4) || h1.has(vip6) {
		t.Error("an address is still there after the end")
	}
}

func TestPermanentAddressIsTheOperators(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	ip(t, "-n", h1.ns, "addr", "add", text4, "dev", "eth0")
	m := h1.start("-all,+net_admin,+net_raw", eth4)
	select {
	case <-m.ended:
	case <-time.After(patience):
		t.Fatal("starts although the address is configured permanently")
	}
	if want := "virtual IP 10.77.0.100 is configured permanently on interface eth0"; m.logged(want) != 1 {
		t.Errorf("want %q, got:\n%s", want, m.log.String())
	}
	if !h1.has(vip4) {
		t.Error("the operator's address was removed")
	}
}

// TestARPIgnore checks that arp_ignore 1, which load balancer manuals recommend, is harmless. With arp_ignore
// 3, the kernel does not answer for the address, and pgproxy must log a warning.
func TestARPIgnore(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, client := l.host("h1", 11), l.host("c", 50)
	set := func(level string) {
		h1.inside(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/eth0/arp_ignore", []byte(level), 0o644) })
	}
	set("1")
	m := h1.run(eth4)
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return h1.has(vip4) })
	echo(t, client.dial(vip4, h1.listen()), "ping")
	if m.logged("arp_ignore") != 0 {
		t.Errorf("a warning although the address can be reached:\n%s", m.log.String())
	}
	m.stop()
	set("3")
	m = h1.run(eth4)
	// The log arrives on a different pipe than the status that run waits for.
	await.True(t, "a warning", func() bool { return m.logged("level=WARN", "arp_ignore", text4) == 1 })
}

func TestMissingCapabilities(t *testing.T) {
	t.Parallel()
	for _, caps := range []string{"-all", "-all,+net_admin", "-all,+net_raw"} {
		t.Run(caps, func(t *testing.T) {
			t.Parallel()
			h1 := newLAN(t).host("h1", 11)
			m := h1.start(caps, eth4)
			await.True(t, "said at start", func() bool { return m.logged("CAP_NET_ADMIN and CAP_NET_RAW") == 1 })
			m.tell("keep", text4)
			await.True(t, "said when the address cannot be taken", func() bool { return m.logged("CAP_NET_ADMIN and CAP_NET_RAW", text4) == 1 })
			never(t, time.Second, "repeated", func() bool { return m.logged("CAP_NET_ADMIN and CAP_NET_RAW", text4) > 1 || h1.has(vip4) })
		})
	}
}

// TestHandOver assigns the address to several members in turn, and checks that each former holder ends up
// without it.
func TestHandOver(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	hosts := []*node{l.host("h1", 11), l.host("h2", 12)}
	client := l.host("c", 50)
	var members []*member
	for _, h := range hosts {
		members = append(members, h.run(eth4))
	}
	for _, m := range members {
		m.tell("hardware", hosts[0].hardware, hosts[1].hardware)
	}
	var worst time.Duration
	for i := range 6 {
		from, to := i%2, (i+1)%2
		members[from].tell("want", text4, "0s")
		members[to].tell("keep", text4)
		took := timeUntil(t, "the client follows", func() bool {
			if client.neighbour(vip4) == "" {
				client.inside(func() error { // creates the client's first ARP cache entry
					c, err := net.DialTimeout("tcp", vip4+":1", 100*time.Millisecond)
					if err == nil {
						c.Close()
					}
					return nil
				})
			}
			return client.neighbour(vip4) == hosts[to].hardware && !hosts[from].has(vip4) && hosts[to].has(vip4)
		})
		worst = max(worst, took)
	}
	t.Logf("a hand-over took at most %s", worst)
}
