package packages

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// An inUse is a running primary with standbys and restrictive rules, which gets pgproxy.
type inUse struct {
	*site
	others []*netlab.Lab // networks for replication and for heartbeats, if there are any
	client *netlab.Host
	port   string
}

// fenceStandIn is a fence agent for which every host is on, and which fails to switch one off.
const fenceStandIn = `printf '#!/bin/sh\ngrep -qx action=status\n' | install -m 755 /dev/stdin /usr/sbin/fence_ipmilan`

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

// TestExistingInstallations sets up the manual's examples for init --config. Each begins with running servers. A
// failover, a replacement host and a witness follow.
func TestExistingInstallations(t *testing.T) {
	pgtest.Long(t)
	for _, tc := range []struct {
		heading, port     string
		standbys          []string
		networks          int
		survives, running string // what the last join says, and a command that shows that the keys are in effect
	}{
		{"Three hosts in place of pgpool-II", "9999", []string{"h2", "h3"}, 1, "any 1 of its hosts", "bash -c '</dev/tcp/127.0.0.1/9898' && test -s /etc/pgproxy/pcp.conf"},
		{"Two hosts and another port", "5433", []string{"h2"}, 1, "takeover --accept-loss", "grep primary_continues " + configFile},
		{
			"Two hosts with three networks and fence devices", "9999",
			[]string{"h2"},
			3, "two_hosts: fence",
			"pgproxy watchdog | grep -E '10.79.0.1[12]:9000 +up' && pgproxy nodes | grep ' sync ' && pg_isready -h 10.77.0.101 -p 9998 && pg_isready -h 10.78.0.100 && " +
				locally("postgres", "SELECT host(client_addr) FROM pg_stat_replication UNION SELECT sender_host FROM pg_stat_wal_receiver") + " | grep 10.78.0.1",
		},
	} {
		t.Run(tc.heading, func(t *testing.T) {
			s := &inUse{site: &site{cluster: cluster{t, map[string]*machine{}}, lab: network(t), nets: map[string]*netlab.Host{}}, port: tc.port}
			s.deb, _ = newDeb(t)
			for range tc.networks - 1 {
				s.others = append(s.others, network(t))
			}
			var err error
			if s.client, err = s.lab.Add("client", "10.77.0.50/24", "10.77.0.1/24"); err != nil { // It is the gateway too.
				t.Fatal(err)
			}
			s.nets["client"] = s.client
			const rules = "printf 'local all postgres peer\\nhostssl replication copier samenet scram-sha-256\\nhostssl app app 10.77.0.50/32 scram-sha-256\\nhost all all all reject\\n' >" +
				hbaFile + "; make-ssl-cert generate-default-snakeoil --force-overwrite"
			h1 := s.add("h1")
			h1.server()
			h1.sql("postgres", accessRoles+"; RESET ALL; CREATE ROLE copier LOGIN REPLICATION PASSWORD '"+password+"'; ALTER SYSTEM SET listen_addresses = '*'")
			h1.run(rules + "; systemctl restart postgresql@15-main; echo pgpool:5ebe2294ecd0e0f08eab7690d2a6ee69 | install -o postgres -m 600 /dev/stdin /etc/pgproxy/pcp.conf")
			for _, name := range tc.standbys {
				s.add(name).follow("", fmt.Sprintf("%s; systemctl stop postgresql@15-main; rm -r %s; cd /\n"+
					"sudo -u postgres PGPASSWORD=%s pg_basebackup -h 10.%d.0.11 -U copier -D %[2]s -RN -c fast; systemctl start postgresql@15-main", rules, dataDirectory, password, 77+tc.networks/2))
			}

			keys := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(section(t, "existing-server.md", tc.heading))[1]
			initialize := documented(t, "existing-server.md", "Further keys", "sudo pgproxy init") + " --yes"
			t.Log(h1.runWithInput(keys, "cat >cluster.yaml; "+initialize))
			h1.run(initialize)
			var said string
			for _, name := range tc.standbys {
				const identity = "stat -c '%i %y' " + dataDirectory + "/PG_VERSION"
				m := s.hosts[name]
				before := m.run(identity)
				m.wait("the standby streams again", "", locally("postgres", "SELECT status FROM pg_stat_wal_receiver")+" | grep streaming")
				if said = m.run(h1.invitation()); m.run(identity) != before {
					t.Errorf("%s was copied again:\n%s", name, said)
				}
			}
			if t.Log(said); !strings.Contains(said, tc.survives) {
				t.Errorf("join does not say %q", tc.survives)
			}
			s.each(func(m *machine) { m.wait("the keys are in effect", "", tc.running) })
			s.checkAccess()
			h1.wait("the hosts do not differ", "", "pgproxy config diff")

			h2 := s.hosts["h2"]
			if len(tc.standbys) > 1 {
				h1.run("pgproxy promote h2")
			} else {
				h1.run("kill -9 $(" + postmaster + ")")
			}
			h2.awaitOutput("pgproxy status", "^primary h2 ")
			h2.awaitOutput("pgproxy status", "^h1 .* streaming")
			s.checkAccess()

			// The fence agent is a stand-in, so it cannot confirm that h1 is off.
			s.powerOff("h1", h1)
			if strings.Contains(keys, "fence") {
				h2.wait("h2 takes over", "", "pgproxy takeover --yes --accept-loss")
			}
			h2.awaitOutput("pgproxy nodes", "^h1 .* down ")
			h1 = s.add("h1")
			for name := range s.hosts {
				s.onNetwork(name, "ip neighbor flush all")
			}
			h1.run(h2.invitation())
			s.each(func(m *machine) { m.wait("the keys are in effect", "", tc.running) })

			s.others = nil
			witness := s.add("h4")
			delete(s.hosts, "h4")
			witness.run("rm /usr/sbin/fence_ipmilan; " + h1.invitation() + " --witness")
			witness.wait("the witness sees a healthy cluster", "", "pgproxy status")
			s.checkAccess()
			h1.wait("the hosts do not differ", "", "pgproxy config diff")
			if out := h1.run("cat " + hbaFile); strings.Contains(out, "10.77.0.14") {
				t.Errorf("the witness has a line:\n%s", out)
			}
		})
	}
}

