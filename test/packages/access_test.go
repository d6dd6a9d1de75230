package packages

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

var accessSeed = flag.Uint64("access-seed", 0, "seed of the rules in TestAccessIsKept; 0 for a new one")

const hbaFile = "/etc/postgresql/15/main/pg_hba.conf"

// accessRoles creates a role for each kind of password, and a second database.
const accessRoles = `CREATE DATABASE hr; CREATE ROLE staff; ALTER ROLE postgres PASSWORD '` + password + `';
	CREATE ROLE clerk LOGIN IN ROLE staff PASSWORD '` + password + `';
	SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD '` + password + `'`

// A login is one attempt of a client to connect.
type login struct {
	from           *netlab.Host
	role, database string
	tls            bool
	password       string
}

func (l login) String() string {
	return fmt.Sprintf("%s to %s from %s (TLS %v, password %q)", l.role, l.database, l.from.Name, l.tls, l.password)
}

// query logs in at host:port, and runs sql.
func (l login) query(ctx context.Context, address, sql string) ([]*pgconn.Result, error) {
	mode := map[bool]string{true: "require", false: "disable"}[l.tls]
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("postgres://%s:%s@%s/%s?sslmode=%s", l.role, l.password, address, l.database, mode))
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = l.from.DialContext
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return conn.Exec(ctx, sql).ReadAll()
}

// admitted reports whether the login succeeds at host:port, and can run a query. Any other result than a success or
// a refusal of the login fails the test.
func (l login) admitted(t *testing.T, address string) bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := l.query(ctx, address, "SELECT 1")
	_, atLogin := errors.AsType[*pgconn.ConnectError](err)
	// Without a CA, the server refuses the method cert with F0000.
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && atLogin && (strings.HasPrefix(pg.Code, "28") || pg.Code == "F0000") {
		return false
	}
	if err != nil {
		t.Fatalf("%v at %s: %v", l, address, err)
	}
	return true
}

// drawRules returns random rules for the clients of TestAccessIsKept.
func drawRules(r *rand.Rand) (rules []string) {
	one := func(of ...string) string { return of[r.IntN(len(of))] }
	for range 5 + r.IntN(5) {
		kind, method := one("host", "host", "hostssl", "hostnossl"), one("scram-sha-256", "scram-sha-256", "md5", "md5", "password", "reject", "reject", "trust", "cert")
		if method == "cert" {
			kind = "hostssl"
		}
		rules = append(rules, strings.Join([]string{
			kind, one("all", "all", "app", "hr", "sameuser", `"all"`, "hr,replication"), one("all", "all", "app", "+staff", "postgres", "legacy,app", "@team"),
			one("all", "10.77.0.50/32", "10.77.0.0/24", "172.20.0.0 255.255.0.0", "samenet", "0.0.0.0/0"), method,
		}, " "))
	}
	return rules
}

// An accessCheck compares logins with those before pgproxy init.
type accessCheck struct {
	t      *testing.T
	rules  string
	logins []login
	before map[login]bool
}

// record tries each login on a server. It also tries those that succeed with a wrong password.
func (c *accessCheck) record(address string) {
	c.before = map[login]bool{}
	for _, l := range c.logins {
		if c.before[l] = l.admitted(c.t, address); c.before[l] {
			l.password = "wrong"
			c.before[l] = l.admitted(c.t, address)
		}
	}
}

// compare checks that the server admits the same clients, and that pgproxy admits exactly those whose password the
// server has checked. The others have matched a rule with trust, which the plan must name.
func (c *accessCheck) compare(when, host string) {
	c.t.Helper()
	for l, was := range c.before {
		wrong := l
		wrong.password = "wrong"
		for port, want := range map[string]bool{":5432": was, ":9999": was && !c.before[wrong]} {
			if got := l.admitted(c.t, host+port); got != want {
				c.t.Errorf("%s: %v at %s: admitted %v, want %v", when, l, host+port, got, want)
			}
		}
		if l.role == "app" && l.password == password {
			for _, role := range []string{"pgproxy", "repl"} {
				if l.role = role; l.admitted(c.t, host+":5432") {
					c.t.Errorf("%s: %v is admitted without that role's password", when, l)
				}
			}
		}
	}
	if c.t.Failed() {
		c.t.Fatalf("the rules were:\n%s", c.rules)
	}
}

