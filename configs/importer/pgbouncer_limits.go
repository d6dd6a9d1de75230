package importer

import (
	"cmp"
	"fmt"
	"time"
)

// PgBouncer applies the limits of a client's database and of its user at the same time. pgproxy applies only
// the first matching entry of limits, so each entry holds the lower value of the two.

// timeLimits maps the time limits of an entry in limits to the parameters of [pgbouncer] and [users].
var timeLimits = [...]struct{ key, parameter string }{
	queryLimit:           {"query", "query_timeout"},
	transactionLimit:     {"transaction", "transaction_timeout"},
	idleTransactionLimit: {"idle_in_transaction", "idle_transaction_timeout"},
	idleClientLimit:      {"idle", "client_idle_timeout"},
}

// These are the indexes of timeLimits.
const (
	queryLimit = iota
	transactionLimit
	idleTransactionLimit
	idleClientLimit
)

// counts holds limits on clients and on server connections. Zero means no limit.
type counts struct{ clients, connections int }

func (c counts) any() bool { return c != counts{} }

// lower returns the stricter of each pair of limits.
func (c counts) lower(other counts) counts {
	lower := func(a, b int) int { return cmp.Or(min(a, b), a, b) }
	return counts{lower(c.clients, other.clients), lower(c.connections, other.connections)}
}

// plus returns the sum of each pair of limits.
func (c counts) plus(other counts) counts {
	plus := func(a, b int) int { return min(a, b, 1) * (a + b) }
	return counts{plus(c.clients, other.clients), plus(c.connections, other.connections)}
}

// limit is an entry of limits.
type limit struct {
	user, database string
	counts
	times  [len(timeLimits)]time.Duration
	forced bool // true if all clients of the database share one role
}

// countsOf returns the limits of an entry. kind is "db" or "user". A value that is not positive stands for the
// one in [pgbouncer].
func (b *bouncer) countsOf(e section, kind string) counts {
	get := func(name string) int { return cmp.Or(max(e.number(name), 0), max(b.intValue(b.get(name)), 0)) }
	return counts{get("max_" + kind + "_client_connections"), get("max_" + kind + "_connections")}
}

// userLimit returns the limits of an entry of [users], or the global ones if the entry is empty.
func (b *bouncer) userLimit(e section) limit {
	l := limit{user: e.name, counts: b.countsOf(e, "user")}
	for i, t := range timeLimits {
		l.times[i] = cmp.Or(time.Duration(max(e.number(t.parameter), 0))*time.Second, b.durationValue(b.get(t.parameter)))
	}
	if !b.poolModes["transaction"] {
		l.times[idleClientLimit] = 0 // see noteTimeouts
	}
	// Unlike limits[].transaction, transaction_timeout also applies to a statement outside a transaction block.
	query, transaction := l.times[queryLimit], l.times[transactionLimit]
	l.times[queryLimit] = cmp.Or(min(query, transaction), query, transaction)
	return l
}

// noteTimeouts names the timeouts that pgproxy applies differently.
func (b *bouncer) noteTimeouts() {
	note := func(parameter, text string) {
		if b.isSet(parameter) {
			b.addNote(Unsupported, b.get(parameter), text)
		}
		for _, user := range b.users.all {
			if user.number(parameter) > 0 {
				b.addNote(Unsupported, user.get(parameter), text)
			}
		}
	}
	note("query_timeout", "pgproxy cancels the statement and keeps the session, where PgBouncer disconnects the client")
	note("transaction_timeout", "outside a transaction block, pgproxy cancels the statement and keeps the session (limits[].query)")
	if s := b.get("query_wait_timeout"); b.durationValue(s) > 0 && b.isSet(s.name) {
		b.addNote(Unsupported, s, "pgproxy fails the waiting statement and keeps the session, where PgBouncer disconnects the client; without a primary, hold.timeout applies instead")
	}
	const unused = "in session mode, PgBouncer applies this only until a client's first statement"
	switch {
	case !b.poolModes["transaction"]:
		note("client_idle_timeout", unused+", so it is not converted; set limits[].idle to disconnect all idle clients")
	case b.poolModes["session"]:
		note("client_idle_timeout", unused+", but limits[].idle disconnects all idle clients, even those that LISTEN; to keep some, give them an earlier entry in limits")
	}
}

// userLimits returns the limits of the users who need an entry of their own.
func (b *bouncer) userLimits(global limit) []limit {
	var all []limit
	for _, e := range b.users.all {
		if l := b.userLimit(e); l.counts.any() || l.times != global.times {
			all = append(all, l)
		}
	}
	for _, user := range b.listed.users {
		if _, done := b.users.byName[user]; !done && global.counts.any() {
			global.user = user
			all = append(all, global)
		}
	}
	return all
}

