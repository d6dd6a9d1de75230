package importer

import (
	"fmt"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// pgpool converts pgpool.conf and its related files.
func (t *translation) pgpool(text string) {
	t.readPgpool(t.path, text)
	t.apply(pgpoolRules)
	t.noteUnknownValues()
	t.pgpoolListeners()
	t.pgpoolTLS()
	members := t.pgpoolMembers()
	if members != nil {
		t.pgpoolHeartbeats(members)
	}
	servers := t.pgpoolServers(members)
	if len(servers) == 0 {
		t.faults.Add(t.path, "backend_hostname0 is missing, so there is no server to import")
		return
	}
	t.pgpoolPools(servers)
	t.pgpoolFailover(servers, members)
	t.recommendAddresses(servers, members)
	if t.pgpoolRedirects(servers); len(servers) > 1 && t.doc.get("balance.mode") == nil {
		t.addDifference("pgproxy chooses a server for each read, and passes over standbys that lag or lack the user's own writes (docs/load-balancing.md)")
		// With every value of this parameter, pgpool-II balances a transaction's reads before its first write.
		t.doc.set("balance.transactions", "until_write", t.get("disable_load_balance_on_write"), "")
	}
	t.pgpoolVirtualIP(members)
	t.pgpoolAuthentication()
}

// indexes returns the sorted numbers N for which the parameter nameN, such as backend_hostname0, has a value.
func (t *translation) indexes(name string) []int {
	var all []int
	for given, s := range t.settings {
		if digits, ok := strings.CutPrefix(given, name); ok && s.value != "" {
			if n, err := strconv.Atoi(digits); err == nil {
				all = append(all, n)
			}
		}
	}
	if len(all) > maxServers {
		t.faults.Stop(t.path, fmt.Sprintf("more than %d settings %sN", maxServers, name))
		return nil
	}
	slices.Sort(all)
	return all
}

// pgpoolListeners converts the listen addresses for clients and for PCP.
func (t *translation) pgpoolListeners() {
	socket := t.get("unix_socket_directories")
	if old := t.get("socket_dir"); socket.line == 0 && old.line > 0 { // the name before pgpool-II 4.4
		socket = old
	}
	t.listen(t.get("listen_addresses"), t.get("port"))
	t.unixSocket(socket, t.get("unix_socket_permissions"))
	if addresses, port := t.get("pcp_listen_addresses"), t.get("pcp_port"); t.isSet(addresses.name) || t.isSet(port.name) {
		from := port
		if t.isSet(addresses.name) {
			from = addresses
		}
		if address := listenAddress(t.oneHost(addresses), port.value); address == "" || t.boolValue("use_watchdog") {
			t.doc.set("pcp.listen", address, from, "")
		} else {
			t.addNote(Unsupported, from, "a single pgproxy takes commands only on its Unix socket; for TCP, set pcp.token_file, and pcp.listen to "+address)
		}
	}
}

// pgpoolTLS converts the TLS settings, which apply to both clients and servers.
func (t *translation) pgpoolTLS() {
	if !t.boolValue("ssl") {
		t.doc.set("backend_tls.mode", "disable", t.get("ssl"), "")
		return
	}
	t.setFile("listen.tls.cert_file", t.get("ssl_cert"))
	t.setFile("listen.tls.key_file", t.get("ssl_key"))
	if ca := t.get("ssl_ca_cert"); ca.value != "" {
		if t.doc.get("listen.tls.cert_file") != nil {
			t.setFile("listen.tls.client_ca_file", ca)
		}
		t.setFile("backend_tls.ca_file", ca)
		t.doc.set("backend_tls.mode", "verify-ca", ca, "")
		t.addNote(Unsupported, ca, "pgproxy checks the servers' certificates too, but does not fall back to a connection without TLS; if a server has no TLS, remove the section backend_tls")
	}
}

// pgpoolPools limits the server connections as pgpool-II's processes do. Each process serves one client at a
// time, and keeps up to max_pool connections to each server.
func (t *translation) pgpoolPools(servers []server) {
	children := t.get("num_init_children")
	size := t.intValue(children)
	t.doc.set("pool.size", size, children, "")
	t.doc.set("pool.bounded", true, setting{}, "")
	t.doc.set("pool.wait", 24*time.Hour, setting{}, "clients wait for a free connection, as they waited for a free process")
	for i := range servers {
		t.doc.set(fmt.Sprintf("backends[%d].max_connections", i), size*max(t.intValue(t.get("max_pool")), 1), setting{}, "max_connections is num_init_children * max_pool")
	}
	if reserved := t.get("reserved_connections"); t.intValue(reserved) > 0 {
		t.doc.set("listen.max_clients", max(size-t.intValue(reserved), 1), reserved, "num_init_children - reserved_connections")
		return
	}
	t.addNote(Unsupported, children, "this limit now applies to each database and user; all together can use num_init_children * max_pool connections to a server")
}

// watchdogMember is a host in pgpool-II's watchdog cluster.
type watchdogMember struct {
	name, host, port string
	from             setting
	otherAddresses   []string // host:port of each further address for heartbeats
	otherFrom        setting
}

// pgpoolMembers returns the hosts of the watchdog cluster, or nil if the watchdog is off. Since pgpool-II
// 4.2, all hosts have the same list. In 4.1, each file names its own host separately from the others.
func (t *translation) pgpoolMembers() []watchdogMember {
	if !t.boolValue("use_watchdog") {
		return nil
	}
	var all []watchdogMember
	add := func(host, port setting) {
		if port.value == "" || port.value == "0" {
			port.value = "9000"
		}
		all = append(all, watchdogMember{host: host.value, port: port.value, from: host})
	}
	for _, i := range t.indexes("hostname") {
		add(t.get(fmt.Sprintf("hostname%d", i)), t.get(fmt.Sprintf("wd_port%d", i)))
	}
	if own := t.get("wd_hostname"); own.value != "" && len(all) == 0 {
		add(own, t.get("wd_port"))
		for _, i := range t.indexes("other_pgpool_hostname") {
			add(t.get(fmt.Sprintf("other_pgpool_hostname%d", i)), t.get(fmt.Sprintf("other_wd_port%d", i)))
		}
		// Sort the hosts, so that the output is the same whichever host's file is imported.
		slices.SortFunc(all, func(a, b watchdogMember) int { return strings.Compare(a.host, b.host) })
	}
	if len(all) < 2 {
		t.faults.Add(t.path, "use_watchdog is on, but fewer than two hosts are set in hostname0, hostname1 and so on (in pgpool-II 4.1, wd_hostname and other_pgpool_hostname0)")
	} else if len(all)%2 == 0 {
		t.addFirstNote(t.get("use_watchdog"), fmt.Sprintf("pgproxy needs a majority of its members, which is %d of these %d. "+
			"Add a witness, a small machine without PostgreSQL, so that %d can fail (docs/installation.md)", len(all)/2+1, len(all), len(all)/2))
	}
	return all
}

// server is a PostgreSQL server listed in pgpool.conf.
type server struct {
	name, host, port string
	number           int
	dataDirectory    setting
	member           int // index of the member on the same host, or -1 if there is none
}

// pgpoolServers adds the servers to the document, and chooses names for the servers and the members.
func (t *translation) pgpoolServers(members []watchdogMember) []server {
	var all []server
	for _, i := range t.indexes("backend_hostname") {
		of := func(name string) setting { return t.get(fmt.Sprintf("backend_%s%d", name, i)) }
		s := server{number: i, host: of("hostname").value, port: of("port").value, dataDirectory: of("data_directory")}
		if s.port == "0" {
			s.port = "5432"
		}
		s.member = slices.IndexFunc(members, func(m watchdogMember) bool { return strings.EqualFold(m.host, s.host) })
		s.name = firstUnusedName(all, func(s server) string { return s.name }, of("application_name").value, hostLabel(s.host), fmt.Sprintf("node%d", i))
		if s.member >= 0 {
			members[s.member].name = s.name
		}
		all = append(all, s)
	}
	for i, m := range members {
		if m.name == "" {
			members[i].name = firstUnusedName(members, func(m watchdogMember) string { return m.name }, hostLabel(m.host), fmt.Sprintf("member%d", i))
		}
	}
	weights := t.weights(all)
	for i, s := range all {
		item := fmt.Sprintf("backends[%d].", i)
		t.doc.set(item+"name", s.name, setting{}, fmt.Sprintf("node %d of pgpool-II", s.number))
		t.doc.set(item+"address", serverAddress(s.host, s.port), setting{}, "")
		if weights[i] != 1 {
			t.doc.set(item+"weight", weights[i], setting{}, "")
		}
	}
	return all
}

// weights returns the servers' weights as integers. If any weight is fractional, all are multiplied by 100
// and rounded up.
func (t *translation) weights(all []server) []int {
	weights := make([]float64, len(all))
	scale := 1.0
	for i, s := range all {
		from := t.get(fmt.Sprintf("backend_weight%d", s.number))
		if from.line == 0 && len(all) == 1 { // The default of 0 has no effect on a single server.
			weights[i] = 1
			continue
		}
		n, ok := parseQuantity(from.value, "")
		if !ok || n < 0 {
			t.addError(from, "want a number, got %q", from.value)
		}
		if weights[i] = n; n != math.Trunc(n) {
			scale = 100
		}
	}
	whole := make([]int, len(all))
	for i, w := range weights {
		whole[i] = int(math.Ceil(w * scale))
	}
	return whole
}

// nameRule matches the valid names of backends and members.
var nameRule = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// firstUnusedName returns the first candidate that is a valid name and differs, ignoring case, from the names
// of all the items. If none qualifies, it returns the last candidate.
func firstUnusedName[T any](all []T, name func(T) string, candidates ...string) string {
	for _, c := range candidates {
		taken := slices.ContainsFunc(all, func(item T) bool { return strings.EqualFold(name(item), c) })
		if !taken && nameRule.MatchString(c) && c != "primary" && c != "standby" {
			return c
		}
	}
	return candidates[len(candidates)-1]
}

// hostLabel returns the first label of a host name. It returns "" for an IP address and for localhost.
func hostLabel(host string) string {
	if _, err := netip.ParseAddr(host); err == nil || host == "localhost" {
		return ""
	}
	label, _, _ := strings.Cut(host, ".")
	return label
}

// recommendAddresses adds a note if a cluster with members lists a host by name.
func (t *translation) recommendAddresses(servers []server, members []watchdogMember) {
	isName := func(host string) bool { return hostLabel(host) != "" && !strings.HasPrefix(host, "/") }
	named := slices.ContainsFunc(servers, func(s server) bool { return isName(s.host) }) ||
		slices.ContainsFunc(members, func(m watchdogMember) bool { return isName(m.host) })
	if named && len(members) > 0 {
		t.addDifference("hosts are listed by name. pgproxy remembers their addresses during a DNS outage, but PostgreSQL does not, so a standby could not follow a new primary. " +
			"Use IP addresses, or list the names in /etc/hosts on every host (docs/networks.md)")
	}
}

// onlyEcho matches a shell command that only prints a message.
var onlyEcho = regexp.MustCompile(`^\s*(/bin/|/usr/bin/)?echo\b[^;&|$\x60]*$`)

// pgpoolFailover decides whether pgproxy or another tool promotes standbys, and adds the watchdog members
// with their host-specific entries.
func (t *translation) pgpoolFailover(servers []server, members []watchdogMember) {
	command := t.get("failover_command")
	elsewhere := slices.IndexFunc(servers, func(s server) bool { return s.member < 0 })
	flagged := slices.IndexFunc(servers, func(s server) bool { return forbidsFailover(t.get(fmt.Sprintf("backend_flag%d", s.number))) })
	external := func(why string) { t.doc.set("failover.mode", "external", setting{}, why) }
	switch {
	case flagged >= 0:
		external(t.get(fmt.Sprintf("backend_flag%d", servers[flagged].number)).String() + ", so another tool must promote a standby; pgproxy follows the new primary")
	case command.value == "" || onlyEcho.MatchString(command.value):
		external("pgpool-II had no failover_command that promotes, so another tool must promote a standby; pgproxy follows the new primary. For failover by pgproxy, set up agents and use managed (docs/installation.md).")
	case len(members) == 0 || elsewhere >= 0:
		where := "pgproxy will not run on the database hosts"
		if len(members) > 0 {
			where = "no member runs on the database host " + servers[elsewhere].host
		}
		external(where + ", so another tool must promote a standby; pgproxy follows the new primary")
		t.addFirstNote(command, "NOBODY PROMOTES A STANDBY NOW: "+where+". pgproxy does not run failover scripts, and on_event only notifies. "+
			"Install it on every database host so that its agents can promote (docs/installation.md), or use another failover tool. If a host has two names, use the same one in hostname and backend_hostname")
	default:
		t.useAgents = true
	}
	for i, m := range members {
		item := fmt.Sprintf("watchdog.members[%d].", i)
		t.doc.set(item+"name", m.name, setting{}, "")
		t.doc.set(item+"address", net.JoinHostPort(m.host, m.port), setting{}, "")
		if m.otherAddresses != nil {
			t.doc.set(item+"other_addresses", m.otherAddresses, m.otherFrom, "")
		}
		t.hosts = append(t.hosts, t.pgpoolHost(m))
	}
	if t.useAgents {
		for i, s := range servers {
			if s.dataDirectory.value == "" {
				t.addError(s.dataDirectory, "missing, but pgproxy's agent needs the data directory to manage the server")
			}
			t.doc.set(fmt.Sprintf("backends[%d].agent", i), members[s.member].name, setting{}, "")
			t.hosts[s.member].entries = append(t.hosts[s.member].entries, agentEntries(s)...)
		}
	}
	if _, text, found := t.readRelated("pgpool_node_id"); found && len(members) > 0 {
		id := strings.TrimSpace(text)
		if i := slices.IndexFunc(members, func(m watchdogMember) bool { return m.from.name == "hostname"+id }); i >= 0 {
			t.thisHost = members[i].name
		}
	}
}

// pgpoolHost returns a member with its host-specific name and watchdog entries.
func (t *translation) pgpoolHost(m watchdogMember) member {
	address, port := t.get("wd_listen_address"), m.port
	if address.value == "" || m.otherAddresses != nil {
		address.value = "*"
	}
	if own := t.get("wd_listen_port"); own.value != "0" {
		port = own.value
	}
	return member{name: m.name, entries: []entry{
		{path: "name", value: m.name, comment: "this host"},
		{path: "watchdog.listen", value: listenAddress(address.value, port)},
		{path: "watchdog.secret_file", value: secretFile},
	}}
}

// agentEntries returns the agent section for the host of server s. If the data directory follows the Debian
// or Red Hat layout, the other paths are derived from it.
func agentEntries(s server) []entry {
	own := []entry{{path: "agent.data_directory", value: s.dataDirectory.value, from: s.dataDirectory}}
	dir := filepath.Clean(s.dataDirectory.value)
	if m := debianData.FindStringSubmatch(dir); m != nil {
		own = append(own,
			entry{path: "agent.config_file", value: "/etc/postgresql/" + m[1] + "/" + m[2] + "/postgresql.conf"},
			entry{path: "agent.bin_directory", value: "/usr/lib/postgresql/" + m[1] + "/bin"})
	} else if m := redHatData.FindStringSubmatch(dir); m != nil {
		own = append(own, entry{path: "agent.bin_directory", value: "/usr/pgsql-" + m[1] + "/bin"})
	}
	return append(own,
		entry{path: "agent.connect", value: "host=/var/run/postgresql port=" + s.port + " user=postgres"},
		entry{path: "agent.replication.user", value: ReplicationRole},
		entry{path: "agent.replication.password_file", value: replicationFile})
}

var (
	debianData = regexp.MustCompile(`^/var/lib/postgresql/(\d+)/([^/]+)$`)
	redHatData = regexp.MustCompile(`^/var/lib/pgsql/(\d+)/data$`)
)

// redirect matches an item of a redirect preference list, "pattern:destination(share)". The destination is
// primary, standby or a server number. The share is optional and has no equivalent in pgproxy.
var redirect = regexp.MustCompile(`^(.+):(\w+)(?:\(([0-9.]+)\))?$`)

// pgpoolRedirects converts the three redirect preference lists, in order of decreasing precedence.
func (t *translation) pgpoolRedirects(servers []server) {
	n := 0
	for _, list := range []struct{ name, key string }{
		{"app_name_redirect_preference_list", "application"},
		{"database_redirect_preference_list", "database"},
		{"user_redirect_preference_list", "user"},
	} {
		s := t.get(list.name)
		for _, item := range strings.Split(s.value, ",") {
			if item = strings.TrimSpace(item); item == "" {
				continue
			}
			m := redirect.FindStringSubmatch(item)
			if m == nil {
				t.addError(s, "want pattern:node, got %q", item)
				continue
			}
			to := m[2]
			if number, err := strconv.Atoi(to); err == nil {
				i := slices.IndexFunc(servers, func(s server) bool { return s.number == number })
				if i < 0 {
					t.addError(s, "the list refers to a server that is not defined: backend_hostname%d is missing", number)
					continue
				}
				to = servers[i].name
			}
			if m[3] != "" && m[3] != "1.0" && m[3] != "1" {
				t.addNote(Unsupported, s, fmt.Sprintf("redirects have no ratio, so all reads that match %s go to %s instead of a share of %s; other reads are distributed by weight", m[1], to, m[3]))
			}
			path := fmt.Sprintf("balance.redirects[%d].", n)
			t.doc.set(path+list.key, strings.TrimSuffix(strings.TrimPrefix(m[1], "^"), "$"), s, "")
			t.doc.set(path+"to", to, setting{}, "")
			n++
		}
	}
}

var (
	addressPrefix    = regexp.MustCompile(`(?:\$_IP_\$|\d+\.\d+\.\d+\.\d+)/(\d+)`)
	addressInterface = regexp.MustCompile(`\bdev\s+([^\s:]+)`)
)

// pgpoolVirtualIP converts delegate_ip and its related parameters to the vip section.
func (t *translation) pgpoolVirtualIP(members []watchdogMember) {
	s := t.get("delegate_ip")
	if s.value == "" {
		s = t.get("delegate_IP")
	}
	if s.value == "" || len(members) == 0 {
		return
	}
	command := t.get("if_up_cmd")
	prefix, device := addressPrefix.FindStringSubmatch(command.value), addressInterface.FindStringSubmatch(command.value)
	if prefix == nil || device == nil {
		t.addNote(Unsupported, command, "cannot find the prefix length and interface of the virtual IP in this command; check the assumed values /24 and eth0 in the vip section")
		prefix, device = []string{"", "24"}, []string{"", "eth0"}
	}
	t.doc.set("vip[0].address", s.value+"/"+prefix[1], s, "")
	t.doc.set("vip[0].interface", device[1], command, "")
	network, err := netip.ParsePrefix(s.value + "/" + prefix[1])
	if err != nil {
		t.addError(s, "want an IP address, got %q", s.value)
		return
	}
	var gateways []string
	trusted := t.get("trusted_servers")
	for _, host := range strings.Split(trusted.value, ",") {
		if host = strings.TrimSpace(host); host == "" {
			continue
		}
		if a, err := netip.ParseAddr(host); err == nil && network.Contains(a) {
			gateways = append(gateways, host)
		} else {
			t.addNote(Unsupported, trusted, fmt.Sprintf("vip[].check accepts only IP addresses in the network of the virtual IP, so %s was left out", host))
		}
	}
	if len(gateways) > 0 {
		t.doc.set("vip[0].check", gateways, trusted, "")
	}
}
