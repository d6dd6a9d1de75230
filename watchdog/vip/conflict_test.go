package vip

import (
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestConflict checks that an address is not acquired until a foreign host stops claiming it, and that a
// claim by a member does not block it.
func TestConflict(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ address, text string }{{vip4, text4}, {vip6, text6}} {
		t.Run(c.address, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, other := l.host("h1", 11), l.host("x", 66)
			ip(t, "-n", other.ns, "addr", "add", c.text, "dev", "eth0", "nodad")
			m := h1.run(Config{Address: c.text, Interface: "eth0"})
			m.tell("keep", c.text)
			await.True(t, "the foreign host is reported", func() bool { return m.link().Foreign == other.hardware })
			never(t, 1500*time.Millisecond, "an address that a foreign host has is taken", func() bool { return h1.has(c.address) })
			await.True(t, "the conflict is counted and logged", func() bool {
				return m.metric("pgproxy_vip_conflicts_total") >= 1 && m.logged("address conflict: ", other.hardware) >= 1
			})
			ip(t, "-n", other.ns, "addr", "del", c.text, "dev", "eth0")
			await.True(t, "taken when the foreign host has left it", func() bool { return h1.has(c.address) })
			await.True(t, "the report is taken back", func() bool { return m.link().Foreign == "" })

			m.tell("want", c.text, "0s")
			await.True(t, "released", func() bool { return !h1.has(c.address) })
			ip(t, "-n", other.ns, "addr", "add", c.text, "dev", "eth0", "nodad")
			m.tell("hardware", strings.ToUpper(other.hardware))
			m.tell("keep", c.text)
			await.True(t, "taken over from a member", func() bool { return h1.has(c.address) })
			m.tell("want", c.text, "0s")
			m.tell("hardware", "02:00:00:00:00:01") // a shorter list must not turn known members into foreign hosts
			await.True(t, "released", func() bool { return !h1.has(c.address) })
			m.tell("keep", c.text)
			await.True(t, "taken over from a member", func() bool { return h1.has(c.address) })
			if got := m.link().Foreign; got != "" {
				t.Errorf("the member %s is called foreign", got)
			}
		})
	}
}

// TestAnswerThatIsReadLate checks that a process that was paused during a probe still reads the queued
// response. Otherwise it would take a foreign host's address.
func TestAnswerThatIsReadLate(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, other := l.host("h1", 11), l.host("x", 66)
	ip(t, "-n", other.ns, "addr", "add", text4, "dev", "eth0")
	socket := h1.claimant(vip4)
	if err := socket.sendRequest(netip.Addr{}, nil); err != nil {
		t.Fatal(err)
	}
	await.True(t, "the owner is heard", func() bool {
		owner, err := socket.readClaim(t.Context(), time.Now().Add(-time.Second))
		return err == nil && owner.String() == other.hardware
	})
}

// TestDefends checks that each claim by a foreign host is countered at once, so that no session breaks.
func TestDefends(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ address, text string }{{vip4, text4}, {vip6, text6}} {
		t.Run(c.address, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, client, other := l.host("h1", 11), l.host("c", 50), l.host("x", 66)
			m := h1.run(Config{Address: c.text, Interface: "eth0"})
			m.tell("hardware", h1.hardware)
			m.tell("keep", c.text)
			await.True(t, "taken", func() bool { return h1.has(c.address) })
			session := client.dial(c.address, h1.listen())
			stranger := other.claimant(c.address)
			for range defendBurst / 2 {
				if err := stranger.announce(); err != nil {
					t.Fatal(err)
				}
				took := timeUntil(t, "the client's entry is the holder again", func() bool {
					return client.neighbour(c.address) == h1.hardware
				})
				echo(t, session, "ping")
				t.Logf("answered after %s", took)
			}
			await.True(t, "the foreign host is reported", func() bool { return m.link().Foreign == other.hardware })
			if got := m.logged("virtual IP released") - m.pauses(); got != 0 {
				t.Errorf("given up %d times", got)
			}
		})
	}
}

