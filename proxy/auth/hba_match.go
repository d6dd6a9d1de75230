package auth

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// Directory provides the external lookups that some HBA rules need, such as role membership and DNS. A lookup
// runs only if a connection reaches a rule that needs it.
type Directory struct {
	// Groups returns the role itself and all roles that it is a direct or indirect member of. Being a
	// superuser does not imply membership. If Groups is nil, a rule that needs it causes an error.
	Groups func(ctx context.Context, user string) ([]string, error)
	// Refusal returns the error with which the servers reject the monitor role, or "" if they accept it. It
	// may be nil.
	Refusal func() string
	// Unverified reports whether the certificate of a server currently fails verification. It may be nil.
	Unverified func() bool
	// Restoring reports whether pgproxy restore has stopped the servers. It may be nil.
	Restoring func() bool
	// Nearby reports whether the built-in rules admit an address as part of a member's network. It must not block, and may
	// be nil.
	Nearby func(netip.Addr) bool
	// Resolver looks up host names. If it is nil, net.DefaultResolver is used.
	Resolver Resolver
	// Authorities holds the CAs for verifying LDAP servers. If it is nil, the system's CAs are used.
	Authorities *x509.CertPool
	// Certificates records the certificates of LDAP servers. It may be nil.
	Certificates *certfile.Watch
}

func (d Directory) resolver() Resolver {
	if d.Resolver == nil {
		return net.DefaultResolver
	}
	return d.Resolver
}