// TestAccessIsKept runs pgproxy init with generated rules in pg_hba.conf. It compares logins before and after, on both
// ports. With the last rules, it also compares them on a host that has joined and was promoted.
func TestAccessIsKept(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	seed := cmp.Or(*accessSeed, uint64(time.Now().UnixNano()))
	t.Logf("seed %d", seed)
	random, lab := rand.New(rand.NewPCG(seed, 0)), network(t)
	h1, h2 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2")
	c := accessCheck{t: t}
	for name, address := range map[string]string{"near": "10.77.0.50/24", "neighbor": "10.77.0.60/24", "far": "172.20.0.5/24"} {
		client, err := lab.Add(name, address)
		if err != nil {
			t.Fatal(err)
		}
		for _, role := range []string{"app", "clerk", "legacy", "postgres"} {
			for _, database := range []string{"app", "hr"} {
				c.logins = append(c.logins, login{client, role, database, true, password}, login{client, role, database, false, password})
			}
		}
	}
	for name, network := range map[string]string{"far": "10.77.0.0/24", "h1": "172.20.0.0/24", "h2": "172.20.0.0/24"} {
		if out, err := lab.Host(name).Command(t.Context(), "ip", "route", "add", network, "dev", "eth0").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	h1.server()
	h1.sql("postgres", accessRoles+"; ALTER SYSTEM SET listen_addresses = '*'; ALTER SYSTEM SET wal_log_hints = on")
	h1.run("echo clerk legacy >/etc/postgresql/15/main/team")
	// The last rules have every method, so that the failover is compared with clients of each kind.
	fixed := []string{"hostssl hr +staff 10.77.0.50/32 trust", "hostssl app legacy all md5", "hostssl hr app 172.20.0.0/16 cert", "host app app 10.77.0.0/24 scram-sha-256"}
	const rounds = 3
	for round := range rounds {
		rules := drawRules(random)
		if round == rounds-1 {
			rules = append(fixed, rules...)
		}
		c.rules = "local all postgres peer\n" + strings.Join(rules, "\n") + "\n"
		h1.runWithInput(c.rules, "systemctl stop pgproxy; rm -rf /etc/pgproxy/* /var/lib/pgproxy; cat >"+hbaFile+"; systemctl restart postgresql@15-main")
		c.record("10.77.0.11:5432")
		plan := h1.run("pgproxy init --yes --vip 10.77.0.100/24")
		want := len(slices.DeleteFunc(rules, func(rule string) bool { return !strings.HasSuffix(rule, "trust") && !strings.HasSuffix(rule, "cert") }))
		if got := len(regexp.MustCompile(`NOT CARRIED OVER: ".* (trust|cert)"`).FindAllString(plan, -1)); got != want {
			t.Errorf("the plan names %d rules, want %d:\n%s", got, want, plan)
		}
		c.compare("after init", "10.77.0.11")
	}

	h2.run(h1.invitation())
	h1.awaitOutput("pgproxy status", "^h2 .* streaming")
	c.compare("after join", "10.77.0.12")
	h1.run("kill -9 $(" + postmaster + ")")
	h2.awaitOutput("pgproxy status", "^primary h2 ")
	h2.awaitOutput("pgproxy status", "^h1 .* streaming")
	c.compare("after the failover", "10.77.0.11")
	c.compare("after the failover", "10.77.0.12")
}

// awaitMembers waits until the block in the machine's pg_hba.conf lists exactly the given addresses.
func (m *machine) awaitMembers(addresses ...string) {
	m.t.Helper()
	m.awaitOutput(`awk '/ # member$/ { printf "%s ", $4 }' `+hbaFile, "^"+strings.Join(addresses, "/32 ")+"/32 $")
}

// certificate returns the fingerprint of the certificate that the machine presents on a port.
func certificate(port string) string {
	return "openssl s_client -starttls postgres -connect localhost:" + port + " </dev/null 2>/dev/null | openssl x509 -noout -subject -fingerprint"
}

// TestUpdateAfterEarlierInit follows the manual on a cluster that release 1.0.1 has set up, whose init did not keep
// the server's access rules. One host joins it after the upgrade.
func TestUpdateAfterEarlierInit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab, earlier := network(t), oldDeb(t, "3513649a")
	deb, _ := newDeb(t)
	client, err := lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	c := bootThree(t, lab, debian)
	h1 := c.hosts["h1"]
	h1.server()
	h1.sql("postgres", accessRoles)
	h1.run("printf 'local all postgres peer\\nhostssl app app 10.77.0.50/32 scram-sha-256\\nhost all all all reject\\n' >" + hbaFile)
	for name, m := range c.hosts {
		m.put(map[bool][]byte{true: deb, false: earlier}[name == "h3"])
		m.run("dpkg -i " + downloaded)
	}
	h1.run("pgproxy init --yes --vip 10.77.0.100/24")
	c.hosts["h2"].run(h1.invitation())
	before := h1.files("/etc/postgresql /etc/pgproxy")
	upgrade := readProcedure(t, "old-releases.md", "Stop and start all members")
	h2 := c.hosts["h2"]
	h1.wait("the old cluster is healthy", "", upgrade.step(1))
	h1.put(deb)
	h2.put(deb)
	h2.run(upgrade.step(4) + "! systemctl restart pgproxy")
	h2.awaitOutput("systemctl show -P ExecMainStatus pgproxy; journalctl -u pgproxy | grep -c 'stop pgproxy on all hosts'", "^78\n[12]$")
	h1.run(upgrade.step(2) + upgrade.step(4))
	h2.run(upgrade.step(3))
	h1.run(upgrade.step(5))
	h2.run(upgrade.step(5))
	h1.awaitHealthyOf(2)
	h1.run(upgrade.step(6))
	if now := h1.files("/etc/postgresql /etc/pgproxy"); now != before {
		t.Errorf("the upgrade has changed the files from\n%s\nto\n%s", before, now)
	}
	c.hosts["h3"].run(h1.invitation())
	expect := func(open bool) {
		t.Helper()
		for _, host := range []string{"10.77.0.11", "10.77.0.12", "10.77.0.13"} {
			direct, through := login{client, "clerk", "hr", true, password}.admitted(t, host+":5432"), login{client, "app", "hr", false, password}.admitted(t, host+":9999")
			if direct != open || through != open || !(login{client, "app", "app", !open, password}).admitted(t, host+":9999") {
				t.Errorf("%s: clients that the rules reject are admitted directly: %v, and through pgproxy: %v; want %v, and the application in any case", host, direct, through, open)
			}
		}
	}
	files := h1.files("/etc/postgresql /etc/pgproxy") // The join has added a member.
	expect(true)
	h1.awaitOutput("pgproxy status | grep -c 'init --update'", "^3$")
	h1.awaitOutput("pgproxy check", "^note: .*10.77.0.0/24.*no TLS.*init --update")

	p := readProcedure(t, "old-releases.md", "Clusters from an earlier init")
	t.Log(h1.run(p.step(2)))
	if now := h1.files("/etc/postgresql /etc/pgproxy"); now != files {
		t.Errorf("the dry run has changed the files from\n%s\nto\n%s", files, now)
	}
	for _, name := range []string{"h1", "h2", "h3"} {
		update := strings.TrimSpace(p.step(4)) + " --yes"
		if m := c.hosts[name]; name == "h2" {
			m.killAtEachStep(strings.TrimPrefix(update, "sudo "), 4)
		}
		c.hosts[name].run(update)
		c.hosts[name].awaitMembers("10.77.0.11", "10.77.0.12", "10.77.0.13")
		c.hosts[name].awaitHealthy("h1")
	}
	expect(false)
	h1.wait("the note is gone", "", "s=$("+strings.TrimSpace(p.step(5))+` && pgproxy check 2>&1) && ! echo "$s" | grep 'init --update'`)
	h1.run("cd /tmp; sudo -u postgres sh -ec 'createdb copy; pg_dump -Fc app | pg_restore --single-transaction -d copy'")
}
