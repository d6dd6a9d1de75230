package readiness

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// Login is a kind of connection that a server must accept.
type Login struct {
	User, Database string
	Replication    bool // a physical replication connection, which has no database
}

// ReplicationLogins returns the connections that a server makes to its primary.
func ReplicationLogins(user string) []Login {
	return []Login{{User: user, Replication: true}, {User: user, Database: "postgres"}}
}

// Purpose describes one of the ReplicationLogins.
func (l Login) Purpose() string {
	if l.Replication {
		return "replication"
	}
	return "database " + l.Database + ", for pg_rewind"
}

// Line returns a line for pg_hba.conf that admits the login from an address.
func (l Login) Line(from netip.Addr) string {
	database := name(l.Database)
	if l.Replication {
		database = "replication"
	}
	return hostLine(database, name(l.User), from)
}

func hostLine(databases, users string, from netip.Addr) string {
	from = from.Unmap().WithZone("")
	return fmt.Sprintf("host %s %s %s scram-sha-256", databases, users, netip.PrefixFrom(from, from.BitLen()))
}

// ReplicationLine returns one line for pg_hba.conf that admits both ReplicationLogins.
func ReplicationLine(user string, from netip.Addr) string {
	return hostLine("replication,postgres", name(user), from)
}

// MemberLine returns the line for pg_hba.conf that admits a member's monitor role and its clients.
func MemberLine(from netip.Addr) string { return hostLine("all", "all", from) }

// SocketLine returns the line for pg_hba.conf that admits the agent, which has no password.
func SocketLine(user string) string { return "local all " + name(user) + " peer" }

// AddLines returns the shell command that puts lines at the top of the host's pg_hba.conf, and reloads the server. It
// needs no login.
func AddLines(lines ...string) string {
	return `eval "$(sudo pgproxy server layout)" && sudo -u "$PG_OS_USER" sed -i --follow-symlinks ` + shellquote.Word("1i "+strings.Join(lines, `\n`)) +
		` "$PG_HBA" && sudo -u "$PG_OS_USER" "$PG_BIN/pg_ctl" reload -D "$PG_DATA"`
}

// Rule is a row of the view pg_hba_file_rules.
type Rule struct {
	Type      string   `json:"type"`
	Databases []string `json:"database"`
	Users     []string `json:"user_name"`
	Address   string   `json:"address"`
	Netmask   string   `json:"netmask"`
	Method    string   `json:"auth_method"`
	Options   []string `json:"options"`
	File      string   `json:"file_name"` // exists from PostgreSQL 16 on
}

// HasMap reports whether the rule depends on pg_ident.conf.
func (r Rule) HasMap() bool {
	return slices.ContainsFunc(r.Options, func(o string) bool { return strings.HasPrefix(o, "map=") })
}

// refuses reports whether the rule certainly refuses an attempt to which it applies.
func (r Rule) refuses(a Attempt) bool {
	needsPassword := slices.Contains([]string{"scram-sha-256", "md5", "password", "ldap", "pam", "radius"}, r.Method)
	needsCertificate := r.Method == "cert" || slices.ContainsFunc(r.Options, func(o string) bool { return strings.HasPrefix(o, "clientcert=") })
	unsupported := slices.Contains([]string{"reject", "gss", "sspi", "oauth"}, r.Method)
	return unsupported || needsPassword && a.NoPassword || needsCertificate && !a.Certificate || r.Method == "scram-sha-256" && a.MD5
}

// Attempt is a login with everything that the rules depend on.
type Attempt struct {
	Login
	From        netip.Addr // zero for a Unix socket
	NoPassword  bool
	MD5         bool // the role's password is stored as an MD5 hash
	Certificate bool // the client offers one
	TLS         bool // the server offers TLS
}

// Refused reports whether the rules certainly refuse the attempt. A rule with a group, a pattern or a host name may
// admit it, because only the server can tell.
func (a Attempt) Refused(rules []Rule) bool {
	if !a.From.IsValid() {
		return a.refusedAs("local", rules)
	}
	return a.refusedAs("hostnossl", rules) && (!a.TLS || a.refusedAs("hostssl", rules))
}

// match says whether a rule applies to an attempt.
type match uint8

const (
	never match = iota
	maybe
	always
)

func (a Attempt) refusedAs(connection string, rules []Rule) bool {
	for _, r := range rules {
		anyTCP := connection != "local" && (r.Type == "host" || r.Type == "hostnogssenc")
		if r.Type != connection && !anyTCP {
			continue
		}
		refuses := r.refuses(a)
		m := min(a.matchesDatabase(r.Databases), matchesName(r.Users, a.User), a.matchesAddress(r))
		if m == always || m == maybe && !refuses {
			return refuses
		}
	}
	return true
}

func (a Attempt) matchesDatabase(names []string) match {
	switch {
	case a.Replication && slices.Contains(names, "replication"):
		return always
	case a.Replication:
		return never
	}
	return matchesName(names, a.Database)
}

func matchesName(names []string, name string) (m match) {
	for _, n := range names {
		switch {
		case n == "all" || n == name:
			return always
		case strings.HasPrefix(n, "+") || strings.HasPrefix(n, "/") || strings.HasPrefix(n, "same"):
			m = maybe
		}
	}
	return m
}

func (a Attempt) matchesAddress(r Rule) match {
	network, err := netip.ParseAddr(r.Address)
	mask, maskErr := netip.ParseAddr(r.Netmask)
	from := a.From.Unmap().AsSlice()
	switch {
	case !a.From.IsValid() || r.Address == "all":
		return always
	case err != nil || maskErr != nil:
		return maybe
	case len(from) != len(network.AsSlice()) || len(from) != len(mask.AsSlice()):
		return never
	}
	for i, b := range network.AsSlice() {
		if (b^from[i])&mask.AsSlice()[i] != 0 {
			return never
		}
	}
	return always
}
