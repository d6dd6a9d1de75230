package rig

import (
	"fmt"
	"os"

	"github.com/vishvananda/netlink"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

const stranger = "stranger"

// ClaimAddress simulates an address conflict. It connects a foreign host that has the virtual IP, announces
// it once, and responds to ARP requests for it.
func (c *Cluster) ClaimAddress() error {
	if c.stranger == nil {
		var err error
		if c.stranger, err = c.Hosts[0].network().Add(stranger, c.VIP+"/24"); err != nil {
			return err
		}
	}
	if err := c.stranger.Heal(); err != nil {
		return err
	}
	return announce(c.stranger)
}

// YieldAddress disconnects the host that ClaimAddress connected.
func (c *Cluster) YieldAddress() error { return c.stranger.Cut() }

// announce makes the host's kernel send gratuitous ARP for its addresses, by taking the interface down and
// up.
func announce(h *netlab.Host) error {
	return h.Do(func() error {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/all/arp_notify", []byte("1"), 0); err != nil {
			return fmt.Errorf("announce the addresses of %s: %w", h.Name, err)
		}
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return fmt.Errorf("announce the addresses of %s: %w", h.Name, err)
		}
		for _, set := range []func(netlink.Link) error{netlink.LinkSetDown, netlink.LinkSetUp} {
			if err := set(link); err != nil {
				return fmt.Errorf("announce the addresses of %s: %w", h.Name, err)
			}
		}
		return nil
	})
}
