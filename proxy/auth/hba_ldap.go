package auth

import (
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/go-ldap/ldap/v3"
)

// ldapUserName is the placeholder for the user name in ldapsearchfilter.
const ldapUserName = "$username"

// maxLDAPValue limits the length of an option's value, in bytes, because the search filter compiler is
// recursive.
const maxLDAPValue = 4096

// ldapOptions holds the options of an ldap rule by name. An ldapurl is stored as the equivalent individual
// options, plus "ldapscope", which only a URL can set.
type ldapOptions map[string]string

// ldapScopes maps the scope keywords of an LDAP URL to search scopes.
var ldapScopes = map[string]int{
	"": ldap.ScopeBaseObject, "base": ldap.ScopeBaseObject, "one": ldap.ScopeSingleLevel, "sub": ldap.ScopeWholeSubtree,
}

// ldapOption validates one LDAP option and stores it in given, like PostgreSQL's parse_hba_auth_opt.
func (p *hbaParser) ldapOption(given ldapOptions, name, value string) {
	if len(value) > maxLDAPValue {
		p.errorf("the value of %s is longer than %s bytes", name, publicText(strconv.Itoa(maxLDAPValue)))
		return
	}
	// Reject a bind password that has ended up inside another option's value, because those values are logged
	// when a login fails.
	if name != "ldapbindpasswd" && strings.Contains(value, "ldapbindpasswd") {
		p.errorf("ldapbindpasswd is part of another option's value: check the quotes and spaces before it")
		return
	}
	switch name {
	case "ldapurl":
		p.ldapURL(given, value)
		return
	case "ldapport":
		if n, err := strconv.Atoi(value); err != nil || n < 1 || n > 65535 {
			p.errorf("invalid LDAP port number: %q", value)
		}
	case "ldapscheme":
		if value != "ldap" && value != "ldaps" {
			p.errorf("invalid ldapscheme value: %q: want ldap or ldaps", value)
		}
	case "ldaptls":
		if value != "0" && value != "1" {
			p.errorf("invalid value for ldaptls: %q: want 0 or 1", value)
		}
	case "ldapserver", "ldapprefix", "ldapsuffix", "ldapbasedn", "ldapbinddn", "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter":
	default:
		p.errorf("authentication option %q is not supported", name)
	}
	given[name] = value
}

// ldapURL parses a URL of the form ldap[s]://host[:port]/basedn?attribute?scope?filter (RFC 4516) into given.
func (p *hbaParser) ldapURL(given ldapOptions, text string) {
	u, err := url.Parse(text)
	if err != nil || u.Opaque != "" {
		p.errorf("could not parse LDAP URL %q", text)
		return
	}
	if u.Scheme != "ldap" && u.Scheme != "ldaps" {
		p.errorf("unsupported LDAP URL scheme: %q: want ldap or ldaps", u.Scheme)
		return
	}
	parts := strings.Split(u.RawQuery, "?")
	for i := range parts {
		if parts[i], err = url.PathUnescape(parts[i]); err != nil {
			p.errorf("could not parse LDAP URL %q", text)
			return
		}
	}
	parts = append(parts, "", "", "")
	if _, ok := ldapScopes[parts[1]]; !ok {
		p.errorf("invalid scope %q in LDAP URL: want base, one or sub", parts[1])
	}
	attribute, _, _ := strings.Cut(parts[0], ",")
	given["ldapscheme"], given["ldapscope"] = u.Scheme, parts[1]
	for name, value := range map[string]string{
		"ldapserver": u.Hostname(), "ldapport": u.Port(), "ldapbasedn": strings.TrimPrefix(u.Path, "/"),
		"ldapsearchattribute": attribute, "ldapsearchfilter": parts[2],
	} {
		if value != "" {
			given[name] = value
		}
	}
}

// ldap builds an ldapDirectory from a rule's options. It checks their combination like PostgreSQL's
// parse_hba_line, and also rejects settings that would make every login fail.
func (p *hbaParser) ldap(given ldapOptions) *ldapDirectory {
	has := func(names ...string) bool {
		for _, n := range names {
			if _, ok := given[n]; ok {
				return true
			}
		}
		return false
	}
	l := &ldapDirectory{
		servers: strings.Fields(given["ldapserver"]), port: given["ldapport"],
		prefix: given["ldapprefix"], suffix: given["ldapsuffix"], slots: make(chan struct{}, ldapMaxConcurrent), timeout: ldapTimeout,
	}
	switch {
	case given["ldapscheme"] == "ldaps" && given["ldaptls"] == "1":
		p.errorf("cannot use ldaptls together with ldapscheme ldaps, which is encrypted from the start")
	case given["ldapscheme"] == "ldaps":
		l.secure = ldapTLS
	case given["ldaptls"] == "1":
		l.secure = ldapStartTLS
	}
	if l.port == "" {
		l.port = ldap.DefaultLdapPort
		if l.secure == ldapTLS {
			l.port = ldap.DefaultLdapsPort
		}
	}
	for _, s := range l.servers {
		if _, err := netip.ParseAddr(s); err != nil && !isHostName(s) {
			p.errorf("invalid name in ldapserver: %q: want host names or IP addresses separated by spaces; set the port with ldapport", s)
		}
	}
	switch {
	case !has("ldapprefix", "ldapsuffix") && !has("ldapbasedn"):
		p.errorf(`authentication method ldap requires argument "ldapbasedn", "ldapprefix", or "ldapsuffix" to be set`)
	case !has("ldapprefix", "ldapsuffix"):
		l.search = p.ldapSearch(given, has)
		if len(l.servers) == 0 && ldapDomain(l.search.baseDN) == "" {
			p.errorf("ldapserver is needed: ldapbasedn does not end in a domain (dc=...), so the servers cannot be found through DNS")
		}
	case has("ldapbasedn", "ldapbinddn", "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter"):
		p.errorf("cannot mix options for simple bind (ldapprefix, ldapsuffix) and search+bind (ldapbasedn, ldapbinddn, ldapbindpasswd, ldapsearchattribute, ldapsearchfilter)")
	case len(l.servers) == 0:
		p.errorf("ldapserver is needed with ldapprefix or ldapsuffix")
	}
	return l
}

func (p *hbaParser) ldapSearch(given ldapOptions, has func(...string) bool) *ldapSearch {
	s := &ldapSearch{
		bindDN: given["ldapbinddn"], bindPassword: given["ldapbindpasswd"],
		baseDN: given["ldapbasedn"], scope: ldap.ScopeWholeSubtree, filter: given["ldapsearchfilter"],
	}
	if has("ldapscope") {
		s.scope = ldapScopes[given["ldapscope"]]
	}
	switch {
	case has("ldapsearchattribute") && has("ldapsearchfilter"):
		p.errorf("cannot use ldapsearchattribute together with ldapsearchfilter")
		return s
	case has("ldapsearchattribute"):
		s.filter = "(" + given["ldapsearchattribute"] + "=" + ldapUserName + ")"
	case !has("ldapsearchfilter"):
		s.filter = "(uid=" + ldapUserName + ")"
	case !strings.HasPrefix(s.filter, "("):
		s.filter = "(" + s.filter + ")"
	}
	if _, err := ldap.CompileFilter(strings.ReplaceAll(s.filter, ldapUserName, "x")); err != nil {
		p.errorf("invalid LDAP search filter %s: %v", s.filter, err)
	}
	return s
}
