package auth

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// ParseHBA parses a pg_hba.conf and the files that it includes, as PostgreSQL 16 does (manual, "The
// pg_hba.conf File"). name is the file's path, which is used in error messages and to resolve relative
// includes. The error lists the problems, one on each line, and quotes nothing that may be secret.
//
// The methods gss, sspi, radius, pam, bsd and oauth are not supported and cause an error. The method ident is
// supported only on local lines, where it means peer.
func ParseHBA(r io.Reader, name string) (*HBA, error) { return parseHBA(r, name, hostFiles) }

func parseHBA(r io.Reader, name string, files confFiles) (*HBA, error) {
	h := &HBA{interfaces: hostInterfaces}
	err := parseLines(r, name, files, quotableOfRule, func(p *hbaParser, fields [][]token) {
		if e, ok := p.entry(fields); ok {
			h.entries = append(h.entries, e)
		}
	})
	if err == nil && len(h.entries) == 0 {
		err = fmt.Errorf("%s: no entries, so no client could connect", name)
	}
	if err != nil {
		return nil, err
	}
	return h, nil
}

// parseLines calls parse for each rule in a file and the files that it includes. It returns all recorded
// errors as one error.
func parseLines(r io.Reader, name string, files confFiles, quotable func([][]token) quotable, parse func(p *hbaParser, fields [][]token)) error {
	text, err := inputlimit.ReadAll(r, name, inputlimit.MaxFile)
	if err != nil {
		return err
	}
	c := confReader{files: files, quotable: quotable}
	c.each = func(l confLine, fields [][]token) { parse(&hbaParser{reader: &c, line: l}, fields) }
	c.lines(confLine{file: name, number: 1}, name, text, c.line)
	return c.errs.Err()
}

// hbaParser parses one line of pg_hba.conf or pg_ident.conf.
type hbaParser struct {
	reader *confReader
	line   confLine
}

func (p *hbaParser) errorf(format string, args ...any) { p.reader.errorf(p.line, format, args...) }

// entry parses one pg_hba.conf line. If the line is invalid, it records the errors and returns false.
func (p *hbaParser) entry(fields [][]token) (entry, bool) {
	before := p.reader.errorCount()
	e := entry{rule: Rule{File: p.line.file, Line: p.line.number}}
	e.transport = p.transport(fields[0])
	if e.transport == transportUnknown {
		return e, false
	}
	fields = fields[1:]
	for _, what := range []string{"database", "user"} {
		if len(fields) == 0 {
			p.errorf("end of line before the %s field", publicText(what))
			return e, false
		}
		list := p.names(fields[0], what)
		if what == "database" {
			e.databases = list
		} else {
			e.users = list
		}
		fields = fields[1:]
	}
	if e.transport != transportLocal {
		var ok bool
		if e.address, fields, ok = p.address(fields); !ok {
			return e, false
		}
	}
	if len(fields) == 0 {
		p.errorf("end of line before the authentication method")
		return e, false
	}
	e.rule.Method = p.method(fields[0], e.transport)
	directory := ldapOptions{}
	number := 0
	for _, f := range fields[1:] {
		for _, t := range f {
			number++
			p.option(&e, directory, number, t)
		}
	}
	if e.rule.Method == MethodLDAP && p.reader.errorCount() == before {
		e.rule.ldap = p.ldap(directory)
	}
	if e.rule.Method == MethodCert {
		e.rule.ClientCert = ClientCertVerifyFull
	}
	return e, p.reader.errorCount() == before
}

func (p *hbaParser) transport(field []token) transport {
	if len(field) > 1 {
		p.errorf("one connection type is needed, not a list")
		return transportUnknown
	}
	switch t := field[0].text; t {
	case "local":
		return transportLocal
	case "host", "hostnogssenc":
		return transportHost
	case "hostssl":
		return transportHostSSL
	case "hostnossl":
		return transportHostNoSSL
	case "hostgssenc":
		return transportHostGSSEnc
	default:
		p.errorf("invalid connection type %q: want local, host, hostssl or hostnossl", t)
	}
	return transportUnknown
}

// names parses a database or user list.
func (p *hbaParser) names(field []token, what string) []nameMatch {
	var list []nameMatch
	for _, t := range field {
		switch {
		case t.is("all"):
			list = append(list, nameMatch{kind: nameAll})
		case strings.HasPrefix(t.text, "/"):
			// A quoted token can also be a regular expression, which allows commas in the pattern.
			if re := p.regex(t.text[1:]); re != nil {
				list = append(list, nameMatch{kind: nameRegex, name: t.text, regex: re})
			}
		case what == "database" && t.is("sameuser"):
			list = append(list, nameMatch{kind: nameSameUser})
		case what == "database" && t.is("replication"):
			list = append(list, nameMatch{kind: nameReplication})
		case what == "database" && (t.is("samerole") || t.is("samegroup")):
			list = append(list, nameMatch{kind: nameSameRole})
		case what == "user" && !t.quoted && strings.HasPrefix(t.text, "+"):
			list = append(list, nameMatch{kind: nameMember, name: t.text[1:]})
		default:
			list = append(list, nameMatch{kind: nameExact, name: t.text})
		}
	}
	return list
}