// TestToolsAfterInit runs the usual tools on a server that systemd has started, and on one that the agent has started.
func TestToolsAfterInit(t *testing.T) {
	pgtest.Long(t)
	lab := network(t)
	m := bootWithPackage(t, lab, "h1")
	if _, err := lab.Add("other", "10.77.0.99/24"); err != nil {
		t.Fatal(err)
	}
	m.server()
	m.sql("app", "CREATE TABLE kept AS SELECT 42 AS n; ALTER ROLE postgres PASSWORD '"+password+"'")
	m.refuses("pgproxy init --yes --vip 10.77.0.100 --vip 10.77.0.99", "another machine")
	plan := m.run("pgproxy init --yes --vip 10.77.0.100")
	for _, want := range []string{"ANY ADDRESS", "does not cover the virtual IP 10.77.0.100", "use pgproxy restart"} {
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

	// The upgrade stops the server's own unit, so the agent starts the new version.
	m.follow("", offerUpdate+"\napt-get update; apt-get install -y --only-upgrade postgresql-15")
	m.awaitOutput("readlink /proc/$("+postmaster+")/exe && cat /proc/$("+postmaster+")/cgroup", "pgproxy.service")
	m.wait("a client writes", "", through("app", "app", "CREATE TABLE IF NOT EXISTS upgraded ()"))
	m.run("echo 'work_mem = 7MB' >/etc/postgresql/15/main/conf.d/ours.conf; systemctl reload postgresql")
	m.awaitOutput(locally("postgres", "SHOW work_mem"), "^7MB$")
	m.refuses("systemctl reload postgresql@15-main", "not active")

	old := m.run(certificate("9999"))
	m.run("make-ssl-cert generate-default-snakeoil --force-overwrite; systemctl reload postgresql")
	m.wait("both ports have the new certificate", "", fmt.Sprintf(`a=$(%s) && test "$a" = "$(%s)" && test "$a" != '%s'`, certificate("5432"), certificate("9999"), strings.TrimSpace(old)))

	m.run("apt-get purge -y pgproxy && ! ls /etc/systemd/system/*.service.d/pg*.conf")
}

// TestJoinIntoMountPoints joins a host whose directories cannot be renamed, and whose certificate and HBA file are in
// the data directory. It also checks that the block follows the members, also on a host that was stopped meanwhile.
func TestJoinIntoMountPoints(t *testing.T) {
	pgtest.Long(t)
	lab := network(t)
	h1, h2, h3 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2"), bootWithPackage(t, lab, "h3")
	const prepare = "pg_dropcluster --stop 15 main; install -d -o postgres -m 700 /srv/ts; mkdir /srv/data; cd /\n"
	h1.follow("", prepare+`chown postgres /srv/data; sudo -u postgres /usr/lib/postgresql/15/bin/initdb -N -A peer --auth-host=scram-sha-256 /srv/data; cd /srv/data
sudo -u postgres openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -keyout server.key -out server.crt -subj /CN=db
echo 'ssl = on' >>postgresql.conf; pgproxy init --yes --data-directory /srv/data`)
	h1.sql("postgres", "CREATE TABLESPACE ts LOCATION '/srv/ts'; CREATE TABLE kept TABLESPACE ts AS SELECT 42")
	h2.follow("", prepare+"mount -t tmpfs tmpfs /srv/data; mkdir -m 700 /srv/data/lost+found; touch /srv/ts/precious")
	join := h1.invitation() + " --data-directory /srv/data"
	h2.refuses(join, "must be an empty directory")
	h2.run("rm /srv/ts/precious; " + join)
	h2.awaitOutput(locally("postgres", "TABLE kept"), "^42$")
	h2.awaitOutput(certificate("9999"), "CN = db")
	h1.wait("the hosts do not differ", "", "pgproxy config diff")

	h3.run("install -d -o postgres -m 700 /srv/ts; " + h1.invitation())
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

	h3.run("sed -i '/^# END pgproxy/d' " + hbaFile)
	h1.awaitOutput("pgproxy status", "h3.*END pgproxy")
	h3.run("sed -i '/^# BEGIN pgproxy/d' " + hbaFile)
	h1.wait("a file without the block is no problem", "", "pgproxy status")
}
