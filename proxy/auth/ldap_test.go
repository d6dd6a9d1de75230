package auth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	ber "github.com/go-asn1-ber/asn1-ber"
	"github.com/go-ldap/ldap/v3"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// mockLDAP is a mock LDAP server on this host.
type mockLDAP struct {
	t         *testing.T
	listener  net.Listener
	passwords map[string]string             // by bind DN
	found     map[string][]string           // DNs to return for each search filter
	cert      *tls.Certificate              // server certificate for StartTLS and ldaps
	fromStart bool                          // true for ldaps
	answer    func(m *mockLDAP, c net.Conn) // overrides the response to each request; nil for normal behavior
	asked     chan string                   // receives a description of each request
}

func startLDAP(t *testing.T, m *mockLDAP) *mockLDAP {
	t.Helper()
	var err error
	if m.listener, err = new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"); err != nil {
		t.Fatal(err)
	}
	m.t, m.asked = t, make(chan string, 100)
	t.Cleanup(func() { m.listener.Close() })
	go func() {
		for {
			c, err := m.listener.Accept()
			if err != nil {
				return
			}
			go m.serve(c)
		}
	}()
	return m
}

// serve handles one connection until it is closed.
func (m *mockLDAP) serve(c net.Conn) {
	defer func() { c.Close() }()
	if m.fromStart {
		c = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{*m.cert}})
	}
	for {
		request, err := ber.ReadPacket(c)
		if err != nil || len(request.Children) < 2 {
			return
		}
		if m.answer != nil {
			m.answer(m, c)
			continue
		}
		op := request.Children[1]
		reply := func(tag ber.Tag, code uint16, text string) {
			p := ber.Encode(ber.ClassApplication, ber.TypeConstructed, tag, nil, "")
			p.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagEnumerated, int64(code), ""))
			p.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, "", ""))
			p.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, text, ""))
			m.send(c, request, p)
		}
		switch op.Tag {
		case ldap.ApplicationBindRequest:
			name, password := op.Children[1].Data.String(), op.Children[2].Data.String()
			m.asked <- "bind " + name
			if want, ok := m.passwords[name]; ok && want == password {
				reply(ldap.ApplicationBindResponse, ldap.LDAPResultSuccess, "")
			} else {
				reply(ldap.ApplicationBindResponse, ldap.LDAPResultInvalidCredentials, "not "+password)
			}
		case ldap.ApplicationSearchRequest:
			filter, err := ldap.DecompileFilter(op.Children[6])
			if err != nil {
				filter = err.Error()
			}
			m.asked <- fmt.Sprintf("search %s %v %s", op.Children[0].Data.String(), op.Children[1].Value, filter)
			for _, dn := range m.found[filter] {
				p := ber.Encode(ber.ClassApplication, ber.TypeConstructed, ldap.ApplicationSearchResultEntry, nil, "")
				p.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, dn, ""))
				p.AppendChild(ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSequence, nil, ""))
				m.send(c, request, p)
			}
			reply(ldap.ApplicationSearchResultDone, ldap.LDAPResultSuccess, "")
		case ldap.ApplicationExtendedRequest:
			if m.cert == nil {
				reply(ldap.ApplicationExtendedResponse, ldap.LDAPResultProtocolError, "no TLS")
				continue
			}
			m.asked <- "starttls"
			reply(ldap.ApplicationExtendedResponse, ldap.LDAPResultSuccess, "")
			c = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{*m.cert}})
		default:
			return
		}
	}
}

func (m *mockLDAP) send(c net.Conn, request, op *ber.Packet) {
	p := ber.Encode(ber.ClassUniversal, ber.TypeConstructed, ber.TagSequence, nil, "")
	p.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, request.Children[0].Value, ""))
	p.AppendChild(op)
	_, _ = c.Write(p.Bytes())
}

func (m *mockLDAP) port() string {
	_, port, _ := net.SplitHostPort(m.listener.Addr().String())
	return port
}

// rule parses an ldap rule with the given options. PORT in the options stands for this server's port.
func (m *mockLDAP) rule(options string) *HBA {
	m.t.Helper()
	h, err := ParseHBA(strings.NewReader("host all all all ldap "+strings.ReplaceAll(options, "PORT", m.port())+"\n"), "hba")
	if err != nil {
		m.t.Fatal(err)
	}
	h.entries[0].rule.ldap.timeout = time.Minute // allow for a busy machine
	return h
}

