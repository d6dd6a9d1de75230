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
)

// Directory answers what rules ask about a client beyond what it says itself. It is asked only when a
// connection comes to a rule that wants to know.
type Directory struct {
	// Groups returns the roles that a role is a member of, directly or not, and the role itself. A superuser
	// is a member only where it was made one. nil: nobody knows.
	Groups func(ctx context.Context, user string) ([]string, error)
	// Refusal returns what the servers say to the monitor role, or "" if they let it in. It may be nil.
	Refusal func() string
	// Resolver looks up host names; nil: net.DefaultResolver.
	Resolver Resolver
	// Authorities are who LDAP servers have their certificates from; nil: those that the system trusts.
	Authorities *x509.CertPool
}

func (d Directory) resolver() Resolver {
	if d.Resolver == nil {
		return net.DefaultResolver
	}
	return d.Resolver
}

// Resolver is the part of net.Resolver that rules need.
type Resolver interface {
	LookupAddr(ctx context.Context, addr string) (names []string, err error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupSRV(ctx context.Context, service, proto, name string) (canonical string, records []*net.SRV, err error)
}

// visit is one connection on its way through the rules. What was looked up for one rule counts for those
// that follow.
type hbaLookup struct {
	hba     *HBA
	ctx     context.Context
	conn    ConnInfo
	addr    netip.Addr
	current Present
	dir     Directory

	nonBlocking  bool     // what has to be looked up is an error
	groups       []string // nil: not asked for
	host         string   // the name of addr; "": it has none
	hostResolved bool     // host was looked up
	err          error    // why it cannot be told who the client is; no rule holds then
}

// errLookUp ends a visit that is to be prompt.
var errWouldBlock = errors.New("a rule depends on something that has to be looked up")

// errRoleUnknown says that no server tells what a role is.
var errRoleUnknown = fmt.Errorf("look up what the role may do: %w", ErrNoServer)

// visit begins to match a connection. now is what is known of its role.
func (h *HBA) visit(ctx context.Context, c ConnInfo, now Present, dir Directory) *hbaLookup {
	return &hbaLookup{hba: h, ctx: ctx, conn: c, current: now, dir: dir}
}

// rule returns the first rule for the connection. The error tells that a rule depends on something that
// nobody can be asked about.
func (v *hbaLookup) rule() (Rule, error) {
	v.addr = v.conn.Remote.Unmap().WithZone("") // not in HBA.visit, which is inlined so that a prompt visit stays on the stack
	for i := range v.hba.entries {
		e := &v.hba.entries[i]
		matches := e.transport.matches(v.conn) && v.matchAddress(e.address) &&
			slices.ContainsFunc(e.databases, v.matchDatabase) && slices.ContainsFunc(e.users, v.matchUser)
		if v.err != nil {
			return Rule{}, v.err
		}
		if matches {
			return e.rule, nil
		}
	}
	return Rule{Method: MethodReject, Implicit: true}, nil
}

// WantCertificates names each rule that only a client certificate meets: without listen.tls.client_ca_file
// nobody is asked for one.
func (h *HBA) WantCertificates() []error {
	var out []error
	for _, e := range h.entries {
		if e.rule.ClientCert != ClientCertNone {
			out = append(out, fmt.Errorf("%s:%d: listen.tls.client_ca_file is not set: nobody gets in by this line", e.rule.File, e.rule.Line))
		}
	}
	return out
}

// mustNotWait reports that nothing may be looked up, and ends the visit then.
func (v *hbaLookup) abortIfNonBlocking() bool {
	if v.nonBlocking {
		v.err = errWouldBlock
	}
	return v.nonBlocking
}

func (v *hbaLookup) matchDatabase(m nameMatch) bool {
	// Physical replication has no database, so only its own word matches.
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

// memberOf tells if the client's role is a member of another one (PostgreSQL, is_member of hba.c).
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
	case addressSameHost, addressSameNet:
		if v.abortIfNonBlocking() {
			return false
		}
		// Without the list nothing matches, as in PostgreSQL.
		prefixes, err := v.hba.interfaces()
		if err != nil {
			return false
		}
		for _, p := range prefixes {
			own := p.Addr().Unmap().WithZone("")
			if own == v.addr {
				return true
			}
			if m.kind == addressSameNet && netip.PrefixFrom(own, p.Bits()).Contains(v.addr) {
				return true
			}
		}
	}
	return false
}

// matchHost tells if the client's address has that name, and the name that address: whoever owns an address
// may give it any name (PostgreSQL, check_hostname). Where that cannot be looked up the rule does not hold.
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

// sameUnderMask tells if a and base are of one family and equal where mask has ones.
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
