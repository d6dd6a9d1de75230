package packages

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// An inUse is a running primary with standbys and restrictive rules, which gets pgproxy.
type inUse struct {
	*site
	others []*netlab.Lab // networks for replication and for heartbeats, if there are any
	client *netlab.Host
	port   string
	rows   int // number of rows that write has added
}

// partnerOff is the file with which the test tells fenceStandIn that the other host is off.
const partnerOff = "/etc/partner-off"

// fenceStandIn is a fence agent that reports every host as on. It confirms the action off only if partnerOff exists.
const fenceStandIn = `printf '#!/bin/sh\ngrep -qx action=status || test -e ` + partnerOff + `\n' | install -m 755 /dev/stdin /usr/sbin/fence_ipmilan`

// add boots a host with the package on all networks.
func (s *inUse) add(name string) *machine {
	s.t.Helper()
	m := s.bootAgain(s.t, name)
	for i, lab := range s.others {
		if _, err := s.nets[name].Attach(lab, fmt.Sprint("eth", i+1), fmt.Sprintf("10.%d.0.1%s/24", 78+i, name[1:])); err != nil {
			s.t.Fatal(err)
		}
	}
	m.put(s.deb)
	m.run("dpkg -i " + downloaded + " && " + fenceStandIn)
	s.hosts[name] = m
	return m
}

// checkAccess checks the rules and the TLS that the first primary had, through the virtual IP and through each host.
func (s *inUse) checkAccess() {
	s.t.Helper()
	hosts := []string{"10.77.0.100"}
	for name, m := range s.hosts {
		hosts = append(hosts, "10.77.0.1"+name[1:])
		m.wait("pgproxy has the server's certificate", "", fmt.Sprintf(`a=$(%s) && test "$a" = "$(%s)"`, certificate("5432"), certificate(s.port)))
		m.wait("the cluster is healthy", "", "pgproxy status")
	}
	s.onNetwork("client", "ip neighbor flush all")
	for _, host := range hosts {
		for l, want := range map[login]bool{
			{s.client, "app", "app", true, password}: true, {s.client, "app", "app", false, password}: false,
			{s.client, "app", "hr", true, password}: false, {s.client, "postgres", "app", true, password}: false,
		} {
			for _, port := range []string{s.port, "5432"} {
				if got := l.admitted(s.t, host+":"+port); got != want {
					s.t.Errorf("%v at %s:%s: admitted %v, want %v", l, host, port, got, want)
				}
			}
		}
	}
}

// query repeats sql as the application on the virtual IP until it succeeds, and returns the last result.
func (s *inUse) query(sql string) (last *pgconn.Result) {
	s.t.Helper()
	await.Until(s.t, sql, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // The virtual IP may still lead to a lost host.
		defer cancel()
		results, err := login{s.client, "app", "app", true, password}.query(ctx, "10.77.0.100:"+s.port, sql)
		if err == nil {
			last = results[len(results)-1]
		}
		return err
	})
	return last
}

// write commits a row through the virtual IP, and checks that all earlier rows exist.
func (s *inUse) write() {
	s.t.Helper()
	s.rows++
	got := s.query(fmt.Sprintf("INSERT INTO kept VALUES (%d) ON CONFLICT DO NOTHING; SELECT count(*) FROM kept", s.rows))
	if got, want := string(got.Rows[0][0]), fmt.Sprint(s.rows+1); got != want {
		s.t.Errorf("the table has %s rows, want %s", got, want)
	}
}

// likePgpool checks SHOW pool_nodes, and one of pgpool-II's programs on each host.
func (s *inUse) likePgpool() {
	s.t.Helper()
	if got := len(s.query("SHOW pool_nodes").Rows); got != len(s.hosts) {
		s.t.Errorf("SHOW pool_nodes has %d rows, want %d", got, len(s.hosts))
	}
	for name := range s.hosts {
		s.onNetwork(name, fmt.Sprintf(`export PCPPASSFILE=%s/pcppass PATH=$PATH:/usr/sbin; umask 077; echo '*:*:pgpool:%s' >"$PCPPASSFILE"
pcp_node_count -h 127.0.0.1 -p 9898 -U pgpool -w | tee /dev/fd/2 | grep -qx %d`, s.t.TempDir(), password, len(s.hosts)))
	}
}

