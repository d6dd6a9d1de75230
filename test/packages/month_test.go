package packages

import (
	"maps"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// A task is one routine task of docs/administration.md. It begins and ends with three healthy hosts.
type task struct {
	name string
	do   func(*site)
	// disconnects is true if the task stops a member, so that the writing client may get an error.
	disconnects bool
}

// tasks share one cluster. The move to a new network comes last, because the others use the manual's addresses.
var tasks = []task{
	{name: "switchover at a set time", do: (*site).timedSwitchover},
	{name: "passwords", do: (*site).rotatePasswords},
	{name: "cluster secret", do: (*site).rotateSecret, disconnects: true},
	{name: "own pool", do: (*site).ownPool},
	{name: "second cluster", do: (*site).secondCluster},
	{name: "minor upgrade", do: (*site).minorUpgrade},
	{name: "second site", do: (*site).secondSite},
	{name: "settings", do: (*site).changeSettings},
	{name: "priority and message", do: (*site).excludeAndNotify, disconnects: true},
	{name: "add and remove", do: (*site).addAndRemoveHost},
	{name: "add by hand and remove dead", do: (*site).addByHandAndRemoveDead},
	{name: "replace", do: (*site).replaceHost, disconnects: true},
	{name: "two hosts lost", do: (*site).loseTwoHosts, disconnects: true},
	{name: "two of four hosts lost", do: (*site).loseHalfOfFour, disconnects: true},
	{name: "certificate", do: (*site).replaceCertificate},
	{name: "new virtual IP", do: (*site).newVirtualIP, disconnects: true},
	{name: "new address", do: (*site).newAddress, disconnects: true},
	{name: "new network", do: (*site).newNetwork, disconnects: true},
}

// A site is a running cluster on which a test follows the manual.
type site struct {
	cluster
	whole *testing.T // the test that owns the cluster's machines
	lab   *netlab.Lab
	nets  map[string]*netlab.Host // network namespace of each host
	deb   []byte

	booted int     // number of machines that bootAgain has started
	writer *writer // client of the current task
}

// TestMonthByHand follows the manual's routine tasks on a cluster whose files list all hosts.
func TestMonthByHand(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := bootSite(t)
	s.tenSteps(s.deb)
	s.followTasks()
}

// TestMonthAfterInit follows the same tasks on a cluster from init and join, in which each file lists only its host.
func TestMonthAfterInit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := bootSite(t)
	s.found()
	s.followTasks()
}

// found installs the package, and runs init and join.
func (s *site) found() {
	s.hosts["h1"].server()
	s.all(func(_ string, m *machine) { m.put(s.deb); m.run("apt-get install -y " + downloaded) })
	s.initAndJoin(founding{})
}

func bootSite(t *testing.T) *site {
	t.Helper()
	s := &site{whole: t, lab: network(t), nets: map[string]*netlab.Host{}}
	s.deb, _ = newDeb(t)
	s.cluster = bootThree(t, s.lab, debian)
	for name := range s.hosts {
		s.nets[name] = s.lab.Host(name)
	}
	return s
}

// followTasks runs each task as a subtest while a client writes. It stops if a task leaves the cluster unhealthy.
func (s *site) followTasks() {
	client, err := s.lab.Add("client", "10.77.0.50/24", "10.88.0.50/24")
	if err != nil {
		s.t.Fatal(err)
	}
	s.extendAll("failover: {synchronous: on}")
	s.everywhere("pgproxy reload")
	for _, task := range tasks {
		s.awaitProtected()
		s.whole.Run(task.name, func(t *testing.T) {
			s.reportTo(t)
			defer s.reportTo(s.whole)
			w := startWriter(t, client)
			s.writer = w
			task.do(s)
			s.awaitProtected()
			t.Logf("writes waited for at most %v, and %d failed", w.stop().Round(time.Millisecond), len(w.failures()))
			if len(w.failures()) > 0 && !task.disconnects {
				t.Errorf("the client got errors: %v", w.failures())
			}
		})
	}
}

// reportTo makes the cluster's machines report their failures to t.
func (s *site) reportTo(t *testing.T) {
	s.t = t
	for _, m := range s.hosts {
		m.t = t
	}
}

// each calls do for one host after the other.
func (s *site) each(do func(m *machine)) {
	for _, name := range slices.Sorted(maps.Keys(s.hosts)) {
		do(s.hosts[name])
	}
}

// everywhere runs commands on one host after the other.
func (s *site) everywhere(commands string) {
	s.t.Helper()
	s.each(func(m *machine) { m.follow("", commands) })
}

// awaitProtected waits until no member reports a problem, two standbys stream, and one of them is synchronous.
func (s *site) awaitProtected() {
	s.t.Helper()
	s.each(func(m *machine) { m.awaitHealthy("h.") })
	s.hosts["h1"].awaitOutput("pgproxy nodes", ` sync `)
}

// awaitOutput repeats a command until its output matches an extended regular expression.
func (m *machine) awaitOutput(command, pattern string) {
	m.t.Helper()
	m.wait(command+" prints "+pattern, "", `out=$(`+command+` 2>&1); echo "$out"; echo "$out" | grep -Eq '`+pattern+`'`)
}

// primary returns the name of the primary.
func (s *site) primary() string {
	s.t.Helper()
	out := s.hosts["h1"].wait("there is a primary", "", "pgproxy status | grep '^primary '")
	return regexp.MustCompile(`h\d`).FindString(out)
}

// makePrimary switches over to the named server, unless it is the primary.
func (s *site) makePrimary(name string) {
	s.t.Helper()
	if s.primary() != name {
		s.hosts[name].run("pgproxy promote " + name)
		s.awaitProtected()
	}
}

// through returns a psql command that runs a query through the virtual IP.
func through(user, database, query string) string {
	return "PGPASSWORD=" + password + " psql -qAt 'host=10.77.0.100 port=9999 connect_timeout=3 user=" + user + " dbname=" + database + `' -c "` + query + `"`
}

// locally returns a psql command that runs a query on the machine's own server.
func locally(database, query string) string {
	return "cd /; sudo -u postgres psql -qAt -d " + database + ` -c "` + query + `"`
}

// readdress replaces the addresses of a host's interface.
func (s *site) readdress(name, address string) {
	s.t.Helper()
	s.onNetwork(name, "ip -4 address flush dev eth0; ip address add "+address+"/24 dev eth0")
}

// onNetwork runs a script in a host's network namespace, with the programs of the test machine.
func (s *site) onNetwork(name, script string) {
	s.t.Helper()
	if out, err := s.nets[name].Command(s.t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// powerOff ends all processes of a host and disconnects it for good. The processes end first, so that the writer,
// which has no statement timeout, sees its connection close.
func (s *site) powerOff(name string, m *machine) {
	s.t.Helper()
	m.kill()
	if err := s.nets[name].Cut(); err != nil {
		s.t.Fatal(err)
	}
	delete(s.hosts, name)
}
