package importer

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// rules returns the HBA rules that auth_type and client_tls_sslmode stand for. Their database names are those
// that clients use.
func (b *bouncer) rules() []hbaRule {
	method := b.authType
	switch method {
	case "any":
		method = "trust"
	case "plain":
		method = "password"
	case "ldap":
		method += " " + b.get("auth_ldap_options").value
	}
	rules := everywhere(anyName, anyName, method)
	rules[0].from, rules[1].from = b.get("auth_type"), b.get("auth_type")
	if method == "hba" {
		rules = b.readRules()
	}
	rules = b.supportedRules(rules, b.doc.get("listen.tls.client_ca_file") != nil)
	if slices.ContainsFunc(rules, func(r hbaRule) bool { return r.uses("cert") }) {
		b.addNote(Unsupported, b.get("auth_type"), "pgproxy finds the user name only in the common name of a client certificate, not in its alternative names")
	}
	if strings.HasPrefix(strings.ToLower(b.get("client_tls_sslmode").value), "verify-") {
		// In both verify modes, PgBouncer demands a valid certificate from every TCP client, with any name.
		rules = slices.DeleteFunc(rules, func(r hbaRule) bool { return r.kind == "hostnossl" })
		for i, r := range rules {
			if r.kind != "local" && !r.uses("cert", reject) {
				name, options, _ := strings.Cut(r.method, " ")
				rules[i].kind, rules[i].method = "hostssl", strings.TrimSpace(name+" clientcert=verify-ca "+options)
			}
		}
	}
	return rules
}

// readRules parses auth_hba_file. Like PgBouncer, it ignores the lines that PgBouncer cannot parse.
func (b *bouncer) readRules() []hbaRule {
	s := b.get("auth_hba_file")
	if s.value == "" {
		b.addError(s, "missing, but auth_type = hba requires it")
		return nil
	}
	path, text, found := b.readRelated(s.value)
	if !found {
		b.addError(s, "cannot read the file, which auth_type = hba requires")
	}
	maps := b.convertIdentFile()
	ignore := func(s setting, why string) { b.addNote(NotNeeded, s, "PgBouncer ignores this HBA rule: "+why) }
	var rules []hbaRule
	b.readHBA(path, text, func(l hbaLine) {
		r, err := bouncerRule(l, maps)
		if err != nil {
			ignore(l.from, err.Error())
			return
		}
		// In PgBouncer, the user field also accepts sameuser. It takes rules of its own to say that.
		if same := r; r.users.sameUser {
			if same.databases, same.users = (nameList{sameUser: true}), anyName; r.databases.all || r.databases.sameUser {
				rules = append(rules, same)
			}
			for _, name := range r.databases.names {
				same.databases, same.users = only(name), only(name)
				rules = append(rules, same)
			}
			r.users.sameUser = false
		}
		rules = append(rules, r)
	}, func(s setting) { ignore(s, "it is malformed") })
	return rules
}

// bouncerRule interprets a line as PgBouncer does. maps holds the names of the user name maps.
func bouncerRule(l hbaLine, maps map[string]bool) (hbaRule, error) {
	r := hbaRule{from: l.from, kind: l.kind, address: strings.TrimSpace(l.address + " " + l.mask), method: l.method}
	var errDatabases, errUsers error
	r.databases, errDatabases = names(l.databases, true)
	r.users, errUsers = names(l.users, true)
	options := scanner{l.options}
	option := options.word().text
	mapName, isMap := strings.CutPrefix(option, "map=")
	switch {
	case errDatabases != nil || errUsers != nil:
		return r, errGroups
	case l.kind != "local" && l.address != "all" && !isNetwork(l.address, l.mask):
		return r, errors.New("the address must be all or a network without host bits")
	case !r.uses("trust", reject, "md5", "password", "scram-sha-256", "peer", "cert", "ldap"):
		return r, errors.New("the method is not supported")
	case r.uses("ldap"):
		r.method += " " + l.options
	case l.options != "" && (!isMap || !maps[mapName] || !options.atEnd()):
		return r, errors.New("the only supported option is map, with a map from auth_ident_file")
	case isMap && r.uses("peer", "cert"):
		r.method += " " + option
	}
	return r, nil
}

// isNetwork reports whether an address with a prefix length or a mask is a network. Unlike PostgreSQL,
// PgBouncer matches no client if the address has bits outside the mask.
func isNetwork(address, mask string) bool {
	if text, length, found := strings.Cut(address, "/"); found {
		base, err := netip.ParseAddr(text)
		bits, errBits := strconv.Atoi(length)
		network := netip.PrefixFrom(base, bits)
		return err == nil && errBits == nil && network.IsValid() && network.Masked() == network
	}
	base, err := netip.ParseAddr(address)
	bits, errMask := netip.ParseAddr(mask)
	if err != nil || errMask != nil || base.BitLen() != bits.BitLen() {
		return false
	}
	for i, octet := range base.AsSlice() {
		if octet&^bits.AsSlice()[i] != 0 {
			return false
		}
	}
	return true
}

// convertIdentFile converts auth_ident_file, and returns the names of its maps. The names are quoted, because
// PgBouncer has neither regular expressions nor role memberships.
func (b *bouncer) convertIdentFile() map[string]bool {
	maps, s := make(map[string]bool), b.get("auth_ident_file")
	if s.value == "" {
		return maps
	}
	path, text, found := b.readRelated(s.value)
	if !found {
		b.addError(s, "cannot read the file")
	}
	var out strings.Builder
	for i, line := range lines(text) {
		words := scanner{line}
		if words.atEnd() {
			continue
		}
		name, system, user := words.word(), words.word(), words.word()
		if user.text == "" || name.quoted || !words.atEnd() {
			// The note does not quote the line, because the file may be another one, with passwords.
			b.addNote(NotNeeded, setting{file: path, line: i + 1, value: fmt.Sprintf("line %d of auth_ident_file", i+1)}, "PgBouncer ignores this user name map")
			continue
		}
		maps[name.text] = true
		fmt.Fprintln(&out, doubleQuote(name.text), only(system.text), nameList{all: user.is("all"), names: []string{user.text}})
	}
	b.files = append(b.files, File{Name: identFile, Data: []byte(out.String())})
	b.doc.set("auth.ident_file", identFile, s, "")
	return maps
}

// writeHBA writes an HBA file for each cluster. Clusters with the same rules share a file.
func (b *bouncer) writeHBA(rules []hbaRule) {
	names := newAliases(b, rules)
	files := make(map[string]string) // file names by content
	for _, c := range b.clusters {
		text := b.hbaText(names.rulesFor(c))
		if files[text] == "" {
			if files[text] = "hba-" + c.name + ".conf"; c.name == mainCluster {
				files[text] = hbaFile
			}
			b.addSecretFile(files[text], text) // may contain an LDAP password
		}
		b.setForCluster(c, "auth.hba_file", files[text], "", setting{})
	}
}