// databaseLimits returns the limits of each database on the cluster's servers, and those of the wildcard.
func (b *bouncer) databaseLimits(c *cluster, global limit) (all []limit, others counts) {
	index, roles := make(map[string]int), make(map[string]int)
	for _, db := range c.databases {
		if db.name == console {
			continue
		}
		l := limit{database: db.target, counts: b.countsOf(db.section, "db"), times: global.times}
		if role := db.get("user"); role.value != "" {
			// The connection limit of the forced user applies, instead of that of the client.
			own := counts{connections: b.countsOf(b.users.get(role.value), "user").connections}
			l.counts, l.forced = l.lower(own), true
			if roles[role.value]++; roles[role.value] == 2 && own.any() {
				b.addNote(Unsupported, role, "max_user_connections of this role now applies to each of its databases separately")
			}
		}
		if db.target == "" {
			others = l.counts
			continue
		}
		i, shared := index[db.target]
		if !shared {
			index[db.target], all = len(all), append(all, l)
			continue
		}
		if all[i].counts.any() || l.counts.any() {
			b.addNote(Unsupported, setting{file: db.file, line: db.line, value: db.name}, "limits apply to the database on the servers, so its names now share the sum of their connection limits, "+
				"and have no limit if one of them had none; of their client limits, the lowest applies")
		}
		clients := all[i].lower(l.counts).clients
		all[i].counts, all[i].forced = counts{clients, all[i].plus(l.counts).connections}, all[i].forced && l.forced
	}
	return all, others
}

// writeLimits converts the limits on users and databases for one cluster.
func (b *bouncer) writeLimits(c *cluster) {
	global := b.userLimit(section{})
	users := b.userLimits(global)
	databases, others := b.databaseLimits(c, global)
	if len(users)*len(databases) > maxRoutes*maxServers {
		b.faults.Add(b.path, "too many databases and users have limits")
		return
	}
	var pairs, singles []limit
	overlap := false
	for _, db := range databases {
		if !db.counts.any() && !others.any() && (!db.forced || len(users) == 0 && !global.counts.any()) {
			continue
		}
		if !b.fileOnly { // Users that are unknown here have no entries, and share this one.
			db.counts = db.lower(global.forDatabase(db))
		}
		singles = append(singles, db)
		for _, user := range users {
			own := user.forDatabase(db)
			overlap = overlap || own.any()
			if both := db.lower(own); both != db.counts || user.times != db.times {
				pairs, overlap = append(pairs, limit{user: user.user, database: db.database, counts: both, times: user.times}), overlap || db.counts.any()
			}
		}
	}
	last := limit{counts: others.lower(global.counts), times: global.times}
	all := append(pairs, singles...)
	for _, user := range users {
		overlap = overlap || others.any()
		if user.counts = user.lower(others); !others.any() || user.counts != others || user.times != last.times {
			all = append(all, user)
		}
	}
	b.limitNotes(c, overlap, others.any(), global.counts.any() && !b.fileOnly)
	b.setLimits(c, append(all, last))
}

// forDatabase returns the limits of a user that apply in a database.
func (l limit) forDatabase(db limit) counts {
	if db.forced {
		return counts{clients: l.clients}
	}
	return l.counts
}

func (b *bouncer) limitNotes(c *cluster, overlap, sharedByDatabases, sharedByUsers bool) {
	if overlap {
		b.addDifference("only one entry of limits applies to a client, so it counts toward the limit of its user or of its database, but not both; the totals can be higher than before")
	}
	if sharedByDatabases {
		b.addDifference("the databases that only * matches now share max_db_connections and max_db_client_connections; add an entry to limits for each database that needs its own")
	}
	if sharedByUsers {
		b.addDifference("the users that auth_file does not list now share max_user_connections and max_user_client_connections; add an entry to limits for each user who needs one")
	}
	if len(b.clusters) > 1 && c == b.clusters[1] && b.limitsUsers() {
		b.addDifference("max_user_connections and max_user_client_connections now apply to each cluster separately")
	}
}

// limitsUsers reports whether any user has a limit on clients or server connections.
func (b *bouncer) limitsUsers() bool {
	for _, e := range b.users.all {
		if b.countsOf(e, "user").any() {
			return true
		}
	}
	return b.countsOf(section{}, "user").any()
}

// setLimits adds the entries to the document. It omits a last entry that has no effect.
func (b *bouncer) setLimits(c *cluster, all []limit) {
	if all[len(all)-1] == (limit{}) {
		all = all[:len(all)-1]
	}
	if len(all) > maxRoutes {
		b.faults.Add(b.path, fmt.Sprintf("the databases and users need more than %d entries in limits", maxRoutes))
		return
	}
	if c.name == mainCluster {
		b.mainHasLimits = len(all) > 0
	} else if len(all) == 0 && b.mainHasLimits {
		b.doc.set(c.prefix+"limits", []string{}, setting{}, "")
	}
	for n, l := range all {
		set := func(key string, value any, wanted bool) {
			if wanted {
				b.doc.set(fmt.Sprintf("%slimits[%d].%s", c.prefix, n, key), value, setting{}, "")
			}
		}
		set("user", l.user, l.user != "")
		set("database", l.database, l.database != "")
		set("max_clients", min(l.clients, 1_000_000), l.clients > 0)
		set("max_connections", min(l.connections, maxPoolSize), l.connections > 0)
		for i, t := range timeLimits {
			set(t.key, min(l.times[i], 8760*time.Hour), l.times[i] > 0)
		}
	}
}