// address parses the address field. For an IP address without a prefix length, it also parses the netmask
// field that follows.
func (p *hbaParser) address(fields [][]token) (m addressMatch, rest [][]token, ok bool) {
	if len(fields) == 0 {
		p.errorf("end of line before the address field")
		return m, nil, false
	}
	if len(fields[0]) > 1 {
		p.errorf("one address is needed, not a list: write one line for each")
		return m, nil, false
	}
	t, rest := fields[0][0], fields[1:]
	switch {
	case t.is("all"):
		return addressMatch{kind: addressAll}, rest, true
	case t.is("samehost"):
		return addressMatch{kind: addressSameHost}, rest, true
	case t.is("samenet"):
		return addressMatch{kind: addressSameNet}, rest, true
	case t.is(ListedNetworks):
		return addressMatch{kind: addressListed}, rest, true
	}
	if strings.Contains(t.text, "/") {
		prefix, err := netip.ParsePrefix(t.text)
		if err != nil {
			host, _, _ := strings.Cut(t.text, "/")
			if _, err := netip.ParseAddr(host); err != nil && isHostName(host) {
				p.errorf("invalid address %q: a host name cannot have a mask", t.text)
			} else {
				p.errorf("invalid CIDR mask in address %q", t.text)
			}
			return m, nil, false
		}
		return addressMatch{kind: addressRange, base: prefix.Addr(), mask: maskOf(prefix)}, rest, true
	}
	base, err := netip.ParseAddr(t.text)
	if err != nil && isHostName(t.text) {
		return addressMatch{kind: addressName, name: t.text}, rest, true
	}
	if err != nil || base.Zone() != "" {
		p.errorf("invalid address %q", t.text)
		return m, nil, false
	}
	if len(rest) == 0 {
		p.errorf("end of line before the netmask field: give the address in CIDR notation or a mask after it")
		return m, nil, false
	}
	if len(rest[0]) > 1 {
		p.errorf("one netmask is needed, not a list")
		return m, nil, false
	}
	mask, err := netip.ParseAddr(rest[0][0].text)
	if err != nil || mask.Zone() != "" {
		p.errorf("invalid netmask %q; for a single host, write %s/%d", rest[0][0].text, base, base.BitLen())
		return m, nil, false
	}
	if mask.BitLen() != base.BitLen() {
		p.errorf("the address %s and the netmask %s are not in the same address family", base, mask)
		return m, nil, false
	}
	return addressMatch{kind: addressRange, base: base, mask: mask}, rest[1:], true
}

// isHostName reports whether s can be a host name, or a domain suffix with a leading dot. A name whose last
// label is numeric is rejected as a mistyped IP address.
func isHostName(s string) bool {
	s = strings.TrimPrefix(s, ".")
	last := s[strings.LastIndexByte(s, '.')+1:]
	if last == "" || strings.Trim(last, "0123456789") == "" {
		return false
	}
	return strings.IndexFunc(s, func(r rune) bool {
		return r != '.' && r != '-' && r != '_' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
	}) < 0
}

// maskOf returns the mask of a prefix as an address.
func maskOf(p netip.Prefix) netip.Addr {
	mask, _ := netip.AddrFromSlice(net.CIDRMask(p.Bits(), p.Addr().BitLen()))
	return mask
}

func (p *hbaParser) method(field []token, t transport) Method {
	if len(field) > 1 {
		p.errorf("one authentication method is needed, not a list")
		return MethodUnknown
	}
	name := field[0].text
	m := Method(max(slices.Index(methodNames, name), 0))
	switch {
	case m == MethodCert && t != transportHostSSL:
		p.errorf("method cert needs a hostssl line")
	case name == "ident" && t != transportLocal:
		p.errorf("method ident is supported only on local lines, where it means peer")
	case m == MethodPeer && t != transportLocal:
		p.errorf("method peer needs a local line")
	case name == "ident":
		return MethodPeer
	case m != MethodUnknown:
		return m
	case slices.Contains([]string{"gss", "sspi", "radius", "pam", "bsd", "oauth"}, name):
		p.errorf("method not supported: %s", name)
	default:
		p.errorf("invalid authentication method %q", name)
	}
	return MethodUnknown
}

func (p *hbaParser) option(e *entry, directory ldapOptions, number int, t token) {
	name, value, ok := strings.Cut(t.text, "=")
	if !ok {
		// Never quote this token: it may be a password whose option name is missing.
		p.errorf("authentication option number %s is not in the form name=value; a value with a space or a comma needs double quotes", publicText(strconv.Itoa(number)))
		return
	}
	switch name {
	case "clientcert":
		p.clientCert(e, value)
	case "clientname":
		if e.transport != transportHostSSL {
			p.errorf("clientname needs a hostssl line")
			return
		}
		switch value {
		case "CN":
			e.rule.ClientName = ClientNameCN
		case "DN":
			e.rule.ClientName = ClientNameDN
		default:
			p.errorf("invalid value for clientname: %q: want CN or DN", value)
		}
	case "map":
		if e.rule.Method != MethodCert && e.rule.Method != MethodPeer {
			p.errorf("authentication option map needs method peer, ident or cert")
			return
		}
		e.rule.Map = value
	default:
		switch {
		case !strings.HasPrefix(name, "ldap"):
			p.errorf("authentication option %q is not supported", name)
		case e.rule.Method != MethodLDAP:
			p.errorf("authentication option %s needs method ldap", name)
		default:
			p.ldapOption(directory, name, value)
		}
	}
}

func (p *hbaParser) clientCert(e *entry, value string) {
	if e.transport != transportHostSSL {
		p.errorf("clientcert needs a hostssl line")
		return
	}
	switch value {
	case "verify-full":
		e.rule.ClientCert = ClientCertVerifyFull
	case "verify-ca":
		if e.rule.Method == MethodCert {
			p.errorf("clientcert can only be verify-full with method cert")
			return
		}
		e.rule.ClientCert = ClientCertVerifyCA
	default:
		p.errorf("invalid value for clientcert: %q: want verify-ca or verify-full", value)
	}
}
