package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// A listening is the meaning of a server's listen_addresses for the pooler, which must not be reachable for more clients.
type listening struct {
	local        string // address at which pgproxy connects to the server
	host         string // host in pgproxy's listen.address
	onlyLoopback bool
	closed       string // the IP version on which the server does not listen, as a network; empty if it is unknown
	notes        []string
}

func parseListening(setting string) (l listening, err error) {
	var all4, all6 bool
	var others []string
	for item := range strings.SplitSeq(setting, ",") {
		item = strings.Trim(strings.TrimSpace(item), `"`)
		ip, _ := netip.ParseAddr(item) // A host name yields the zero Addr.
		switch {
		case item == "*":
			all4, all6 = true, true
		case ip.IsUnspecified():
			all4, all6 = all4 || ip.Is4(), all6 || ip.Is6()
		case item == "localhost":
			l.local = "127.0.0.1"
		case ip.IsLoopback():
			l.local = cmp.Or(l.local, item)
		case item != "":
			others = append(others, item)
		}
	}
	switch l.host = "*"; {
	case all4 && all6:
		l.local = "127.0.0.1"
	case all4:
		l.local, l.closed = "127.0.0.1", "::/0"
	case all6:
		l.local, l.closed = "::1", "0.0.0.0/0"
	case len(others) > 0:
		l.local, l.host = cmp.Or(l.local, others[0]), others[0]
		l.notes = []string{fmt.Sprintf("the server listens only on '%s', so pgproxy listens only on %s, unless --config sets listen.address", setting, l.host)}
	case l.local == "":
		return l, errors.New("the server accepts no TCP connections, which pgproxy needs; set listen_addresses to 'localhost', and restart it")
	default:
		l.onlyLoopback = true
		l.notes = []string{fmt.Sprintf("the server listens only on '%s', so its rules admit no other host", setting)}
	}
	return l, nil
}

// narrow returns the server's rules without the clients that cannot reach the server.
func (l listening) narrow(ctx context.Context, rules []auth.Line) (narrowed []auth.Line) {
	for _, rule := range rules {
		switch {
		case admitsOtherHosts(rule) && l.onlyLoopback:
			narrowed = append(narrowed, forLoopback(ctx, rule)...)
		case admitsOtherHosts(rule) && l.closed != "":
			narrowed = append(narrowed, withoutVersion(rule, l.closed)...)
		default:
			narrowed = append(narrowed, rule)
		}
	}
	return narrowed
}

// forLoopback returns a copy of the rule for each loopback address that it matches.
func forLoopback(ctx context.Context, rule auth.Line) (copies []auth.Line) {
	all := []string{"all"}
	probe, err := auth.ServerRules([]auth.Line{{Type: "host", Databases: all, Users: all, Address: rule.Address, Method: "trust"}})
	if err != nil {
		return []auth.Line{rule} // The derivation cannot read the address either, and makes this a reject rule.
	}
	for _, rule.Address = range []string{"127.0.0.1/32", "::1/128"} {
		if probe.MethodFor(ctx, auth.ConnInfo{Remote: netip.MustParsePrefix(rule.Address).Addr()}) == auth.MethodTrust {
			copies = append(copies, rule)
		}
	}
	return copies
}

// withoutVersion returns rules that admit the clients of a rule, except those in closed, which is a whole IP version.
func withoutVersion(rule auth.Line, closed string) []auth.Line {
	first, _, _ := strings.Cut(strings.Replace(rule.Address, " ", "/", 1), "/")
	switch ip, err := netip.ParseAddr(first); {
	case rule.Address == "all":
		rule.Address = map[string]string{"::/0": "0.0.0.0/0", "0.0.0.0/0": "::/0"}[closed]
	case err != nil: // samenet and a host name can stand for both versions.
		return []auth.Line{{Type: rule.Type, Databases: rule.Databases, Users: rule.Users, Address: closed, Method: "reject"}, rule}
	case netip.MustParsePrefix(closed).Contains(ip):
		return nil
	}
	return []auth.Line{rule}
}

// checkOwnLogins returns an error if the server's rules would refuse pgproxy's own role at address, or open it to more clients
// than the superuser. It returns a warning for the plan if they would refuse the logins for some clients.
// The pooler adds no rule, because that would admit other programs too.
func checkOwnLogins(ctx context.Context, a *access, address string) ([]string, error) {
	lines, err := auth.ReadLines(strings.NewReader(a.text), a.file)
	if err != nil {
		return nil, err
	}
	rules, err := auth.ServerRules(lines)
	if err != nil {
		return nil, nil // The last step then shows whether pgproxy can log in.
	}
	to, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	from := to.AddrPort().Addr().Unmap()
	works := func(user, database string) bool {
		c := auth.ConnInfo{Remote: from, User: user, Database: database, TLS: a.found.Settings["ssl"] == "on"}
		method := rules.MethodFor(ctx, c)
		if c.TLS = false; method == auth.MethodReject { // With the mode prefer, pgproxy tries again without TLS.
			method = rules.MethodFor(ctx, c)
		}
		return slices.Contains([]auth.Method{auth.MethodSCRAM, auth.MethodTrust}, method)
	}
	role := a.cfg.Monitor.User
	if _, found := rules.TrustsOnly(ctx, role, a.found.Superuser, a.cfg.Monitor.Database); found {
		return nil, fmt.Errorf("a trust rule would let others log in as the role %s, which can read the password verifiers; add the lines "+
			"\"local all %[1]s reject\" and \"host all %[1]s all scram-sha-256\" at the top of %s, and reload the server", role, a.file)
	}
	advice := fmt.Sprintf("add the line \"host all all %s scram-sha-256\" at the top of %s, and reload the server", netip.PrefixFrom(from, from.BitLen()), a.file)
	switch {
	case !works(role, a.cfg.Monitor.Database):
		return nil, fmt.Errorf("the server would refuse the password of the role %s from %s; %s", role, from, advice)
	case !works(auth.OtherName, auth.OtherName+"_database"):
		return []string{fmt.Sprintf("WARNING: pgproxy logs in for its clients from %s, from where the server admits only some; for the others, %s", from, advice)}, nil
	}
	return nil, nil
}
