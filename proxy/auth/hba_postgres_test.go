package auth

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// tableRoles are the roles for the generated rules. The role "ghost" does not exist.
var tableRoles = []string{
	"CREATE ROLE alice LOGIN PASSWORD 'secret'", "SET password_encryption = 'md5'", "CREATE ROLE old LOGIN PASSWORD 'secret'", "RESET password_encryption",
	"CREATE ROLE staff", "CREATE ROLE admins", "CREATE ROLE app2",
	"CREATE ROLE bob LOGIN PASSWORD 'secret' IN ROLE staff", "CREATE ROLE carol LOGIN PASSWORD 'secret' IN ROLE admins",
	"GRANT staff TO admins", "GRANT app2 TO carol", "CREATE ROLE root SUPERUSER LOGIN",
	`CREATE ROLE "all" LOGIN`, `CREATE ROLE "+staff" LOGIN`, `CREATE ROLE "Two words, ""quoted""" LOGIN`,
}

// Rules and clients are generated from these words. A word that is listed twice is chosen more often.
var (
	tableUsers     = []string{"alice", "old", "bob", "carol", "root", "all", "+staff", `Two words, "quoted"`, "ghost", "staff"}
	tableDatabases = []string{"app", "app2", "staff", "bob", "all", "sameuser", "replication", "Two words", "ghost"}
	userWords      = []string{"all", "all", "all", "alice", "old", "bob", "carol", "root", "+staff", "+admins", "+ghost", "+alice", `"all"`, `"+staff"`, `+"staff"`, `"Two words, ""quoted"""`, "ghost", "Alice"}
	databaseWords  = []string{
		"all", "all", "app", "app2", "staff", "sameuser", "samerole", "samegroup", "replication", "replication",
		`"all"`, `"sameuser"`, `"replication"`, `"Two words"`, "ghost", `a"p"p`,
	}
	addressWords = []string{
		"all", "all", "samehost", "samenet", "127.0.0.1/32", "127.0.0.0/8", "127.0.0.0/30", "127.1.2.3/16", "0.0.0.0/0", "10.0.0.0/8",
		"127.0.0.1 255.255.255.255", "127.9.9.1 255.0.0.255", "127.0.0.2 0.0.0.3", "::1/128", "::/0", "::/127", "::1 ffff:ffff::1", "::2 ::2",
		"::ffff:127.0.0.1/128", "::ffff:0:0/96",
	}
	methodWords = []string{"trust", "reject", "scram-sha-256", "md5", "password"}
	typeWords   = []string{"local", "local", "host", "host", "host", "hostssl", "hostnossl", "hostnogssenc", "hostgssenc"}
	sources     = []string{"", "127.0.0.1", "127.0.0.2", "127.1.0.1", "127.200.0.3", "::1"}
)

func oneOf(r *rand.Rand, words []string) string { return words[r.IntN(len(words))] }

// listOf returns one or more random words, in a randomly chosen list syntax.
func listOf(r *rand.Rand, words []string) string {
	list := oneOf(r, words)
	for r.IntN(3) == 0 {
		list += oneOf(r, []string{",", ", ", ",,"}) + oneOf(r, words)
	}
	return list
}

// table generates a random pg_hba.conf. Its first line identifies it by name.
func table(r *rand.Rand, name string) string {
	var b strings.Builder
	// The file rejects its own name as a database, and no other file's, so that replaceHBA can detect when it
	// is in effect.
	fmt.Fprintf(&b, "local %s all reject\nlocal table0,table1,table2,table3,table4 all trust\nlocal postgres postgres trust\n", name)
	for range 14 {
		kind := oneOf(r, typeWords)
		fmt.Fprintf(&b, "%s\t%s %s ", kind, listOf(r, databaseWords), listOf(r, userWords))
		if kind != "local" {
			b.WriteString(oneOf(r, addressWords) + " ")
		}
		fmt.Fprintf(&b, "%s # comment\n", oneOf(r, methodWords))
	}
	return b.String()
}

// visitor is a client that connects to both PostgreSQL and the Authenticator.
type visitor struct {
	login
	source string // source address; empty for the Unix socket
}