// Resolver is the subset of net.Resolver that HBA rules need.
type Resolver interface {
	LookupAddr(ctx context.Context, addr string) (names []string, err error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupSRV(ctx context.Context, service, proto, name string) (canonical string, records []*net.SRV, err error)
}

// hbaLookup matches one connection against the HBA rules. It caches the results of role membership and host
// name lookups for later rules.
type hbaLookup struct {
	hba     *HBA
	ctx     context.Context
	conn    ConnInfo
	addr    netip.Addr
	current Present
	dir     Directory

	nonBlocking  bool     // if true, fail with errWouldBlock instead of doing a lookup
	groups       []string // the role's memberships; nil until they are looked up
	host         string   // verified host name of addr; empty if it has none
	hostResolved bool     // true after the host name lookup was attempted
	err          error    // error from a required lookup; if set, no rule matches
}

// errWouldBlock ends a nonblocking hbaLookup that reaches a rule that needs an external lookup.
var errWouldBlock = errors.New("an HBA rule cannot be checked without waiting for an external lookup")

// errRoleUnknown means that a rule depends on the role's attributes or memberships, and no server could
// supply them.
var errRoleUnknown = fmt.Errorf("look up the role's privileges: %w", ErrNoServer)

// visit returns an hbaLookup, which matches the connection c against the rules. now holds what a server has
// just reported about the client's role, if anything.
func (h *HBA) visit(ctx context.Context, c ConnInfo, now Present, dir Directory) *hbaLookup {
	return &hbaLookup{hba: h, ctx: ctx, conn: c, current: now, dir: dir}
}

// rule returns the first rule that matches the connection, or an implicit reject rule if none does. It
// returns an error if a rule depends on information that is unavailable.
func (v *hbaLookup) rule() (Rule, error) {
	// The address is normalized here instead of in the constructor, HBA.visit. That keeps the constructor
	// small enough to inline, so that a nonblocking hbaLookup needs no heap allocation.
	v.addr = v.conn.Remote.Unmap().WithZone("")
	found, passed := Rule{Method: MethodReject, Implicit: true}, v.hba.entries
	for i := range v.hba.entries {
		e := &v.hba.entries[i]
		if e.transport.matches(v.conn) && v.matchAddress(e.address) && v.matchNames(e) {
			found, passed = e.rule, passed[:i]
			break
		}
		if v.err != nil {
			break
		}
	}
	if found.Method == MethodReject && v.err == nil && v.lacksListing(passed) {
		found.Hint, found.Advice = unlistedHint, v.hba.listed.advice(v.addr)
	}
	if v.err != nil {
		return Rule{}, v.err
	}
	return found, nil
}

// matchNames reports whether a line matches the client's database and role. A line that admits ListedNetworks matches no
// privileged role, so that the key means the same in a file as in the built-in rules.
func (v *hbaLookup) matchNames(e *entry) bool {
	return slices.ContainsFunc(e.databases, v.matchDatabase) && slices.ContainsFunc(e.users, v.matchUser) &&
		(e.address.kind != addressListed || e.rule.Method == MethodReject || !v.matchUser(nameMatch{kind: namePrivileged}))
}

// WantCertificates returns an error for each rule that requires a client certificate. It is meant for
// configurations without listen.tls.client_ca_file, in which pgproxy never requests one.
func (h *HBA) WantCertificates() []error {
	var out []error
	for _, e := range h.entries {
		if e.rule.ClientCert != ClientCertNone {
			out = append(out, fmt.Errorf("%s:%d: this line requires a client certificate, but listen.tls.client_ca_file is not set, so no client can log in with it", e.rule.File, e.rule.Line))
		}
	}
	return out
}

// abortIfNonBlocking reports whether external lookups are forbidden. If so, it also sets v.err to
// errWouldBlock.
func (v *hbaLookup) abortIfNonBlocking() bool {
	if v.nonBlocking {
		v.err = errWouldBlock
	}
	return v.nonBlocking
}

func (v *hbaLookup) matchDatabase(m nameMatch) bool {
	// A physical replication connection matches only the keyword "replication", and that keyword matches no
	// other connection.
	if v.conn.Replication != (m.kind == nameReplication) {
		return false
	}
	switch m.kind {
	case nameAll, nameReplication:
		return true
	case nameSameUser:
		return v.conn.Database == v.conn.User
	case nameSameRole:
		return v.memberOf(v.conn.Database)
	case nameExact:
		return m.name == v.conn.Database
	case nameRegex:
		return m.regex.MatchString(v.conn.Database)
	case nameUnknown, nameMember, namePgproxyRole, namePrivileged:
	}
	return false
}

func (v *hbaLookup) matchUser(m nameMatch) bool {
	switch m.kind {
	case nameAll:
		return true
	case nameExact:
		return m.name == v.conn.User
	case nameRegex:
		return m.regex.MatchString(v.conn.User)
	case nameMember:
		return v.memberOf(m.name)
	case namePgproxyRole:
		return m.name == v.conn.User && !v.current.Super
	case namePrivileged:
		if !v.current.Known {
			v.err = errRoleUnknown
		}
		return v.current.Super || v.current.Replicates || v.current.ReadsVerifiers
	case nameUnknown, nameSameUser, nameSameRole, nameReplication:
	}
	return false
}

// memberOf reports whether the client's role is a member of the given role, like is_member in PostgreSQL's
// hba.c.
func (v *hbaLookup) memberOf(role string) bool {
	if v.abortIfNonBlocking() {
		return false
	}
	if v.groups == nil && v.err == nil {
		if v.dir.Groups == nil {
			v.err = errRoleUnknown
			return false
		}
		groups, err := v.dir.Groups(v.ctx, v.conn.User)
		if err != nil {
			v.err = err
			return false
		}
		v.groups = append([]string{}, groups...)
	}
	return slices.Contains(v.groups, role)
}

func (v *hbaLookup) matchAddress(m addressMatch) bool {
	switch m.kind {
	case addressNone, addressAll:
		return true
	case addressRange:
		return sameUnderMask(v.addr, m.base, m.mask)
	case addressName:
		return v.matchHost(m.name)
	case addressListed:
		return slices.ContainsFunc(v.hba.listed.Networks, func(n netip.Prefix) bool { return n.Contains(v.addr) })
	case addressSameHost, addressSameNet, addressNearby:
		if m.kind == addressNearby && v.dir.Nearby != nil && v.dir.Nearby(v.addr) {
			return true
		}
		if v.abortIfNonBlocking() {
			return false
		}
		// As in PostgreSQL, the rule does not match if the interfaces cannot be listed.
		prefixes, err := v.hba.interfaces()
		if err != nil {
			return false
		}
		for _, p := range prefixes {
			own := p.Addr().Unmap().WithZone("")
			if own == v.addr {
				return true
			}
			if m.kind != addressSameHost && netip.PrefixFrom(own, p.Bits()).Contains(v.addr) {
				return true
			}
		}
	}
	return false
}

// matchHost reports whether the client's host name matches want, like PostgreSQL's check_hostname. The name
// from the reverse lookup must also resolve back to the client's address, because the owner of an address can
// give it any name. If a lookup fails, the rule does not match.
func (v *hbaLookup) matchHost(want string) bool {
	if v.abortIfNonBlocking() {
		return false
	}
	if !v.hostResolved {
		resolver := v.dir.resolver()
		v.hostResolved = true
		names, err := resolver.LookupAddr(v.ctx, v.addr.String())
		if err != nil || len(names) == 0 {
			return false
		}
		name := strings.TrimSuffix(names[0], ".")
		addrs, err := resolver.LookupNetIP(v.ctx, "ip", name)
		if err != nil || !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return a.Unmap().WithZone("") == v.addr }) {
			return false
		}
		v.host = strings.ToLower(name)
	}
	want = strings.ToLower(want)
	if strings.HasPrefix(want, ".") {
		return strings.HasSuffix(v.host, want)
	}
	return v.host != "" && v.host == want
}

// sameUnderMask reports whether a and base have the same address family and are equal in all bits that are
// set in mask.
func sameUnderMask(a, base, mask netip.Addr) bool {
	x, y, m := a.AsSlice(), base.AsSlice(), mask.AsSlice()
	if len(x) != len(y) || len(x) != len(m) {
		return false
	}
	for i := range x {
		x[i] &= m[i]
		y[i] &= m[i]
	}
	return bytes.Equal(x, y)
}

// hostInterfaces lists the addresses of this host's interfaces.
func hostInterfaces() ([]netip.Prefix, error) {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list interface addresses: %w", err)
	}
	var out []netip.Prefix
	for _, a := range addrs {
		ipnet, ok := a.(*net.IPNet)
		if !ok {
			continue
		}
		ip, ok := netip.AddrFromSlice(ipnet.IP)
		if !ok {
			continue
		}
		ones, _ := ipnet.Mask.Size()
		out = append(out, netip.PrefixFrom(ip.Unmap(), ones))
	}
	return out, nil
}
