package vip

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// Mode selects how a virtual IP is configured and announced.
type Mode string

// These are the ways to configure a virtual IP. ModeLayer2 adds the address to the interface and announces
// it. ModeLayer3 only adds it, and ModeHooks leaves all the work to the up and down commands.
const (
	ModeLayer2 Mode = "layer2"
	ModeLayer3 Mode = "layer3"
	ModeHooks  Mode = "hooks"
)

// Role selects which clients a virtual IP is for.
type Role string

// These are the roles of a virtual IP.
const (
	RolePrimary Role = "primary" // for all clients
	RoleStandby Role = "standby" // for read-only clients; held on a standby's host
	// RoleReplication is for WAL receivers that connect directly to PostgreSQL. The address is held on the
	// primary's host.
	RoleReplication Role = "replication"
)

// Fallback selects what happens to a virtual IP for reads while no standby is available.
type Fallback string

// These are the values of Fallback.
const (
	FallbackPrimary Fallback = "primary"
	FallbackNone    Fallback = "none" // no member holds the address
)

// Config is one entry in the `vip` section of the configuration.
type Config struct {
	Address   string   `yaml:"address"` // with prefix length, such as 10.77.0.100/24
	Interface string   `yaml:"interface"`
	Mode      Mode     `yaml:"mode"`     // empty means layer2
	Role      Role     `yaml:"role"`     // empty means primary
	Fallback  Fallback `yaml:"fallback"` // empty means primary
	// Check lists gateways on the interface's network segment. A member that reaches none of them should not
	// hold the address if another member reaches one.
	Check []string `yaml:"check"`
	Up    []string `yaml:"up"`   // command and arguments to run after acquiring the address
	Down  []string `yaml:"down"` // command and arguments to run after releasing the address
}

// prefix returns Address in parsed form. It panics if Address is invalid.
func (c *Config) prefix() netip.Prefix { return netip.MustParsePrefix(c.Address) }

// Validate calls addError for each error in the entry, with the key relative to the entry. It does not check
// that the interface exists.
func (c *Config) Validate(addError func(key, format string, args ...any)) {
	var addr netip.Addr
	if c.Address == "" {
		addError("address", "missing")
	} else if prefix, err := netip.ParsePrefix(c.Address); err != nil {
		addError("address", "want an address with a prefix length, such as 10.0.0.5/24, got %q", c.Address)
	} else {
		addr = prefix.Addr()
		if why := unusableReason(prefix); why != "" {
			addError("address", "%q %s", c.Address, why)
		}
	}
	switch {
	case c.Interface == "":
		addError("interface", "missing")
	case len(c.Interface) > 15 || strings.ContainsAny(c.Interface, "/ \t\n:"):
		// These are Linux's rules for interface names (IFNAMSIZ and dev_valid_name).
		addError("interface", "%q is not a valid interface name", c.Interface)
	}
	switch c.Mode {
	case "", ModeLayer2, ModeLayer3:
	case ModeHooks:
		if len(c.Up) == 0 {
			addError("mode", "hooks requires an up command")
		}
	default:
		addError("mode", "want one of layer2, layer3, hooks, got %q", c.Mode)
	}
	switch c.Role {
	case "", RolePrimary, RoleStandby, RoleReplication:
	default:
		addError("role", "want one of primary, standby, replication, got %q", c.Role)
	}
	switch {
	case c.Fallback != "" && c.Fallback != FallbackPrimary && c.Fallback != FallbackNone:
		addError("fallback", "want one of primary, none, got %q", c.Fallback)
	case c.Fallback != "" && c.Role != RoleStandby:
		addError("fallback", "needs role: standby")
	}
	for i, text := range c.Check {
		gateway, err := netip.ParseAddr(text)
		key := fmt.Sprintf("check[%d]", i)
		switch {
		case err != nil || gateway.Zone() != "" || gateway.IsUnspecified() || gateway.IsMulticast():
			addError(key, "want the address of a gateway such as 10.0.0.1, got %q", text)
		case addr.IsValid() && gateway.Is4() != addr.Is4():
			addError(key, "%q is not in the same address family as %q", text, c.Address)
		case gateway == addr:
			addError(key, "%q is the virtual IP itself", text)
		}
	}
	for key, argv := range map[string][]string{"up": c.Up, "down": c.Down} {
		if len(argv) > 0 && argv[0] == "" {
			addError(key, "the command is empty")
		}
	}
}

// unusableReason returns why p cannot be a virtual IP, or "" if it can.
func unusableReason(p netip.Prefix) string {
	a := p.Addr()
	switch {
	case a.Is4In6():
		return "is an IPv4-mapped IPv6 address; write it as IPv4"
	case a.IsUnspecified():
		return "is unspecified"
	case a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "is a multicast or broadcast address"
	case a.IsLoopback():
		return "is a loopback address"
	case a.Is6() && a.IsLinkLocalUnicast():
		return "is link-local, so clients would have to specify an interface to use it"
	case p.Bits() == 0:
		return "has a prefix of length 0"
	case a.Is4() && p.Bits() < 31 && a == p.Masked().Addr():
		return "is the address of its network, not of a host"
	case a.Is4() && p.Bits() < 31 && !p.Contains(a.Next()):
		return "is the broadcast address of its network"
	}
	return ""
}

// validate checks all entries, including for duplicate addresses, and returns the errors joined.
func validate(all []Config) error {
	var errs []error
	seen := make(map[netip.Addr]int)
	for i := range all {
		all[i].Validate(func(key, format string, args ...any) {
			errs = append(errs, fmt.Errorf("vip[%d].%s: "+format, append([]any{i, key}, args...)...))
		})
		if p, err := netip.ParsePrefix(all[i].Address); err == nil {
			if j, dup := seen[p.Addr()]; dup {
				errs = append(errs, fmt.Errorf("vip[%d].address: %q is already used by vip[%d]", i, p.Addr(), j))
			}
			seen[p.Addr()] = i
		}
	}
	return errors.Join(errs...)
}

// hasNeighbors reports whether ARP or neighbor discovery is used for this address on interface p.
func (c *Config) hasNeighbors(p iface) bool {
	return !p.noNeighbors && c.Mode != ModeLayer3 && c.Mode != ModeHooks
}