// usesThreeNetworks checks the heartbeats, the synchronous standby and the virtual IPs for reads and for replication.
func (s *inUse) usesThreeNetworks() {
	s.t.Helper()
	s.each(func(m *machine) {
		m.awaitOutput("pgproxy watchdog", "10.79.0.1[12]:9000 +up")
		m.awaitOutput("pgproxy nodes", " sync ")
		m.wait("the virtual IPs respond", "", "pg_isready -h 10.77.0.101 -p 9998 && pg_isready -h 10.78.0.100")
		m.awaitOutput(locally("postgres", "SELECT host(client_addr) FROM pg_stat_replication UNION SELECT sender_host FROM pg_stat_wal_receiver"), "^10.78.0.1")
	})
}

// logFailure prints each host's log of pgproxy if the test has failed.
func (s *inUse) logFailure() {
	if s.t.Failed() {
		s.each(func(m *machine) { s.t.Log(m.try("", "journalctl -n 40 --no-pager -u pgproxy")) })
	}
}

// ownCertificate gives the server a new certificate of the operator's.
const ownCertificate = "make-ssl-cert generate-default-snakeoil --force-overwrite; cp /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/ssl/certs/db.pem; " +
	"pg_conftool 15 main set ssl_cert_file /etc/ssl/certs/db.pem"

// An example is one of the manual's examples for init --config.
type example struct {
	heading, port string
	standbys      []string
	networks      int
	survives      string       // what the last join says
	failsOver     bool         // the cluster needs no operator when the primary's host is lost
	checkKeys     func(*inUse) // checks that the example's keys are in effect, except the port
}

// startInUse starts a primary with data and restrictive rules, and its standbys.
func startInUse(t *testing.T, e example) *inUse {
	s := &inUse{site: &site{cluster: cluster{t, map[string]*machine{}}, lab: network(t), nets: map[string]*netlab.Host{}}, port: e.port}
	s.deb, _ = newDeb(t)
	for range e.networks - 1 {
		s.others = append(s.others, network(t))
	}
	var err error
	if s.client, err = s.lab.Add("client", "10.77.0.50/24", "10.77.0.1/24"); err != nil { // It is the gateway too.
		t.Fatal(err)
	}
	s.nets["client"] = s.client
	const rules = "printf 'local all postgres peer\\nhostssl replication copier samenet scram-sha-256\\nhostssl app app 10.77.0.50/32 scram-sha-256\\nhost all all all reject\\n' >" +
		hbaFile + "; " + ownCertificate
	h1 := s.add("h1")
	h1.server()
	h1.sql("postgres", accessRoles+"; RESET ALL; CREATE ROLE copier LOGIN REPLICATION PASSWORD '"+password+"'; ALTER SYSTEM SET listen_addresses = '*'")
	h1.sql("app", "SET ROLE app; CREATE TABLE kept (n int PRIMARY KEY); INSERT INTO kept VALUES (0)")
	h1.run(rules + "; systemctl restart postgresql@15-main; echo pgpool:5ebe2294ecd0e0f08eab7690d2a6ee69 | install -o postgres -m 600 /dev/stdin /etc/pgproxy/pcp.conf")
	for _, name := range e.standbys {
		s.add(name).follow("", fmt.Sprintf("%s; systemctl stop postgresql@15-main; rm -r %s; cd /\n"+
			"sudo -u postgres PGPASSWORD=%s pg_basebackup -h 10.%d.0.11 -U copier -D %[2]s -RN -c fast; systemctl start postgresql@15-main", rules, dataDirectory, password, 77+e.networks/2))
	}
	return s
}

// setUp runs init with the example's file, and then join on each standby's host.
func (s *inUse) setUp(e example) {
	t, h1 := s.t, s.hosts["h1"]
	keys := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(section(t, "existing-server.md", e.heading))[1]
	initialize := documented(t, "existing-server.md", "Further keys", "sudo pgproxy init") + " --yes"
	t.Log(h1.runWithInput(keys, "cat >cluster.yaml; "+initialize))
	h1.run(initialize)
	var said string
	for _, name := range e.standbys {
		const identity = "stat -c '%i %y' " + dataDirectory + "/PG_VERSION"
		m := s.hosts[name]
		before := m.run(identity)
		if said = m.run(h1.invitation()); m.run(identity) != before {
			t.Errorf("%s was copied again:\n%s", name, said)
		}
	}
	if t.Log(said); !strings.Contains(said, e.survives) {
		t.Errorf("join does not say %q", e.survives)
	}
}