// TestTakesOverInSpiteOfStranger checks that an address that a member has held is taken over even if a
// foreign host claims it.
func TestTakesOverInSpiteOfStranger(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ address, text string }{{vip4, text4}, {vip6, text6}} {
		t.Run(c.address, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, h2, other := l.host("h1", 11), l.host("h2", 12), l.host("x", 66)
			cfg := Config{Address: c.text, Interface: "eth0"}
			m1, m2 := h1.run(cfg), h2.run(cfg)
			m2.tell("hardware", h1.hardware, h2.hardware)
			m1.tell("keep", c.text)
			await.True(t, "taken", func() bool { return h1.has(c.address) })
			ip(t, "-n", other.ns, "addr", "add", c.text, "dev", "eth0", "nodad")
			// Wait for further announcements, because h2 may not have been listening for the first ones.
			never(t, announcements[3], "held by both", func() bool { return h2.has(c.address) })
			m1.signal(syscall.SIGKILL)
			m2.tell("keep", c.text)
			await.True(t, "taken over", func() bool { return h2.has(c.address) })
			await.True(t, "the foreign host is reported", func() bool { return m2.link().Foreign == other.hardware })
			if got := m2.logged("virtual IP released") - m2.pauses(); got != 0 {
				t.Errorf("given up %d times", got)
			}
		})
	}
}

// TestTakesOverFromSilentHolder checks that an address is taken over despite a foreign claim if it was
// assigned to a member before this process started, even though this process never saw that member's
// announcements.
func TestTakesOverFromSilentHolder(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, other := l.host("h1", 11), l.host("x", 66)
	ip(t, "-n", other.ns, "addr", "add", text4, "dev", "eth0")
	m := h1.run(eth4)
	m.tell("hardware", h1.hardware)
	m.tell("given", "yes")
	await.True(t, "the state is read", func() bool { return m.logged("learns that it was given") > 0 })
	m.tell("given", "no") // the address has just been reassigned to this member
	m.tell("keep", text4)
	await.True(t, "taken over", func() bool { return h1.has(vip4) })
	await.True(t, "the foreign host is reported", func() bool { return m.link().Foreign == other.hardware })
}

// TestFindsSilentTwin checks that a foreign host is detected if it configures the address later without
// announcing it.
func TestFindsSilentTwin(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, other := l.host("h1", 11), l.host("x", 66)
	m := h1.run(eth4)
	m.tell("hardware", h1.hardware)
	m.tell("keep", text4)
	await.True(t, "taken", func() bool { return h1.has(vip4) })
	ip(t, "-n", other.ns, "addr", "add", text4, "dev", "eth0")
	await.True(t, "the foreign host is reported", func() bool { return m.link().Foreign == other.hardware })
}

// TestOwnSecondInterface checks that this host's second interface on the same segment, which also answers for
// the address, is not mistaken for a foreign host.
func TestOwnSecondInterface(t *testing.T) {
	t.Parallel()
	h1 := newLAN(t).host("h1", 11)
	lab := strings.TrimSuffix(h1.ns, "h1")
	ip(t, "-n", h1.ns, "link", "add", "eth1", "type", "veth", "peer", "name", "second", "netns", lab+"switch")
	ip(t, "-n", lab+"switch", "link", "set", "second", "master", "br0", "up")
	ip(t, "-n", h1.ns, "link", "set", "eth1", "up")
	ip(t, "-n", h1.ns, "addr", "add", text4, "dev", "eth0")
	socket := h1.claimant(vip4)
	h1.inside(func() error {
		if err := socket.sendRequest(netip.Addr{}, nil); err != nil {
			return err
		}
		owner, err := socket.readClaim(t.Context(), time.Now().Add(200*time.Millisecond))
		if owner != nil {
			t.Errorf("%v is taken for a stranger", owner)
		}
		return err
	})
}

