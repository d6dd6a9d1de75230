package vip

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// Mode says how an address is held.
type Mode string

// The modes; doc.go tells them apart.
const (
	ModeLayer2 Mode = "layer2"
	ModeLayer3 Mode = "layer3"
	ModeHooks  Mode = "hooks"
)

// Role says whose clients connect to an address.
type Role string

// The roles.
const (
	RolePrimary     Role = "primary"     // all
	RoleStandby     Role = "standby"     // those who only read: it is held where a standby is
	RoleReplication Role = "replication" // those who receive the log from PostgreSQL itself: it is held where the primary is
)

// Fallback says who serves the clients of an address for standbys while there is none.
type Fallback string

// The fallbacks.
const (
	FallbackPrimary Fallback = "primary"
	FallbackNone    Fallback = "none" // nobody holds the address
)

// Config is one entry of the section `vip`.
type Config struct {
	Address   string   `yaml:"address"` // with the length of its prefix: 10.77.0.100/24
	Interface string   `yaml:"interface"`
	Mode      Mode     `yaml:"mode"`     // "": layer2
	Role      Role     `yaml:"role"`     // "": primary
	Fallback  Fallback `yaml:"fallback"` // "": primary
	// Check are gateways of the interface's segment; a member that reaches none of
	// them should not hold the address while another does.
	Check []string `yaml:"check"`
	Up    []string `yaml:"up"`   // command and arguments, run when the address was taken
	Down  []string `yaml:"down"` // and when it was given up
}

// prefix returns what Address says; the Config must be valid.
func (c *Config) prefix() netip.Prefix { return netip.MustParsePrefix(c.Address) }

// Validate calls fault for everything that is wrong, with the key below the entry.
// Whether the interface exists is known only when it is used.
func (c *Config) Validate(addError func(key, format string, args ...any)) {
	var addr netip.Addr
	if c.Address == "" {
		addError("address", "missing")
	} else if prefix, err := netip.ParsePrefix(c.Address); err != nil {
		addError("address", "want an address with the length of its prefix such as 10.0.0.5/24, got %q", c.Address)
	} else {
		addr = prefix.Addr()
		if why := unusableReason(prefix); why != "" {
			addError("address", "%q %s", c.Address, why)
		}
	}
	switch {
	case c.Interface == "":
		addError("interface", "missing")
	case len(c.Interface) > 15 || strings.ContainsAny(c.Interface, "/ \t\n:"): // IFNAMSIZ, dev_valid_name of Linux
		addError("interface", "%q cannot be the name of an interface", c.Interface)
	}
	switch c.Mode {
	case "", ModeLayer2, ModeLayer3:
	case ModeHooks:
		if len(c.Up) == 0 {
			addError("mode", "hooks needs a command in up")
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
			addError(key, "%q is not of the family of %q", text, c.Address)
		case gateway == addr:
			addError(key, "%q is the virtual address itself", text)
		}
	}
	for key, argv := range map[string][]string{"up": c.Up, "down": c.Down} {
		if len(argv) > 0 && argv[0] == "" {
			addError(key, "the command is empty")
		}
	}
}

// unfit says why no member can hold that address; "" it can.
func unusableReason(p netip.Prefix) string {
	a := p.Addr()
	switch {
	case a.Is4In6():
		return "is an IPv4 address in IPv6's clothes; write it as IPv4"
	case a.IsUnspecified():
		return "is unspecified"
	case a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "is not the address of one host"
	case a.IsLoopback():
		return "is a loopback address"
	case a.Is6() && a.IsLinkLocalUnicast():
		return "is link-local; clients could use it only with an interface of theirs"
	case p.Bits() == 0:
		return "has a prefix of length 0"
	case a.Is4() && p.Bits() < 31 && a == p.Masked().Addr():
		return "is the address of its network, not of a host"
	case a.Is4() && p.Bits() < 31 && !p.Contains(a.Next()):
		return "is the broadcast address of its network"
	}
	return ""
}

// validate returns all faults of all entries.
func validate(all []Config) error {
	var errs []error
	seen := make(map[netip.Addr]int)
	for i := range all {
		all[i].Validate(func(key, format string, args ...any) {
			errs = append(errs, fmt.Errorf("vip[%d].%s: "+format, append([]any{i, key}, args...)...))
		})
		if p, err := netip.ParsePrefix(all[i].Address); err == nil {
			if j, dup := seen[p.Addr()]; dup {
				errs = append(errs, fmt.Errorf("vip[%d].address: %q is that of vip[%d] already", i, p.Addr(), j))
			}
			seen[p.Addr()] = i
		}
	}
	return errors.Join(errs...)
}

// hasNeighbours reports whether there are neighbours to probe and to tell.
func (c *Config) hasNeighbors(p iface) bool {
	return !p.noNeighbors && c.Mode != ModeLayer3 && c.Mode != ModeHooks
}