// TestExistingInstallations sets up the manual's examples for init --config. Each begins with running servers. A
// failover, the loss of a host, a replacement host and a witness follow.
func TestExistingInstallations(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, e := range []example{
		{"Three hosts in place of pgpool-II", "9999", []string{"h2", "h3"}, 1, "any 1 of its hosts", true, (*inUse).likePgpool},
		{"Two hosts and another port", "5433", []string{"h2"}, 1, "takeover --accept-loss", false, func(*inUse) {}},
		{"Two hosts with three networks and fence devices", "9999", []string{"h2"}, 3, "two_hosts: fence", true, (*inUse).usesThreeNetworks},
	} {
		t.Run(e.heading, func(t *testing.T) {
			s := startInUse(t, e)
			defer s.logFailure()
			check := func() {
				t.Helper()
				s.write()
				s.each(func(m *machine) {
					m.awaitOutput("pgproxy nodes | grep -c ' up .* streaming'", fmt.Sprint("^", len(e.standbys), "$"))
				})
				s.checkAccess()
				e.checkKeys(s)
				s.hosts["h1"].wait("the hosts do not differ", "", "pgproxy config diff")
			}
			s.setUp(e)
			check()

			s.hosts["h1"].run("kill -9 $(" + postmaster + ")")
			s.hosts["h1"].awaitOutput("pgproxy status", "^primary h[23] ")
			check()

			lost, survivor := "h1", "h2"
			if e.failsOver {
				lost, survivor = s.primary(), "h1"
			}
			s.powerOff(lost, s.hosts[lost])
			s.hosts[survivor].run("touch " + partnerOff)
			s.write()
			s.hosts[survivor].run("rm " + partnerOff)
			s.hosts[survivor].awaitOutput("pgproxy nodes", "^"+lost+" .* down ")
			replacement := s.add(lost)
			for name := range s.hosts {
				s.onNetwork(name, "ip neighbor flush all")
			}
			replacement.run(s.hosts[survivor].invitation())
			check()

			s.others = nil
			witness := s.add("h4")
			delete(s.hosts, "h4")
			witness.run("rm /usr/sbin/fence_ipmilan; " + replacement.invitation() + " --witness")
			witness.wait("the witness sees a healthy cluster", "", "pgproxy status")
			check()
			if out := replacement.run("cat " + hbaFile); strings.Contains(out, "10.77.0.14") {
				t.Errorf("the witness has a line:\n%s", out)
			}
		})
	}
}

// TestToolsAfterInit runs the usual tools on a server that systemd has started, and on one that the agent has started.
func TestToolsAfterInit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	m := bootWithPackage(t, lab, "h1")
	if _, err := lab.Add("other", "10.77.0.99/24"); err != nil {
		t.Fatal(err)
	}
	m.server()
	m.sql("app", "CREATE TABLE kept AS SELECT 42 AS n; ALTER ROLE postgres PASSWORD '"+password+"'")
	m.run(ownCertificate + "; systemctl restart postgresql@15-main")
	m.refuses("pgproxy init --yes --vip 10.77.0.100 --vip 10.77.0.99", "another machine")
	plan := m.run("pgproxy init --yes --vip 10.77.0.100")
	for _, want := range []string{"to every database from 10.77.0.0/24", "does not cover the virtual IP 10.77.0.100", "use pgproxy restart"} {
		if !strings.Contains(plan, want) {
			t.Errorf("the plan lacks %q:\n%s", want, plan)
		}
	}
	for _, port := range []string{"5432", "9999"} {
		m.follow("", "export PGHOST=127.0.0.1 PGUSER=postgres PGPORT="+port+`
pg_dumpall >all.sql; grep -q 'CREATE TABLE public.kept' all.sql
pg_dump -Fc -f dump app; createdb copy$PGPORT; pg_restore --single-transaction -d copy$PGPORT dump
test "$(psql -Atc 'TABLE kept' copy$PGPORT)" = 42`)
	}

	// The agent restarts the server with the new version.
	m.follow("", offerUpdate+"\napt-get update; apt-get install -y --only-upgrade postgresql-15")
	m.awaitOutput("readlink /proc/$("+postmaster+")/exe && cat /proc/$("+postmaster+")/cgroup", "pgproxy.service")
	m.wait("a client writes", "", through("app", "app", "CREATE TABLE IF NOT EXISTS upgraded ()"))
	m.run("echo 'work_mem = 7MB' >/etc/postgresql/15/main/conf.d/ours.conf; systemctl reload postgresql")
	m.awaitOutput(locally("postgres", "SHOW work_mem"), "^7MB$")
	m.refuses("systemctl reload postgresql@15-main", "not active")

	old := m.run(certificate("9999"))
	m.run(ownCertificate + "; systemctl reload postgresql")
	m.wait("both ports have the new certificate", "", fmt.Sprintf(`a=$(%s) && test "$a" = "$(%s)" && test "$a" != '%s'`, certificate("5432"), certificate("9999"), strings.TrimSpace(old)))

	m.run("apt-get purge -y pgproxy && ! ls /etc/systemd/system/*.service.d | grep -E 'pg.*conf'")
}

