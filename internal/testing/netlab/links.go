package netlab

import (
	"fmt"
	"net"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink"
)

// onPort calls f with the host's switch port, in the namespace of the switch.
func (h *Host) onPort(f func(port netlink.Link) error) error {
	return inNamespace(h.lab.namespace(switchName), func() error {
		port, err := netlink.LinkByName(h.port())
		if err != nil {
			return fmt.Errorf("find port of host %s: %w", h.Name, err)
		}
		return f(port)
	})
}

// Cut removes the host's port from the switch. No traffic passes, but the host still has a carrier, as if its
// switch had lost the uplink.
func (h *Host) Cut() error {
	return h.onPort(func(port netlink.Link) error {
		if err := netlink.LinkSetNoMaster(port); err != nil {
			return fmt.Errorf("cut host %s: %w", h.Name, err)
		}
		return nil
	})
}

// Heal undoes Cut, Carrier(false) and every CutFrom that involves the host.
func (h *Host) Heal() error {
	if err := h.Carrier(true); err != nil {
		return err
	}
	if err := h.rejoin(); err != nil {
		return err
	}
	return h.healFrom()
}

// rejoin undoes Cut.
func (h *Host) rejoin() error {
	return h.onPort(func(port netlink.Link) error {
		br, err := netlink.LinkByName(h.bridge())
		if err != nil {
			return fmt.Errorf("find bridge: %w", err)
		}
		if port.Attrs().MasterIndex == br.Attrs().Index {
			return nil
		}
		if err := netlink.LinkSetMaster(port, br); err != nil {
			return fmt.Errorf("heal host %s: %w", h.Name, err)
		}
		return nil
	})
}

// Throttle limits the host's bandwidth in each direction to the given kilobits per second. 0 removes the
// limit. Packets that would be queued for more than half a second are dropped.
func (h *Host) Throttle(kilobits int) error {
	args := func(device string) []string {
		if kilobits == 0 {
			return []string{"qdisc", "del", "dev", device, "root"}
		}
		return []string{"qdisc", "replace", "dev", device, "root", "tbf", "rate", fmt.Sprintf("%dkbit", kilobits), "burst", "10k", "latency", "500ms"}
	}
	throttle := func(device string) error {
		if out, err := exec.Command("tc", args(device)...).CombinedOutput(); err != nil {
			return fmt.Errorf("throttle host %s: %w: %s", h.Name, err, out)
		}
		return nil
	}
	if err := h.Do(func() error { return throttle(eth) }); err != nil {
		return err
	}
	return inNamespace(h.lab.namespace(switchName), func() error { return throttle(h.port()) })
}

// Linked reports whether the host is connected, that is, neither Cut nor Carrier(false) is in effect.
func (h *Host) Linked() (linked bool, err error) {
	err = h.onPort(func(port netlink.Link) error {
		linked = port.Attrs().MasterIndex != 0 && port.Attrs().Flags&net.FlagUp != 0
		return nil
	})
	return linked, err
}

// Carrier plugs in or unplugs the host's cable. While it is unplugged, eth0 has no carrier.
func (h *Host) Carrier(up bool) error {
	return h.onPort(func(port netlink.Link) error {
		set, what := netlink.LinkSetUp, "plug in"
		if !up {
			set, what = netlink.LinkSetDown, "pull"
		}
		if err := set(port); err != nil {
			return fmt.Errorf("%s cable of host %s: %w", what, h.Name, err)
		}
		return nil
	})
}

// Way is the direction of the traffic that CutFrom drops.
type Way uint8

// The directions for CutFrom.
const (
	WayUnknown Way = iota
	Both
	Out // drop packets from the host to the other host
	In  // drop packets from the other host to the host
)

// CutFrom stores pairs of switch ports in an nftables set, because nft can add and delete set elements by
// value.
const (
	cutTable = `add table bridge lab
add set bridge lab cut { type ifname . ifname; }
add chain bridge lab forward { type filter hook forward priority 0; }
flush chain bridge lab forward
add rule bridge lab forward iifname . oifname @cut drop
`
	cutPair = "add element bridge lab cut { %q . %q }\n"
)

// CutFrom makes the switch drop the traffic between the host and other, in the given direction. Between sites,
// packets from and to addresses that were added later, such as a virtual IP, still pass.
func (h *Host) CutFrom(other *Host, way Way) error {
	pairs := map[Way][][2]*Host{Both: {{h, other}, {other, h}}, Out: {{h, other}}, In: {{other, h}}}[way]
	if pairs == nil {
		return fmt.Errorf("cut host %s from %s: no way given", h.Name, other.Name)
	}
	if h.site != nil && h.site != other.site {
		for _, p := range pairs {
			h.site.router.cut(p[0].ip, p[1].ip)
		}
		return nil
	}
	rules := cutTable
	for _, p := range pairs {
		rules += fmt.Sprintf(cutPair, p[0].port(), p[1].port())
	}
	return h.lab.nft(rules)
}

// healFrom undoes every CutFrom that involves the host.
func (h *Host) healFrom() error {
	if h.site != nil {
		h.site.router.heal(h.ip)
	}
	out, err := h.lab.nftOutput("list", "sets", "bridge")
	if err != nil || !strings.Contains(out, "set cut") {
		return err
	}
	var rules strings.Builder
	for line := range strings.SplitSeq(strings.NewReplacer(",", "\n", "{", "\n", "}", "\n").Replace(out), "\n") {
		from, to, ok := strings.Cut(strings.TrimSpace(line), " . ")
		if ok && (strings.Trim(from, `"`) == h.port() || strings.Trim(to, `"`) == h.port()) {
			fmt.Fprintf(&rules, "delete element bridge lab cut { %s . %s }\n", from, to)
		}
	}
	if rules.Len() == 0 {
		return nil
	}
	return h.lab.nft(rules.String())
}

func (l *Lab) nft(rules string) error {
	return inNamespace(l.namespace(switchName), func() error {
		cmd := exec.Command("nft", "-f", "-")
		cmd.Stdin = strings.NewReader(rules)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("run nft (Debian: apt-get install nftables): %w: %s", err, strings.TrimSpace(string(out)))
		}
		return nil
	})
}

// nftOutput runs nft and returns its output. It returns "" if nft is not installed, because no rules can
// exist then.
func (l *Lab) nftOutput(args ...string) (out string, err error) {
	if _, err := exec.LookPath("nft"); err != nil {
		return "", nil
	}
	err = inNamespace(l.namespace(switchName), func() error {
		b, err := exec.Command("nft", args...).Output()
		out = string(b)
		if err != nil {
			return fmt.Errorf("run nft: %w", err)
		}
		return nil
	})
	return out, err
}
