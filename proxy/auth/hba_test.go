package auth

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// filesIn returns in-memory files for a test. The keys are paths relative to the directory conf.
func filesIn(files map[string]string) confFiles {
	return confFiles{
		read: func(path string) ([]byte, error) {
			name, err := filepath.Rel("conf", path)
			if err != nil {
				return nil, err
			}
			text, ok := files[name]
			if !ok {
				return nil, os.ErrNotExist
			}
			return []byte(text), nil
		},
		list: func(dir string) (names []string, err error) {
			for name := range files {
				if d, base := filepath.Split(name); filepath.Join("conf", d) == dir {
					names = append(names, base)
				}
			}
			if names == nil {
				return nil, os.ErrNotExist
			}
			slices.Sort(names)
			return names, nil
		},
	}
}

// hostsFile is a fake Resolver, with the name of each address and the addresses of each name.
type hostsFile struct{ names, addrs map[string]string }

func (h hostsFile) LookupAddr(_ context.Context, addr string) ([]string, error) {
	if h.names[addr] == "" {
		return nil, errors.New("no such host")
	}
	return []string{h.names[addr] + "."}, nil
}

func (h hostsFile) LookupNetIP(_ context.Context, _, host string) (found []netip.Addr, err error) {
	for a := range strings.FieldsSeq(h.addrs[host]) {
		found = append(found, netip.MustParseAddr(a))
	}
	return found, nil
}

func (h hostsFile) LookupSRV(_ context.Context, service, proto, name string) (string, []*net.SRV, error) {
	host, port, err := net.SplitHostPort(h.addrs["_"+service+"._"+proto+"."+name])
	if err != nil {
		return "", nil, errors.New("no such host")
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return "", []*net.SRV{{Target: host, Port: uint16(n)}}, err
}

// testDirectory is a Directory with a few role memberships and host names.
var testDirectory = Directory{
	Groups: func(_ context.Context, user string) ([]string, error) {
		switch user {
		case "lost":
			return nil, ErrNoServer
		case "carol", "dave":
			return []string{user, "staff", "app"}, nil
		}
		return []string{user}, nil
	},
	Resolver: hostsFile{
		names: map[string]string{"10.5.0.1": "Web1.example.org", "10.5.0.2": "web1.example.org", "10.5.0.3": "db.example.org"},
		addrs: map[string]string{"Web1.example.org": "10.5.0.9 10.5.0.1", "web1.example.org": "10.5.0.1", "db.example.org": "::ffff:10.5.0.3"},
	},
}

// TestHBA runs the scripts in testdata/hba. Commands:
//
//	file name=X  defines a file for "@X" or "include X"
//	ident        sets the user name maps
//	parse        prints the rules, or all errors
//	match        prints the result for each connection, one on each line
//	             (local, host=ADDR, tls, replication, user=, db=, peer=, super, replicates, verifiers)
func TestHBA(t *testing.T) {
	datadriven.Walk(t, "testdata/hba", func(t *testing.T, path string) {
		files := map[string]string{}
		var h *HBA
		var maps *IdentMap
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			switch d.Cmd {
			case "file":
				var name string
				d.ScanArgs(t, "name", &name)
				files[name] = d.Input
				return ""
			case "ident":
				var err error
				if maps, err = parseIdentMap(strings.NewReader(d.Input), "conf/pg_ident.conf", filesIn(files)); err != nil {
					return err.Error()
				}
				return fmt.Sprintf("%d lines", len(maps.lines))
			case "parse":
				var err error
				h, err = parseHBA(strings.NewReader(d.Input), "conf/pg_hba.conf", filesIn(files))
				if err != nil {
					return err.Error()
				}
				h.interfaces = func() ([]netip.Prefix, error) {
					return []netip.Prefix{netip.MustParsePrefix("10.1.2.3/24"), netip.MustParsePrefix("fd00::5/64")}, nil
				}
				return h.describe()
			case "default":
				h = DefaultHBA("pgproxy", "repl").WithListed(Listed{Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}})
				return h.describe()
			case "match":
				var out strings.Builder
				for line := range strings.Lines(d.Input) {
					line = strings.TrimSpace(line)
					c, now := parseConn(t, line)
					v := h.visit(t.Context(), c, now, testDirectory)
					r, err := v.rule()
					switch {
					case err != nil:
						fmt.Fprintf(&out, "%s -> %v\n", line, err)
					case r.Method == MethodReject:
						e := r.reject(c)
						fmt.Fprintf(&out, "%s -> %s %s\n", line, e.Code, e.Message)
					case r.Method == MethodPeer:
						may, why := v.checkUserMap(t.Context(), maps, r.Map, c.PeerUser())
						fmt.Fprintf(&out, "%s -> line %d %s %v %s\n", line, r.Line, r.Method, may, why)
					default:
						fmt.Fprintf(&out, "%s -> line %d %s\n", line, r.Line, r.Method)
					}
				}
				return out.String()
			}
			d.Fatalf(t, "unknown command %s", d.Cmd)
			return ""
		})
	})
}