// questions returns the requests received since the last call.
func (m *mockLDAP) questions() string {
	var all []string
	for len(m.asked) > 0 {
		all = append(all, <-m.asked)
	}
	return strings.Join(all, "; ")
}

func TestLDAP(t *testing.T) {
	people := startLDAP(t, &mockLDAP{
		passwords: map[string]string{
			"cn=alice,dc=net": "secret", `cn=a\,cn=admin\+x,dc=net`: "secret", "cn=admin,dc=net": "admin", "": "", "reader": "looks",
			"uid=alice,ou=1,dc=net": "secret", "uid=bob,dc=net": "secret", "alice@net": "secret", "uid=weird,dc=net": "secret",
		},
		found: map[string][]string{
			"(uid=alice)": {"uid=alice,ou=1,dc=net"}, "(uid=bob)": {"uid=bob,dc=net", "uid=bob,ou=2,dc=net", "uid=bob,ou=3,dc=net"},
			"(|(uid=alice)(mail=alice))": {"uid=alice,ou=1,dc=net"}, `(uid=\2a\29\28x=\5c)`: {"uid=weird,dc=net"}, "(uid=ghost)": {""},
		},
	})
	simple, search := `ldapserver=127.0.0.1 ldapport=PORT ldapprefix="cn=" ldapsuffix=",dc=net"`, `ldapserver=127.0.0.1 ldapport=PORT ldapbasedn="dc=net"`
	for _, test := range []struct{ name, options, user, password, why, asks string }{
		{"simple", simple, "alice", "secret", "", "bind cn=alice,dc=net"},
		{"wrong password", simple, "alice", "guess", `LDAP login as "cn=alice,dc=net": LDAP Result Code 49 "Invalid Credentials": not ***`, "bind cn=alice,dc=net"},
		{"no password", simple, "alice", "", "an empty user name or password is not allowed, because LDAP would treat it as an anonymous bind", ""},
		{"a name that would be another DN", simple, "a,cn=admin+x", "secret", "", `bind cn=a\,cn=admin\+x,dc=net`},
		{"no DN at all", `ldapserver=127.0.0.1 ldapport=PORT ldapsuffix="@net"`, "alice", "secret", "", "bind alice@net"},
		{"the second server", `ldapserver="127.99.0.1 127.0.0.1" ldapport=PORT ldapsuffix="@net"`, "alice", "secret", "", "bind alice@net"},
		{"search", search, "alice", "secret", "", "bind ; search dc=net 2 (uid=alice); bind uid=alice,ou=1,dc=net"},
		{"search, wrong password", search, "alice", "guess", `LDAP login as "uid=alice,ou=1,dc=net": LDAP Result Code 49 "Invalid Credentials": not ***`, "bind ; search dc=net 2 (uid=alice); bind uid=alice,ou=1,dc=net"},
		{"a name that would be another filter", search, `*)(x=\`, "secret", "", `bind ; search dc=net 2 (uid=\2a\29\28x=\5c); bind uid=weird,dc=net`},
		{"search by a filter", search + ` ldapsearchfilter="(|(uid=$username)(mail=$username))"`, "alice", "secret", "", "bind ; search dc=net 2 (|(uid=alice)(mail=alice)); bind uid=alice,ou=1,dc=net"},
		{"search by URL", `ldapurl="ldap://127.0.0.1:PORT/dc=net?uid?one"`, "alice", "secret", "", "bind ; search dc=net 1 (uid=alice); bind uid=alice,ou=1,dc=net"},
		{"search as a reader", search + " ldapbinddn=reader ldapbindpasswd=looks", "alice", "secret", "", "bind reader; search dc=net 2 (uid=alice); bind uid=alice,ou=1,dc=net"},
		{"search as nobody", search + " ldapbinddn=reader ldapbindpasswd=wrong", "alice", "secret", `LDAP login as "reader" for the search: LDAP Result Code 49 "Invalid Credentials": not ***`, "bind reader"},
		{"unknown", search, "carol", "secret", "LDAP search for (uid=carol) found no entry", "bind ; search dc=net 2 (uid=carol)"},
		{"an entry without a name", search, "ghost", "secret", "LDAP search for (uid=ghost) found no entry", "bind ; search dc=net 2 (uid=ghost)"},
		{"not unique", search, "bob", "secret", "LDAP search for (uid=bob) found more than one entry", "bind ; search dc=net 2 (uid=bob)"},
	} {
		l := people.rule(test.options).entries[0].rule.ldap
		got := ""
		if err := l.verify(t.Context(), Directory{}, test.user, test.password); err != nil {
			got = err.Error()
		}
		if asks := people.questions(); got != test.why || asks != test.asks {
			t.Errorf("%s: got %q after %q,\nwant %q after %q", test.name, got, asks, test.why, test.asks)
		}
	}

	byDomain := Directory{Resolver: hostsFile{addrs: map[string]string{"_ldap._tcp.example.net": people.listener.Addr().String()}}}
	h := people.rule(`ldapbasedn="ou=people,dc=example,dc=net"`)
	if err := h.entries[0].rule.ldap.verify(t.Context(), byDomain, "alice", "secret"); err != nil {
		t.Errorf("a server that DNS tells of: %v", err)
	}
	byDomain.Resolver = hostsFile{}
	if err := h.entries[0].rule.ldap.verify(t.Context(), byDomain, "alice", "secret"); err == nil || !strings.Contains(err.Error(), "find the LDAP servers of example.net") {
		t.Errorf("a domain without servers: %v", err)
	}
}

func TestLDAPServersProveWhoTheyAre(t *testing.T) {
	ours, other := fake.NewAuthority(t), fake.NewAuthority(t)
	trusted := x509.NewCertPool()
	trusted.AddCert(ours.Cert)
	for _, test := range []struct {
		name      string
		cert      tls.Certificate
		authority *x509.CertPool
		ok        bool
	}{
		{"known", ours.Pair("127.0.0.1"), trusted, true},
		{"another name", ours.Pair("ldap.example.net"), trusted, false},
		{"another authority", other.Pair("127.0.0.1"), trusted, false},
		{"unknown to the system", ours.Pair("127.0.0.1"), nil, false},
	} {
		for options, fromStart := range map[string]bool{"ldapscheme=ldaps": true, "ldaptls=1": false} {
			m := startLDAP(t, &mockLDAP{passwords: map[string]string{"alice": "secret"}, cert: &test.cert, fromStart: fromStart})
			l := m.rule(`ldapserver=127.0.0.1 ldapport=PORT ldapprefix="" ` + options).entries[0].rule.ldap
			var seen certfile.Watch
			err := l.verify(t.Context(), Directory{Authorities: test.authority, Certificates: &seen}, "alice", "secret")
			if got := seen.Faults(); len(got) != 1 || got[0].Rejected == test.ok { // a valid certificate expires in an hour
				t.Errorf("%s, %s: the faults are %v, want one with Rejected %t", test.name, options, got, !test.ok)
			}
			if (err == nil) != test.ok {
				t.Errorf("%s, %s: got %v", test.name, options, err)
			}
			if !test.ok && strings.Contains(m.questions(), "bind") {
				t.Errorf("%s, %s: the password was shown", test.name, options)
			}
		}
	}
	m := startLDAP(t, &mockLDAP{passwords: map[string]string{"alice": "secret"}})
	l := m.rule(`ldapserver=127.0.0.1 ldapport=PORT ldapprefix="" ldaptls=1`).entries[0].rule.ldap
	if err := l.verify(t.Context(), Directory{}, "alice", "secret"); err == nil || m.questions() != "" {
		t.Errorf("a server without TLS: got %v", err)
	}
}

// TestLDAPCostsBounded checks the limits on LDAP servers that never respond or never stop sending.
func TestLDAPCostsBounded(t *testing.T) {
	silent := startLDAP(t, &mockLDAP{answer: func(m *mockLDAP, _ net.Conn) { m.asked <- "something" }})
	l := silent.rule(`ldapserver=127.0.0.1 ldapport=PORT ldapprefix=""`).entries[0].rule.ldap
	ctx, cancel := context.WithCancel(t.Context())
	results := make(chan error)
	for range ldapMaxConcurrent {
		go func() { results <- l.verify(ctx, Directory{}, "alice", "secret") }()
	}
	for range ldapMaxConcurrent {
		<-silent.asked
	}
	late, cancelLate := context.WithTimeout(ctx, time.Millisecond)
	defer cancelLate()
	if err := l.verify(late, Directory{}, "bob", "secret"); err == nil || !strings.Contains(err.Error(), "the LDAP server is too slow") {
		t.Errorf("one more than may ask: got %v", err)
	}
	cancel()
	for range ldapMaxConcurrent {
		if err := <-results; err == nil {
			t.Error("let in without an answer")
		}
	}
	if n := len(l.slots); n != 0 {
		t.Errorf("%d places are still taken", n)
	}
	l.timeout = time.Millisecond
	if err := l.verify(t.Context(), Directory{}, "alice", "secret"); err == nil {
		t.Error("let in by a directory that is silent")
	}

	endless := startLDAP(t, &mockLDAP{answer: func(_ *mockLDAP, c net.Conn) {
		_, err := c.Write([]byte{0x30, 0x84, 0x7f, 0xff, 0xff, 0xff, 0x04, 0x84, 0x7f, 0xff, 0xff, 0x00})
		for err == nil {
			_, err = c.Write(make([]byte, 64<<10))
		}
	}})
	l = endless.rule(`ldapserver=127.0.0.1 ldapport=PORT ldapprefix=""`).entries[0].rule.ldap
	if err := l.verify(t.Context(), Directory{}, "alice", "secret"); err == nil || !strings.Contains(err.Error(), "the LDAP response is too long") {
		t.Errorf("an endless answer: got %v", err)
	}
}

// TestLDAPLogin checks complete logins with the ldap method.
func TestLDAPLogin(t *testing.T) {
	m := startLDAP(t, &mockLDAP{passwords: map[string]string{"alice": "secret", "carol": "secret"}})
	store := NewStore(StoreConfig{TTL: time.Hour, AuthQuery: func(_ context.Context, user string) (Role, error) {
		return Role{Name: user, Exists: user == "alice", CanLogin: true}, nil
	}})
	a, err := NewAuthenticator(AuthenticatorConfig{HBA: m.rule(`ldapserver=127.0.0.1 ldapport=PORT ldapprefix=""`), Store: store})
	if err != nil {
		t.Fatal(err)
	}
	login := func(user, password string) Step {
		x, step := a.start(t.Context(), ConnInfo{Remote: netip.MustParseAddr("192.0.2.1"), User: user, Database: "app"})
		if !slices.Equal(step.Send, mustEncode(&pgproto3.AuthenticationCleartextPassword{})) {
			t.Fatalf("asked by %q", step.Send)
		}
		return x.Next(t.Context(), 'p', []byte(password+"\x00"))
	}
	for _, test := range []struct{ user, password, code, message string }{
		{"alice", "guess", "28000", `LDAP authentication failed for user "alice"`},
		{"alice", "", "28P01", "empty password returned by client"},
		{"carol", "secret", "28000", `role "carol" does not exist`},
		{"al\x00ice", "secret", "28000", "LDAP authentication failed for user \"al\x00ice\""},
	} {
		fail := login(test.user, test.password).Fail
		if fail == nil || fail.Code != test.code || fail.Message != test.message {
			t.Errorf("%q with %q: got %v", test.user, test.password, fail)
		} else if test.password != "" && strings.Contains(fail.Error(), test.password) {
			t.Errorf("the log has the password: %v", fail)
		}
	}
	done := login("alice", "secret").Done
	if done == nil || len(done.Candidates()) != 1 || store.roleKeysFor(cachedRole{user: "alice"}).credential() != nil {
		t.Fatalf("got %v; the directory's password must not pass for the role's", done)
	}
	if strings.Contains(fmt.Sprintf("%v %+v %#v", done, done, a.rules.Load().hba.entries[0].rule), "secret") {
		t.Error("the password is printed")
	}
	p, err := ParsePassfile(strings.NewReader("h:1:*:alice:other\n"), "pass")
	if err != nil {
		t.Fatal(err)
	}
	if got := done.WithPassfile(p, "h", "1", "app", "alice"); !got.Equal(NewPasswordCredential("other")) {
		t.Errorf("an entry of the password file: got %v", got)
	}
	passwordOf := func(c *Credential) string {
		send, _, err := c.Login("alice", nil, TrustAll).Next([]byte{0, 0, 0, 3})
		return fmt.Sprintf("%q %v", send, errors.Unwrap(err))
	}
	if got, want := passwordOf(done.WithPassfile(p, "h", "2", "app", "alice")), passwordOf(NewPasswordCredential("secret")); got != want {
		t.Errorf("a server without an entry is shown %s, want %s", got, want)
	}
}