// TestJoinIntoMountPoints joins a host whose directories cannot be renamed, and whose certificate and HBA file are in
// the data directory. It also checks that the block follows the members, also on a host that was stopped meanwhile.
func TestJoinIntoMountPoints(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	h1, h2, h3 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2"), bootWithPackage(t, lab, "h3")
	const prepare = "pg_dropcluster --stop 15 main; install -d -o postgres -m 700 /srv/ts; mkdir /srv/data; cd /\n"
	h1.follow("", prepare+`chown postgres /srv/data; sudo -u postgres /usr/lib/postgresql/15/bin/initdb -N -A peer --auth-host=scram-sha-256 /srv/data; cd /srv/data
sudo -u postgres openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -keyout server.key -out server.crt -subj /CN=db
cp /bin/true /usr/local/bin/notify; echo 'on_event: [{events: [failover], command: [/usr/local/bin/notify]}]' >/root/keys.yaml
echo 'ssl = on' >>postgresql.conf; pgproxy init --yes --data-directory /srv/data --config /root/keys.yaml`)
	h1.sql("postgres", "CREATE TABLESPACE ts LOCATION '/srv/ts'; CREATE TABLE kept TABLESPACE ts AS SELECT 42")
	h2.follow("", prepare+"mount -t tmpfs tmpfs /srv/data; mkdir -m 700 /srv/data/lost+found; touch /srv/ts/precious")
	join := h1.invitation() + " --data-directory /srv/data"
	h2.refuses(join, "must be an empty directory")
	if out := h2.run("rm /srv/ts/precious; " + join); strings.Count(out, "warning: ") != 1 || !strings.Contains(out, "on_event[0].command") {
		t.Errorf("want one warning, about the missing program of the hook:\n%s", out)
	}
	h2.awaitOutput(locally("postgres", "TABLE kept"), "^42$")
	h2.awaitOutput(certificate("9999"), "CN = db")
	h1.wait("the hosts do not differ", "", "pgproxy config diff")

	join = h1.invitation()
	h3.run("install -d -o postgres -m 700 /srv/ts; " + join)
	h3.awaitMembers("10.77.0.11", "10.77.0.12", "10.77.0.13")
	h2.awaitOutput("cat /srv/data/pg_hba.conf", "10.77.0.13/32")
	h3.run("systemctl stop pgproxy; sudo -u postgres pg_ctlcluster 15 main stop -m immediate")
	witness := bootWithPackage(t, lab, "h4")
	witness.run(h1.invitation() + " --witness")
	h1.awaitOutput("pgproxy nodes", "^h3 .* down")
	h2.run("pgproxy leave --yes")
	h1.wait("h2 has no line", "", "! grep 10.77.0.12 /srv/data/pg_hba.conf")

	// The server must never run with the line of h2, so the file must be older than the server.
	h3.run("systemctl start pgproxy")
	h3.awaitOutput(locally("postgres", "SELECT pg_is_in_recovery()"), "^t$")
	h3.awaitMembers("10.77.0.11", "10.77.0.13")
	h3.run("test " + hbaFile + " -ot " + dataDirectory + "/postmaster.opts -a $(date -r " + hbaFile + " +%s%3N) -le $(" +
		locally("postgres", "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint") + ")")

	// A repeated join waits for the standby again, and must say why the cluster does not use it.
	h3.run("sed -i '1i host all pgproxy all reject' " + hbaFile + "; systemctl reload postgresql; " +
		locally("postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'pgproxy'"))
	h3.awaitOutput("pgproxy health", "pg_hba.conf rejects")
	h3.run(join + " >said 2>&1 &")
	h3.awaitOutput("cat said", "waiting: the health check of 10.77.0.13:5432 fails: .*pg_hba.conf rejects")
	h3.run("sed -i 1d " + hbaFile + "; systemctl reload postgresql")
	h3.awaitOutput("cat said", "^h3 has joined")

	h3.run("sed -i '/^# END pgproxy/d' " + hbaFile)
	h1.awaitOutput("pgproxy status", "h3.*END pgproxy")
	h3.run("sed -i '/^# BEGIN pgproxy/d' " + hbaFile)
	h1.wait("a file without the block is no problem", "", "pgproxy status")
}