// TestAnnouncementMovesNeighbours checks that announcements move a neighbor from a frozen holder to the new
// one without a request from the neighbor.
func TestAnnouncementMovesNeighbours(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ address, text string }{{vip4, text4}, {vip6, text6}} {
		t.Run(c.address, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, h2, client := l.host("h1", 11), l.host("h2", 12), l.host("c", 50)
			cfg := Config{Address: c.text, Interface: "eth0"}
			m1, m2 := h1.run(cfg), h2.run(cfg)
			m1.tell("keep", c.text)
			await.True(t, "taken", func() bool { return h1.has(c.address) })
			echo(t, client.dial(c.address, h1.listen()), "ping")
			await.True(t, "the client's entry is the first holder", func() bool { return client.neighbour(c.address) == h1.hardware })
			m1.signal(syscall.SIGSTOP)
			m2.tell("hardware", h1.hardware, h2.hardware)
			m2.tell("keep", c.text)
			took := timeUntil(t, "the client's entry is the new holder", func() bool { return client.neighbour(c.address) == h2.hardware })
			t.Logf("the neighbour follows %s after the order", took)
			port := h2.listen()
			echo(t, client.dial(c.address, port), "ping")
			// A neighbor whose entry has reverted to the frozen holder must be corrected too.
			hw, _ := net.ParseMAC(h1.hardware)
			if err := client.NeighSet(&netlink.Neigh{LinkIndex: client.index, State: netlink.NUD_REACHABLE, IP: net.ParseIP(c.address), HardwareAddr: hw}); err != nil {
				t.Fatalf("set neighbour: %v", err)
			}
			await.True(t, "the refresh corrects the entry", func() bool { return client.neighbour(c.address) == h2.hardware })
		})
	}
}

// TestHandoverKeepsNeighbours checks that an old holder whose lease is still valid does not counter the new
// holder's announcements, which would draw the clients back.
func TestHandoverKeepsNeighbours(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		held     time.Duration
		lease    string
		announce int // packets to await from the new holder, two for each announcement
		refresh  int // packets allowed from the old holder's periodic announcements
	}{
		{3100 * time.Millisecond, "40ms", 8, 0}, // the old holder announces at 3 s, and not again before 5 s
		{formerHolderWindow + 500*time.Millisecond, "1s", 12, 2},
	} {
		t.Run(c.lease, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			h1, h2, client := l.host("h1", 11), l.host("h2", 12), l.host("c", 50)
			m1, m2 := h1.run(eth4), h2.run(eth4)
			m1.tell("hardware", h1.hardware, h2.hardware)
			m2.tell("hardware", h1.hardware, h2.hardware)
			m1.tell("keep", text4)
			await.True(t, "taken", func() bool { return h1.has(vip4) })
			never(t, c.held, "held by both", func() bool { return h2.has(vip4) })
			m1.tell("want", text4, c.lease)
			next := client.packets()
			m2.tell("keep", text4)
			for announced, old := 0, 0; announced < c.announce; {
				switch p := next(); {
				case p.sender != vip4:
				case p.senderHW == h2.hardware:
					announced++
				case announced > 0:
					if old++; old > c.refresh {
						t.Fatalf("a %s of the old holder came behind the new one's first", p.kind)
					}
				}
			}
			echo(t, client.dial(vip4, h2.listen()), "ping")
		})
	}
}

// TestAnnouncementForms checks that announcements are sent repeatedly, both as ARP requests and as replies.
func TestAnnouncementForms(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	h1, client := l.host("h1", 11), l.host("c", 50)
	next := client.packets()
	m := h1.run(eth4)
	m.tell("keep", text4)
	want := map[string]int{"probe": 1, "request": 4, "reply": 4} // minimum packet counts
	for len(want) > 0 {
		p := next()
		switch {
		case p.target != vip4:
			continue
		case p.sender == "0.0.0.0" && p.kind == "request":
			p.kind = "probe"
		case p.sender != vip4:
			continue
		case p.kind == "reply" && p.targetHW != p.senderHW:
			t.Errorf("reply to %s: Linux takes it for an ordinary one", p.targetHW)
		}
		if p.senderHW != h1.hardware {
			t.Errorf("%s from %s, want %s", p.kind, p.senderHW, h1.hardware)
		}
		if want[p.kind]--; want[p.kind] <= 0 {
			delete(want, p.kind)
		}
	}
}
