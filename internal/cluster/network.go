package cluster

import "time"

// MemberLink is the state of the link from the reporting member to one address of another member.
type MemberLink struct {
	To      string        `json:"to"`
	Address string        `json:"address"`
	State   string        `json:"state"`         // LinkUp, LinkDown or LinkUnused
	For     time.Duration `json:"for,omitempty"` // how long the link has been down
	Why     string        `json:"why,omitempty"` // why the link is down; a fixed phrase, never an error message
	// Ended is true if the member's port refuses connections, and its host has closed the last one. A firewall can
	// refuse connections too, but closes no idle one.
	Ended bool `json:"ended,omitempty"`

	Blockage Blockage `json:"blockage,omitzero"`
}

// The states of a MemberLink.
const (
	LinkUp   = "up"
	LinkDown = "down"
	// LinkUnused means that the address is on a network that the reporting member is not connected to.
	LinkUnused = "unused"
)

// InterfaceFault describes a network interface that has no carrier, or whose gateways do not respond.
type InterfaceFault struct {
	Interface string `json:"interface"`
	// Gateways lists the hosts in vip.check that do not respond. It is empty if the carrier is missing.
	Gateways string        `json:"gateways,omitempty"`
	For      time.Duration `json:"for"`
}

// AddressFault describes a host name that no longer resolves, or a virtual IP whose clients the host could not answer.
type AddressFault struct {
	Kind   string        `json:"kind"`
	Detail string        `json:"detail"` // the host name, or the virtual IP with the cause and the remedy
	For    time.Duration `json:"for"`
}

// The kinds of an AddressFault, which are also the kinds of its findings.
const (
	NameUnresolved  = "name_unresolved"
	AddressUnrouted = "address_unrouted"
	AddressDetour   = "address_detour"
)
