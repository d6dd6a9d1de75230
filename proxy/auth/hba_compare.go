package auth

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// ServerRules returns rules that admit and refuse the same clients as a server's lines. Their methods are reject, trust,
// scram-sha-256 for the lines that check the role's password, and ldap for all others. It fails for names and addresses that
// pgproxy cannot read.
func ServerRules(lines []Line) (*HBA, error) {
	var text strings.Builder
	for _, l := range lines {
		if len(l.Databases) == 0 || len(l.Users) == 0 {
			continue
		}
		switch {
		case l.Method == "reject", l.Method == "trust":
			l.Options = nil
		case slices.Contains([]string{"scram-sha-256", "md5", "password"}, l.Method) && len(l.Options) == 0:
			l.Method = "scram-sha-256"
		default:
			l.Method, l.Options = "ldap", []string{"ldapserver=localhost", `ldapprefix=""`}
		}
		text.WriteString(l.String() + "\n")
	}
	return ParseHBA(strings.NewReader(text.String()), "pg_hba.conf")
}

// MethodFor returns the method for a client whose role has no privileges and is a member of no other. It resolves no host name
// except localhost.
func (h *HBA) MethodFor(ctx context.Context, c ConnInfo) Method {
	own := func(_ context.Context, user string) ([]string, error) { return []string{user}, nil }
	rule, _ := h.visit(ctx, c, Present{Known: true}, Directory{Groups: own, Resolver: onlyLocalhost{}}).rule() // These lookups cannot fail.
	return rule.Method
}

// onlyLocalhost is a Resolver that asks no name server.
type onlyLocalhost struct{}

func (onlyLocalhost) LookupAddr(context.Context, string) ([]string, error) {
	return []string{"localhost"}, nil
}

func (onlyLocalhost) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	return []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}, nil
}

func (onlyLocalhost) LookupSRV(context.Context, string, string, string) (string, []*net.SRV, error) {
	return "", nil, errors.ErrUnsupported
}

// OtherName stands for the roles and databases that no rule names.
const OtherName = "any_other"

// Wider returns a client on another host that h admits and the server's rules refuse. It ignores the clients for which counts
// is false, and those that the server also refuses when pgproxy logs in for them as via. It tries the names and the edges of
// the networks in both rules until ctx ends, so it can miss a difference between regular expressions or host names.
func (h *HBA) Wider(ctx context.Context, server *HBA, via ConnInfo, counts func(ConnInfo) bool) (ConnInfo, bool) {
	own, _ := h.interfaces() // Without them, samenet matches nothing.
	fixed := func(rules HBA) *HBA {
		rules.interfaces = func() ([]netip.Prefix, error) { return own, nil }
		return &rules
	}
	h, server = fixed(*h), fixed(*server)
	addresses, users, databases := samples(slices.Concat(h.entries, server.entries), slices.Concat(own, h.listed.Networks))
	addresses = slices.DeleteFunc(addresses, func(a netip.Addr) bool {
		return !a.IsGlobalUnicast() || slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr() == a })
	})
	admits := func(rules *HBA, c ConnInfo) bool { return rules.MethodFor(ctx, c) != MethodReject }
	for _, user := range users {
		for _, database := range databases {
			via.User, via.Database = user, database
			if !admits(server, via) {
				continue
			}
			for _, address := range addresses {
				for _, tls := range []bool{true, false} {
					if c := (ConnInfo{Remote: address, TLS: tls, User: user, Database: database}); counts(c) && admits(h, c) && !admits(server, c) {
						return c, true
					}
				}
			}
			if ctx.Err() != nil {
				return ConnInfo{}, false
			}
		}
	}
	return ConnInfo{}, false
}

// TrustsOnly returns a connection to database on which the rules admit user without a password, but not other.
func (h *HBA) TrustsOnly(ctx context.Context, user, other, database string) (ConnInfo, bool) {
	own, _ := h.interfaces() // Without them, samenet matches nothing.
	addresses, _, _ := samples(h.entries, own)
	tries := []ConnInfo{{Local: true}}
	for _, address := range append(addresses, netip.AddrFrom4([4]byte{127, 0, 0, 1})) {
		tries = append(tries, ConnInfo{Remote: address}, ConnInfo{Remote: address, TLS: true})
	}
	for _, c := range tries {
		c.Database = database
		trusts := func(name string) bool { c.User = name; return h.MethodFor(ctx, c) == MethodTrust }
		if !trusts(other) && trusts(user) {
			return c, true
		}
	}
	return ConnInfo{}, false
}

// samples returns the names that the lines have, and addresses on both sides of each edge of their networks and of the given ones.
func samples(lines []entry, networks []netip.Prefix) (addresses []netip.Addr, users, databases []string) {
	users, databases = []string{OtherName}, []string{OtherName, OtherName + "_database"}
	add := func(all *[]string, names []nameMatch) {
		for _, m := range names {
			if (m.kind == nameExact || m.kind == nameMember) && !slices.Contains(*all, m.name) {
				*all = append(*all, m.name)
			}
		}
	}
	edges := func(base netip.Addr, mask []byte) {
		first, last := base.AsSlice(), base.AsSlice()
		for i := range first {
			first[i], last[i] = first[i]&mask[i], last[i]|^mask[i]
		}
		low, _ := netip.AddrFromSlice(first)
		high, _ := netip.AddrFromSlice(last)
		if low == high {
			addresses = append(addresses, low.Prev(), low, low.Next())
		} else { // No host has the first or the last address.
			addresses = append(addresses, low.Next(), high.Prev(), low.Prev().Prev(), high.Next().Next())
		}
	}
	for _, n := range networks {
		edges(n.Addr(), net.CIDRMask(n.Bits(), n.Addr().BitLen()))
	}
	for _, e := range lines {
		add(&users, e.users)
		if add(&databases, e.databases); e.address.kind == addressRange {
			edges(e.address.base, e.address.mask.AsSlice())
		}
	}
	return append(addresses, netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")), users, databases
}