// parseConn parses a connection and the attributes of its role from a line of words.
func parseConn(t *testing.T, line string) (ConnInfo, Present) {
	c, now := ConnInfo{PeerUser: func() string { return "" }}, Present{Known: true}
	for _, word := range strings.Fields(line) {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "local":
			c.Local = true
		case "host":
			c.Remote = netip.MustParseAddr(value)
		case "tls":
			c.TLS = true
		case "replication":
			c.Replication = true
		case "user":
			c.User = value
		case "db":
			c.Database = value
		case "peer":
			c.PeerUser = func() string { return value }
		case "super":
			now.Super = true
		case "replicates":
			now.Replicates = true
		case "verifiers":
			now.ReadsVerifiers = true
		case "unknown":
			now.Known = false
		default:
			t.Fatalf("unknown word %q", word)
		}
	}
	return c, now
}

// describe returns the rules as text.
func (h *HBA) describe() string {
	names := func(list []nameMatch) string {
		var out []string
		for _, m := range list {
			switch m.kind {
			case nameAll:
				out = append(out, "<all>")
			case nameSameUser:
				out = append(out, "<sameuser>")
			case nameReplication:
				out = append(out, "<replication>")
			case nameRegex:
				out = append(out, "regex:"+m.regex.String())
			case nameExact:
				out = append(out, m.name)
			case nameMember:
				out = append(out, "<member of "+m.name+">")
			case nameSameRole:
				out = append(out, "<samerole>")
			case namePgproxyRole:
				out = append(out, "<own "+m.name+">")
			case namePrivileged:
				out = append(out, "<privileged>")
			case nameUnknown:
				out = append(out, "?")
			}
		}
		return strings.Join(out, "|")
	}
	var b strings.Builder
	for _, e := range h.entries {
		fmt.Fprintf(&b, "%d: %s db=%s user=%s", e.rule.Line,
			[]string{"?", "local", "host", "hostssl", "hostnossl", "hostgssenc"}[e.transport], names(e.databases), names(e.users))
		switch e.address.kind {
		case addressAll:
			b.WriteString(" <all>")
		case addressRange:
			fmt.Fprintf(&b, " %s mask %s", e.address.base, e.address.mask)
		case addressListed:
			b.WriteString(" <listed>")
		case addressNearby:
			b.WriteString(" <nearby>")
		case addressSameHost:
			b.WriteString(" <samehost>")
		case addressSameNet:
			b.WriteString(" <samenet>")
		case addressName:
			fmt.Fprintf(&b, " host %s", e.address.name)
		case addressNone:
		}
		fmt.Fprintf(&b, " %s", e.rule.Method)
		if e.rule.ClientName == ClientNameDN {
			b.WriteString(" clientname=DN")
		}
		if l := e.rule.ldap; l != nil {
			fmt.Fprintf(&b, " %s port %s %s", l.servers, l.port, []string{"plain", "starttls", "tls"}[l.secure])
			if l.search == nil {
				fmt.Fprintf(&b, " as %q user %q", l.prefix, l.suffix)
			} else {
				fmt.Fprintf(&b, " as %q (%q) below %q scope %d: %s", l.search.bindDN, l.search.bindPassword, l.search.baseDN, l.search.scope, l.search.filter)
			}
		}
		if e.rule.Map != "" {
			fmt.Fprintf(&b, " map=%s", e.rule.Map)
		}
		switch e.rule.ClientCert {
		case ClientCertVerifyCA:
			b.WriteString(" clientcert=verify-ca")
		case ClientCertVerifyFull:
			b.WriteString(" clientcert=verify-full")
		case ClientCertNone:
		}
		b.WriteString("\n")
	}
	return b.String()
}

func TestHBAReadsListsBesideTheFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "users"), []byte("alice\nbob, carol # three\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	h, err := ParseHBA(strings.NewReader("host all @users all md5\n"), filepath.Join(dir, "pg_hba.conf"))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := h.describe(), "1: host db=<all> user=alice|bob|carol <all> md5\n"; got != want {
		t.Errorf("rules: got %q, want %q", got, want)
	}
	if err := os.WriteFile(filepath.Join(dir, "nobody"), []byte("# later\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ParseHBA(strings.NewReader("host all @nobody all md5\n"), filepath.Join(dir, "pg_hba.conf")); err != nil {
		t.Errorf("no users: %v", err)
	}
	for _, line := range []string{"@nobody all all all md5", "host all all @nobody md5", "host all all 10.0.0.0 @nobody md5", "host all all all @nobody"} {
		if _, err := ParseHBA(strings.NewReader(line), filepath.Join(dir, "pg_hba.conf")); err == nil || !strings.Contains(err.Error(), "pg_hba.conf:1: list @nobody is empty") {
			t.Errorf("%s: %v", line, err)
		}
	}
	if _, err := ParseHBA(strings.NewReader("host all @. all md5\n"), filepath.Join(dir, "pg_hba.conf")); err == nil ||
		!strings.Contains(err.Error(), "pg_hba.conf:1: read list @.: ") || !strings.HasSuffix(err.Error(), "not a regular file") {
		t.Errorf("a directory as list: got error %v", err)
	}
}

// match returns the rule for a connection by a role without special privileges.
func match(t *testing.T, h *HBA, c ConnInfo) Rule {
	t.Helper()
	r, err := h.visit(t.Context(), c, Present{Known: true}, testDirectory).rule()
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestSameNetKnowsThisHost(t *testing.T) {
	h, err := ParseHBA(strings.NewReader("host all all samehost trust\n"), "x")
	if err != nil {
		t.Fatal(err)
	}
	if r := match(t, h, ConnInfo{Remote: netip.MustParseAddr("127.0.0.1"), User: "a", Database: "b"}); r.Method != MethodTrust {
		t.Errorf("loopback is not samehost: %+v", r)
	}
	if r := match(t, h, ConnInfo{Remote: netip.MustParseAddr("192.0.2.1"), User: "a", Database: "b"}); r.Method != MethodReject {
		t.Errorf("a foreign address is samehost: %+v", r)
	}
}

// TestServerRulesAreNotDecoded checks that only pgproxy's own rules may have a byte order mark. PostgreSQL rejects
// such a pg_hba.conf, so pgproxy must neither derive rules from it nor add to it.
func TestServerRulesAreNotDecoded(t *testing.T) {
	const rules = "# rules\nlocal all all trust\n"
	for _, text := range []string{"\ufeff" + rules, "\xfe\xff\x00" + strings.Join(strings.Split(rules, ""), "\x00")} {
		if _, err := ParseHBA(strings.NewReader(text), "f"); err != nil {
			t.Errorf("ParseHBA(%q) = %v, want no error", text, err)
		}
		if lines, err := ReadLines(strings.NewReader(text), "f"); err == nil {
			t.Errorf("ReadLines(%q) = %v, want an error", text, lines)
		}
	}
}

func FuzzHBA(f *testing.F) {
	f.Add("local all all trust\nhost \"a b\",/^x$ @list 10.0.0.0/8 md5 clientcert=verify-ca\n", "alice", "app")
	f.Add("hostssl replication,sameuser all 10.0.0.1 255.0.255.0 cert # c\n\\\nhost all\\\n all samenet reject", "a", "a")
	f.Add("\x00\x02", "a", "a")
	f.Fuzz(func(t *testing.T, text, user, database string) {
		list := confFiles{
			read: func(string) ([]byte, error) { return []byte("one, \"two\"\n# three\n"), nil },
			list: func(string) ([]string, error) { return []string{"a.conf"}, nil },
		}
		h, err := parseHBA(strings.NewReader(text), "f", list)
		if err != nil {
			for line := range strings.Lines(err.Error()) {
				// an error about the whole file has no line number
				if !strings.HasPrefix(line, "f:") && !strings.HasPrefix(line, "read f:") {
					t.Fatalf("a fault without its place: %q", line)
				}
			}
			return
		}
		h.interfaces = func() ([]netip.Prefix, error) { return nil, errors.New("none") }
		for _, c := range []ConnInfo{
			{Local: true, User: user, Database: database},
			{Remote: netip.MustParseAddr("10.0.0.1"), TLS: true, User: user, Replication: true},
		} {
			r := match(t, h, c)
			if r.Method == MethodUnknown {
				t.Fatalf("a rule without a method: %+v", r)
			}
			if r.Method == MethodPeer && !c.Local || r.Method == MethodCert && !c.TLS {
				t.Fatalf("%v for %+v", r.Method, c)
			}
		}
	})
}