func (v visitor) String() string {
	return fmt.Sprintf("user %q, database %q, from %q, TLS %v, replication %v", v.user, v.database, v.source, v.tls, v.replication)
}

func (v visitor) info() ConnInfo {
	c := ConnInfo{Local: v.source == "", TLS: v.tls, User: v.user, Database: v.database, Replication: v.replication}
	if !c.Local {
		c.Remote = netip.MustParseAddr(v.source)
	}
	return c
}

// visitors picks clients for a set of rules: one that matches each rule, if there is one, and some others.
func visitors(t *testing.T, r *rand.Rand, h *HBA, dir Directory, ipv6 bool) []visitor {
	var all []visitor
	for _, user := range tableUsers {
		for _, database := range append([]string{""}, tableDatabases...) { // "" stands for physical replication
			for _, source := range sources {
				if source == "::1" && !ipv6 {
					continue
				}
				l := login{user: user, database: database, replication: database == ""}
				all = append(all, visitor{l, source})
				if l.tls = true; source != "" {
					all = append(all, visitor{l, source})
				}
			}
		}
	}
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	some, met := slices.Clone(all[:8]), map[int]bool{}
	for _, v := range all[8:] {
		rule, err := h.visit(t.Context(), v.info(), Present{Known: true}, dir).rule()
		if err != nil {
			t.Fatal(err)
		}
		if !met[rule.Line] {
			met[rule.Line] = true
			some = append(some, v)
		}
	}
	return some
}

// ask connects as v and returns the server's first response. It waits until the server has closed the
// connection.
func (s *realServer) ask(t *testing.T, v visitor) event {
	t.Helper()
	network, address, dialer := "unix", filepath.Join(s.SocketDir, fmt.Sprintf(".s.PGSQL.%d", s.Port)), net.Dialer{}
	if v.source != "" {
		source := netip.MustParseAddr(v.source)
		to := netip.AddrFrom4([4]byte{127, 0, 0, 1})
		if source.Is6() {
			to = source
		}
		network, address = "tcp", netip.AddrPortFrom(to, uint16(s.Port)).String()
		dialer.LocalAddr = &net.TCPAddr{IP: source.AsSlice()}
	}
	conn, err := dialer.DialContext(t.Context(), network, address)
	if err != nil {
		t.Fatal(err)
	}
	p := s.greet(t, conn, &v.login)
	messages, _ := p.next(nil)
	if len(messages) == 0 {
		t.Fatalf("%s: the server says nothing", v)
	}
	// Wait for the server process to exit, so that processes do not pile up.
	if half, ok := p.conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
	_, _ = io.Copy(io.Discard, p.conn)
	_ = p.conn.Close()
	return v.describe(messages[0])
}

// replaceHBA installs new rules on the server and waits until they are in effect. Their first line must
// reject the database name.
func (s *realServer) replaceHBA(t *testing.T, control *pgx.Conn, text, name string) {
	t.Helper()
	s.writeHBA(t, text)
	if _, err := control.Exec(t.Context(), "SELECT pg_reload_conf()"); err != nil {
		t.Fatal(err)
	}
	await.Until(t, "the server applies the rules", func(context.Context) error {
		if !strings.Contains(string(s.ask(t, visitor{login: login{user: "alice", database: name}})), "pg_hba.conf rejects") {
			return fmt.Errorf("its log ends with:\n%s", s.LogTail(20))
		}
		return nil
	})
}

