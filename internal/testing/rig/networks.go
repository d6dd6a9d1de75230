package rig

import (
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// These are the first three octets of the addresses on the networks that Options.Networks adds.
const (
	HeartbeatSubnet   = "10.79.0"
	ReplicationSubnet = "10.78.0"
)

// addNetworks connects the hosts that have a server to a heartbeat network (eth1) and a replication network
// (eth2).
func (c *Cluster) addNetworks() error {
	for i, subnet := range []string{HeartbeatSubnet, ReplicationSubnet} {
		lab, err := netlab.New()
		if err != nil {
			return err
		}
		c.networks = append(c.networks, lab)
		for _, h := range c.Servers() {
			cable, err := h.Net.Attach(lab, fmt.Sprint("eth", i+1), h.IPOn(subnet)+"/24")
			if err != nil {
				return err
			}
			h.Cables = append(h.Cables, cable)
		}
	}
	return nil
}

// IPOn returns the host's address on the network with the given first three octets.
func (h *Host) IPOn(subnet string) string { return subnet + h.IP[strings.LastIndex(h.IP, "."):] }

// hasNetworks reports whether the host is on the heartbeat and the replication network.
func (h *Host) hasNetworks() bool { return h.c.o.Networks && h.HasServer }

// MemberAddress returns the first address of the host's member.
func (h *Host) MemberAddress() string {
	if h.hasNetworks() {
		return fmt.Sprint(h.IPOn(HeartbeatSubnet), ":", watchdogPort)
	}
	return h.CommonAddress()
}

// CommonAddress returns the member's address on the clients' network, which a witness can reach too.
func (h *Host) CommonAddress() string { return fmt.Sprint(h.IP, ":", watchdogPort) }

// StatusAddress returns the address of the member's status port.
func (h *Host) StatusAddress() string { return fmt.Sprint(h.IP, ":", metricsPort) }

// memberAddresses returns the address keys of the host's entry in watchdog.members.
func (h *Host) memberAddresses() string {
	if !h.hasNetworks() {
		return fmt.Sprintf(`address: "%s:%d"`, h.listedAs(), watchdogPort)
	}
	return fmt.Sprintf(`address: %q, other_addresses: ["%s:%d"]`, h.MemberAddress(), h.IP, watchdogPort)
}

// backendAddresses returns the address keys of the host's entry in backends.
func (h *Host) backendAddresses() string {
	keys := fmt.Sprintf(`address: "%s:%d"`, h.listedAs(), ServerPort)
	if h.hasNetworks() {
		keys += fmt.Sprintf(`, replication_address: "%s:%d"`, h.IPOn(ReplicationSubnet), ServerPort)
	}
	return keys
}
