package importer

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	wildcard    = "*"         // the entry of [databases] that applies to all other names
	console     = "pgbouncer" // the virtual database of the console
	mainCluster = "main"
)

// database is an entry of [databases].
type database struct {
	section
	cluster *cluster
	target  string  // the name on the servers; empty if the wildcard passes on the client's name
	open    bool    // true if users that are not in auth_file can log in
	admits  userSet // the users that get a route
}

// cluster is the servers of one or more entries of [databases].
type cluster struct {
	name      string
	prefix    string   // the path of the cluster's sections in pgproxy.yaml; empty for main
	hosts     []string // host names, IP addresses or socket directories
	port      string
	databases []*database // including the wildcard
}

// userSet is a set of users. The zero value contains every user.
type userSet struct {
	finite bool     // if true, the set consists of names; otherwise it contains everything else
	names  []string // sorted
}

func (s userSet) has(user string) bool {
	_, named := slices.BinarySearch(s.names, user)
	return named == s.finite
}

// setOf returns the set that consists of the given users.
func setOf(users []string) userSet {
	return userSet{finite: true, names: slices.Compact(slices.Sorted(slices.Values(users)))}
}

// intersect returns the users that are in both sets.
func (s userSet) intersect(other userSet) userSet {
	switch {
	case !s.finite && len(s.names) == 0:
		return other
	case !s.finite && !other.finite:
		return userSet{names: setOf(slices.Concat(s.names, other.names)).names}
	case !s.finite:
		s, other = other, s
	}
	return userSet{finite: true, names: slices.DeleteFunc(slices.Clone(s.names), func(user string) bool { return !other.has(user) })}
}

// readDatabases checks the entries of [databases], and groups them into clusters by their servers.
func (b *bouncer) readDatabases(entries []section) {
	byServers := make(map[string]*cluster)
	for _, e := range entries {
		if b.checkKeys(e, databaseKeys); e.name == console {
			b.addError(e.setting, "PgBouncer reserves this database name")
		}
		hosts, port := b.servers(e)
		if hosts == nil {
			continue
		}
		key := strings.ToLower(strings.Join(slices.Sorted(slices.Values(hosts)), ",")) + ":" + port
		c := byServers[key]
		if c == nil {
			if len(b.clusters) == maxServers || len(hosts) > maxServers {
				b.faults.Stop(e.place(), fmt.Sprintf("more than %d servers", maxServers))
				return
			}
			c = b.addCluster(e, hosts, port)
			byServers[key] = c
		}
		b.addDatabase(e, c)
	}
	if len(entries) == 0 && b.faults.Err() == nil {
		b.faults.Add(b.path, "the [databases] section is missing or empty, so there is no server to import")
	}
}

// servers returns the hosts and the port of an entry. Without a host, PgBouncer connects to the Unix socket in
// its own socket directory. servers returns no hosts after an error.
func (b *bouncer) servers(e section) (hosts []string, port string) {
	number := e.number("port")
	if number == 0 {
		b.addError(e.get("port"), "want a number, got %q", e.get("port").value)
	}
	for host := range strings.SplitSeq(cmp.Or(e.get("host").value, b.get("unix_socket_dir").value), ",") {
		if host = strings.TrimSpace(host); host != "" && !slices.Contains(hosts, host) && len(hosts) <= maxServers {
			hosts = append(hosts, host)
		}
	}
	if hosts == nil {
		b.addError(e.setting, "the entry has no host, and unix_socket_dir is empty")
	}
	if number < 0 {
		number = 5432
	}
	return hosts, strconv.Itoa(number)
}

// addCluster adds the cluster whose first entry is e.
func (b *bouncer) addCluster(e section, hosts []string, port string) *cluster {
	c := &cluster{name: mainCluster, hosts: hosts, port: port}
	if n := len(b.clusters); n > 0 {
		c.prefix = fmt.Sprintf("clusters[%d].", n-1)
		c.name = firstUnusedName(b.clusters, func(c *cluster) string { return c.name }, hostLabel(hosts[0]), fmt.Sprintf("cluster%d", n+1))
		b.doc.set(c.prefix+"name", c.name, setting{}, "")
	}
	if len(hosts) > 1 {
		b.addNote(Unsupported, e.get("host"), "pgproxy does not use the hosts in turn; they must be one primary and its standbys, and pgproxy sends writes to the primary and balances reads")
	}
	b.clusters, b.lookupSQL[c.name] = append(b.clusters, c), ""
	return c
}

func (b *bouncer) addDatabase(e section, c *cluster) *database {
	db := &database{section: e, cluster: c, target: e.get("dbname").value}
	c.databases = append(c.databases, db)
	if e.name == wildcard {
		if b.fallback = db; db.target != "" {
			b.addNote(Unsupported, e.get("dbname"), "all names that * matches now share one pool, where PgBouncer has a pool for each name")
		}
		return db
	}
	db.target = cmp.Or(db.target, e.name)
	b.databases, b.byName[e.name] = append(b.databases, db), db
	return db
}

// spellOut gives a name that only the wildcard matches an entry of its own, with the same meaning.
func (b *bouncer) spellOut(name string) {
	if b.fallback == nil || b.byName[name] != nil || name == wildcard {
		return
	}
	e := b.fallback.section
	e.name = name
	db := b.addDatabase(e, b.fallback.cluster)
	db.open, db.admits = b.fallback.open, b.fallback.admits
}

// entries returns all entries in the order of their routes.
func (b *bouncer) entries() []*database {
	if b.fallback == nil {
		return b.databases
	}
	return append(slices.Clip(b.databases), b.fallback)
}

// writeClusters adds the servers to the document.
func (b *bouncer) writeClusters() {
	for _, c := range b.clusters {
		var names []string
		for i, host := range c.hosts {
			names = append(names, firstUnusedName(names, func(s string) string { return s }, hostLabel(host), fmt.Sprintf("server%d", i+1)))
			item := fmt.Sprintf("%sbackends[%d].", c.prefix, i)
			b.doc.set(item+"name", names[i], setting{}, "")
			b.doc.set(item+"address", serverAddress(host, c.port), setting{}, "")
		}
	}
}

// setForCluster stores a value for one cluster. The other clusters inherit the values of main, so it stores
// nothing if the cluster has the value anyway. initial is pgproxy's default. Call it for main first.
func (b *bouncer) setForCluster(c *cluster, path, value, initial string, from setting) {
	if inherited, ok := b.doc.get(path).(string); ok {
		initial = inherited
	}
	if value != initial {
		b.doc.set(c.prefix+path, value, from, "")
	}
}
