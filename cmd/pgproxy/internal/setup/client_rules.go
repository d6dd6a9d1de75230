package setup

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// This file derives pgproxy's client rules from the rules of a server. The first matching rule applies in both, so
// a rule that pgproxy cannot follow becomes a reject rule for at least the same clients. No client then reaches a
// later rule that it did not reach on the server.

// clientRulesHeader begins a file with derived rules.
const clientRulesHeader = "# pgproxy's rules for clients, derived from pg_hba.conf by pgproxy init. The first matching line applies.\n"

// A derivation holds the facts that determine whether a rule means the same to pgproxy as to the server.
type derivation struct {
	monitor, replication string // role names; replication may be empty
	version              int    // major version of the server
	verifiesCertificates bool   // pgproxy can verify client certificates as the server does
	// listed is the rule for auth.networks. Its Type is empty if there is none.
	listed auth.Line
}

// A carriedRule is the result for one rule of the server.
type carriedRule struct {
	from, to auth.Line
	why      string // why to is a reject rule although from is not the same; empty if the rule is carried over
}

// derive returns the text of pgproxy's HBA file, and the result for each rule that can match a client.
func (d derivation) derive(lines []auth.Line) (text string, all []carriedRule) {
	own := strings.TrimSuffix(d.monitor+","+d.replication, ",")
	text = clientRulesHeader + "\n# pgproxy's own roles and physical replication connect only to the servers.\n" +
		"local all " + own + " reject\nhost all " + own + " all reject\nlocal replication all reject\nhost replication all all reject\n\n"
	// A final rule that rejects everyone only spells out the default, so the rule for auth.networks precedes it.
	end := len(lines)
	for end > 0 && rejectsEveryone(lines[end-1]) {
		end--
	}
	if d.listed.Type != "" {
		lines = slices.Insert(slices.Clone(lines), end, d.listed)
	}
	for _, l := range lines {
		if len(l.Databases) == 0 || len(l.Users) == 0 || slices.Equal(l.Databases, []string{"replication"}) {
			continue
		}
		r := d.carry(l)
		if all, text = append(all, r), text+r.to.String(); r.why != "" {
			text += "  # was " + l.Method + ": " + r.why
		}
		text += "\n"
	}
	return text, all
}

func rejectsEveryone(l auth.Line) bool {
	return l.Method == "reject" && slices.Contains([]string{"", "all", "0.0.0.0/0", "::/0", "::0/0"}, l.Address) && l.Type != "hostnossl" &&
		slices.Equal(l.Users, []string{"all"}) && (slices.Contains(l.Databases, "all") || slices.Equal(l.Databases, []string{"replication"}))
}

// otherSyntax matches the parts of a regular expression that may mean something else to RE2 than to PostgreSQL.
var otherSyntax = regexp.MustCompile(`\\[^dsw[:punct:]]|\(\?[^:]|\*\*\*|\[\[[.=]|\[\[:[<>]`)

// carry converts one rule.
func (d derivation) carry(l auth.Line) carriedRule {
	r := carriedRule{from: l, to: l}
	switch l.Method {
	case "reject":
		r.to.Options = nil
	case "scram-sha-256", "md5", "password":
		if len(l.Options) > 0 && (!d.verifiesCertificates || !supported(auth.Line{Type: l.Type, Method: l.Method, Options: l.Options})) {
			r.why = "pgproxy cannot verify client certificates as the server does"
		}
	default:
		r.why = "the client sends no password with which pgproxy could log in to the servers"
		if slices.Contains([]string{"ldap", "radius", "pam", "bsd"}, l.Method) {
			r.why = "the servers cannot verify this password when pgproxy logs in"
		}
	}
	if l.Type == "hostgssenc" && l.Method != "reject" {
		r.why = "pgproxy has no GSSAPI encryption"
	}
	for _, names := range []*[]string{&r.to.Databases, &r.to.Users} {
		// Before version 16, the server reads no name as a regular expression.
		differs := func(name string) bool { return isPattern(name) && (d.version < 16 || otherSyntax.MatchString(name)) }
		if slices.ContainsFunc(*names, differs) || !supported(auth.Line{Users: *names}) {
			*names, r.why = []string{"all"}, "pgproxy may read a regular expression differently, so the rule rejects all names"
		}
	}
	if !supported(auth.Line{Address: l.Address}) {
		r.to.Address, r.why = "all", "pgproxy cannot read the address, so the rule rejects all addresses"
	}
	if r.why != "" {
		r.to.Method, r.to.Options = "reject", nil
	}
	return r
}

func isPattern(name string) bool { return strings.HasPrefix(strings.TrimLeft(name, `"`), "/") }

// supported reports whether pgproxy accepts the fields that are set in l.
func supported(l auth.Line) bool {
	whole := auth.Line{Type: "host", Databases: []string{"all"}, Users: []string{"all"}, Address: "all", Method: "reject", Options: l.Options}
	if l.Users != nil {
		whole.Users = l.Users
	}
	if l.Address != "" {
		whole.Address = l.Address
	}
	if l.Method != "" {
		whole.Type, whole.Method = l.Type, l.Method
	}
	_, err := auth.ParseHBA(strings.NewReader(whole.String()), "rule")
	return err == nil
}

// packageRules lists the rules that initdb writes, without their methods. Debian adds one for postgres before them.
var packageRules = []string{
	"local all all", "host all all 127.0.0.1/32", "host all all ::1/128",
	"local replication all", "host replication all 127.0.0.1/32", "host replication all ::1/128",
}

// isPackageDefault reports whether lines are the rules that PostgreSQL's package has installed.
func isPackageDefault(lines []auth.Line) bool {
	var found []string
	for _, l := range lines {
		if len(l.Options) > 0 || !slices.Contains([]string{"trust", "peer", "ident", "md5", "scram-sha-256"}, l.Method) {
			return false
		}
		l.Method = ""
		found = append(found, l.String())
	}
	return slices.Equal(found, packageRules) || slices.Equal(found, append([]string{"local all postgres"}, packageRules...))
}

// admitsOtherHosts reports whether a rule can admit a client on another host.
func admitsOtherHosts(l auth.Line) bool {
	if l.Type == "local" || l.Method == "reject" || l.Address == "localhost" || l.Address == "samehost" {
		return false
	}
	network, err := netip.ParsePrefix(l.Address)
	return err != nil || !network.Addr().IsLoopback() || network.Bits() < 8
}

// distinguishesTLS reports whether a rule shows that the administrator wants TLS for remote connections.
func distinguishesTLS(l auth.Line) bool {
	return l.Type == "hostssl" || l.Type == "hostnossl" && l.Method == "reject"
}