func (s *realServer) writeHBA(t *testing.T, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(s.DataDir, "pg_hba.conf"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// directory returns a Directory that supplies role memberships from the server, queried as package backend
// does.
func (s *realServer) directory(t *testing.T, control *pgx.Conn) Directory {
	t.Helper()
	rows, err := control.Query(t.Context(), `WITH RECURSIVE g (who, oid) AS (SELECT rolname, oid FROM pg_roles`+
		` UNION SELECT g.who, m.roleid FROM pg_auth_members AS m JOIN g ON m.member = g.oid)`+
		` SELECT g.who::text, r.rolname::text FROM g JOIN pg_roles AS r USING (oid)`)
	if err != nil {
		t.Fatal(err)
	}
	groups := map[string][]string{}
	var who, of string
	if _, err := pgx.ForEachRow(rows, []any{&who, &of}, func() error {
		groups[who] = append(groups[who], of)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return Directory{Groups: func(_ context.Context, user string) ([]string, error) { return groups[user], nil }}
}

// TestHBADecidesAsPostgreSQL checks that PostgreSQL and an Authenticator treat clients the same under the
// same generated rules. Both must request the same method, accept the client, or reject it with the same
// error.
func TestHBADecidesAsPostgreSQL(t *testing.T) {
	s := &realServer{Server: pgtest.StartCluster(t, pgtest.Options{}).Primary(), clients: map[string]tls.Certificate{}}
	s.enableTLS(t)
	control, err := s.Conn(t.Context(), "postgres", pgtest.Superuser)
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close(context.WithoutCancel(t.Context()))
	for _, sql := range tableRoles {
		if _, err := control.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	dir := s.directory(t, control)
	interfaces, err := hostInterfaces()
	if err != nil {
		t.Fatal(err)
	}
	store := NewStore(StoreConfig{AuthQuery: s.lookup, TTL: time.Hour, Timeout: time.Minute})
	probe, err := new(net.Dialer).DialContext(t.Context(), "tcp", fmt.Sprintf("[::1]:%d", s.Port))
	ipv6 := err == nil
	if ipv6 {
		probe.Close()
	} else {
		t.Logf("this host has no ::1, so that all clients come by IPv4: %v", err)
	}
	for seed := range uint64(5) {
		r := rand.New(rand.NewPCG(seed, 0))
		name := fmt.Sprintf("table%d", seed)
		text := table(r, name)
		s.replaceHBA(t, control, text, name)
		h, err := ParseHBA(strings.NewReader(text), "pg_hba.conf")
		if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		// cached, because it is called thousands of times
		h.interfaces = func() ([]netip.Prefix, error) { return interfaces, nil }
		a, err := NewAuthenticator(AuthenticatorConfig{HBA: h, Store: store, Directory: dir})
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range visitors(t, r, h, dir, ipv6) {
			c := v.info()
			if v.tls {
				c.Binding = EndpointBinding(s.leaf)
			}
			o := &ours{ctx: t.Context(), auth: a, conn: c}
			messages, _ := o.next(nil)
			if got, want := v.describe(messages[0]), s.ask(t, v); got != want {
				t.Errorf("%s, by line %d:\n      got %s\nPostgreSQL %s\nby these rules:\n%s", v, o.x.Rule.Line, got, want, text)
			}
		}
	}
	s.compareLines(t, control)
}

// hbaLines are lines that PostgreSQL 15 and pgproxy both accept or both reject, unless differs gives a
// reason.
var hbaLines = []struct{ text, differs string }{
	{"local all all trust", ""},
	{"local all all", ""},
	{"local all", ""},
	{"local", ""},
	{"locale all all trust", ""},
	{"LOCAL all all trust", ""},
	{`"local" all all trust`, ""},
	{"local,host all all trust", ""},
	{"local all all trust,md5", ""},
	{"local all all Trust", ""},
	{"local all all \"trust\"", ""},
	{"local all all peer map=x", ""},
	{"local all all trust map=x", ""},
	{"local all all ident", ""},
	{"local all all cert", ""},
	{"local all all md5 clientcert=verify-ca", ""},
	{"host all all all", ""},
	{"host all all 10.0.0.1 trust", ""},
	{"host all all 10.0.0.1", ""},
	{"host all all 10.0.0.1/33 trust", ""},
	{"host all all 10.0.0.1/x trust", ""},
	{"host all all 10.0.0.1/ trust", ""},
	{"host all all 10.0.0.1/-1 trust", ""},
	{"host all all 10.0.0.1/08 trust", "no leading zeros"},
	{"host all all 10.0.0/8 trust", "to PostgreSQL it is 10.0.0.0/8, and 10.1/16 is 10.0.0.1/16"},
	{"host all all 010.0.0.1/32 trust", "to PostgreSQL it is 8.0.0.1"},
	{"host all all 10.0.0.1 ffff:: trust", ""},
	{"host all all ::1 255.0.0.0 trust", ""},
	{"host all all ::1/129 trust", ""},
	{"host all all 10.0.0.1,10.0.0.2 trust", ""},
	{"host all all 10.0.0.1/32,all trust", ""},
	{"host all all example.org/24 trust", ""},
	{"host all all all all trust", ""},
	{"host all all all peer", ""},
	{"host all all all cert", ""},
	{"host all all all trust clientcert=verify-ca", ""},
	{"host all all all md5 clientname=CN", ""},
	{"hostssl all all all cert", ""},
	{"hostssl all all all cert map=x clientname=DN", ""},
	{"hostssl all all all cert clientname=x", ""},
	{"hostssl all all all cert clientcert=verify-full", ""},
	{"hostssl all all all cert clientcert=verify-ca", ""},
	{"hostssl all all all md5 clientcert=verify-full", ""},
	{"hostssl all all all md5 clientcert=1", ""},
	{"hostssl all all all md5 clientcert", ""},
	{"hostssl all all all md5 unknown=1", ""},
	{"host all all all ident", "pgproxy asks no ident server"},
	{"host all all all ldap", ""},
	{"host all all all ldap ldapserver=a", ""},
	{"host all all all ldap ldapserver=a ldapprefix=x", ""},
	{"host all all all ldap ldapserver=\"a b\" ldapsuffix=x ldaptls=1 ldapport=1389", ""},
	{"host all all all ldap ldapserver=a ldapbasedn=x", ""},
	{"host all all all ldap ldapserver=a ldapbasedn=x ldapsearchattribute=mail ldapbinddn=y ldapbindpasswd=z", ""},
	{"host all all all ldap ldapserver=a ldapbasedn=x ldapsearchfilter=(x=$username) ldapsearchattribute=mail", ""},
	{"host all all all ldap ldapserver=a ldapbasedn=x ldapprefix=x", ""},
	{"host all all all ldap ldapserver=a ldapbindpasswd=x ldapprefix=x", ""},
	{"host all all all ldap ldapserver=a ldapscheme=ldapi ldapprefix=x", "PostgreSQL only warns"},
	{"host all all all ldap ldapserver=a ldapport=x ldapprefix=x", ""},
	{"host all all all ldap ldapurl=\"ldap://a/dc=net?uid?sub\"", ""},
	{"host all all all ldap ldapurl=\"ldap://a\" ldapprefix=x", ""},
	{"host all all all ldap ldapurl=\"ldap://a\"", ""},
	{"host all all all ldap ldapurl=\"ldap://a/dc=net\" ldapprefix=x", ""},
	{"host all all all ldap ldapurl=\"http://a/dc=net\"", ""},
	{"host all all all md5 ldapserver=a", ""},
}

// compareLines checks hbaLines against the server, which parses them without loading them.
func (s *realServer) compareLines(t *testing.T, control *pgx.Conn) {
	t.Helper()
	var text strings.Builder
	for _, l := range hbaLines {
		text.WriteString(l.text + "\n")
	}
	s.writeHBA(t, text.String())
	rows, err := control.Query(t.Context(), "SELECT line_number, type IS NOT NULL, coalesce(error, '') FROM pg_hba_file_rules")
	if err != nil {
		t.Fatal(err)
	}
	faults := map[int]string{}
	var line int
	var taken bool
	var fault string
	if _, err := pgx.ForEachRow(rows, []any{&line, &taken, &fault}, func() error {
		if faults[line] = fault; !taken && fault == "" {
			faults[line] = "refused" // PostgreSQL 15 does not always give a reason
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if len(faults) != len(hbaLines) {
		t.Errorf("PostgreSQL has read %d of %d lines", len(faults), len(hbaLines))
	}
	for i, l := range hbaLines {
		_, err := ParseHBA(strings.NewReader(l.text), "pg_hba.conf")
		if same := (err == nil) == (faults[i+1] == ""); same != (l.differs == "") {
			t.Errorf("%s:\n      got %v\nPostgreSQL %q\nexpected difference: %q", l.text, err, faults[i+1], l.differs)
		}
	}
}
