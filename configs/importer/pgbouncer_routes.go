package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	maxPoolSize = 100_000 // the largest pool.size
	maxRoutes   = 50_000
	// anyUser is the pattern for all users. Unlike .*, it needs no quotes in YAML.
	anyUser = ".+"
)

// poolSettings is the pool section of pgproxy.yaml or of a route.
type poolSettings struct {
	mode      string
	size, min int
}

// checkPoolMode validates a pool_mode, and notes how statement mode is converted.
func (b *bouncer) checkPoolMode(s setting) {
	if b.keyword(s, "session", "transaction", "statement") == "statement" {
		b.addNote(Unsupported, s, "pgproxy uses transaction mode instead, which also allows transactions with several statements")
	}
}

// override returns p with the keys of a database or user entry applied. In PgBouncer, a size of 0 means no limit.
func (p poolSettings) override(e section) poolSettings {
	p.mode = cmp.Or(strings.ToLower(e.get("pool_mode").value), p.mode)
	if n := e.number("pool_size"); n >= 0 {
		p.size = n
	}
	if n := e.number("min_pool_size"); n >= 0 {
		p.min = n
	}
	return p
}

// supported returns the settings within pgproxy's ranges.
func (p poolSettings) supported() poolSettings {
	if p.mode == "statement" {
		p.mode = "transaction"
	}
	if p.size <= 0 || p.size > maxPoolSize {
		p.size = maxPoolSize
	}
	p.min = min(max(p.min, 0), p.size)
	return p
}

// router writes the routes.
type router struct {
	*bouncer
	global        poolSettings      // as in [pgbouncer]
	groups        [][]section       // the entries of [users] that have pool keys, grouped by the values of these keys
	passwordFiles map[string]string // file names by password
	count         int
	singleUse     bool // true if server_lifetime is 0, so that no connection can be kept ready
	hasMin        bool // true if any pool has a minimum size
}

// writeRoutes converts the entries of [databases], and the pool settings of all sections.
func (b *bouncer) writeRoutes() {
	mode, size, least := b.get("pool_mode"), b.get("default_pool_size"), b.get("min_pool_size")
	b.checkPoolMode(mode)
	r := &router{bouncer: b, passwordFiles: make(map[string]string), global: poolSettings{strings.ToLower(mode.value), b.intValue(size), b.intValue(least)}}
	r.singleUse = b.doc.get("pool.lifetime") == time.Millisecond
	pool := r.global.supported()
	b.doc.set("pool.mode", pool.mode, mode, "")
	b.doc.set("pool.size", pool.size, size, "")
	b.doc.set("pool.bounded", true, setting{}, "as with PgBouncer, pool.size also limits the connections in session mode")
	if pool.min > 0 && !r.singleUse {
		b.doc.set("pool.min", pool.min, least, "")
	}
	r.groupUsers()
	for _, db := range b.entries() {
		if r.database(db); r.count > maxRoutes {
			b.faults.Add(b.path, fmt.Sprintf("the databases and users need more than %d routes", maxRoutes))
			return
		}
	}
	b.doc.set("unrouted", "refuse", setting{}, "clients that match no route are refused")
	if r.hasMin && r.singleUse {
		b.addNote(Unsupported, b.get("server_lifetime"), "pgproxy keeps no idle connections with this lifetime, so min_pool_size is not converted")
	} else if r.hasMin {
		b.addDifference("unlike min_pool_size, pool.min counts only idle connections, and pgproxy opens them only for a pool that was used within pool.idle and pool.lifetime")
	}
	if b.poolModes["transaction"] {
		b.addDifference("in transaction mode, a session with state such as a temporary table keeps its server connection; a pool can open its size again for such sessions (docs/pooling.md)")
	}
}

func (r *router) groupUsers() {
	index := make(map[poolSettings]int)
	unset := poolSettings{size: -1}
	for _, user := range r.users.all {
		keys := unset.override(user)
		if keys == unset {
			continue
		}
		if _, exists := index[keys]; !exists {
			index[keys], r.groups = len(r.groups), append(r.groups, nil)
		}
		r.groups[index[keys]] = append(r.groups[index[keys]], user)
	}
}

// database writes the routes of one entry.
func (r *router) database(db *database) {
	admits := db.admits
	if db.name == console { // The console needs no route, and a route would lead to a real database of its name.
		admits = setOf(nil)
	}
	if !admits.finite && len(admits.names) > 0 {
		r.refuse(db, admits.names)
	}
	pool := r.global.override(db.section)
	if role := db.get("user").value; role != "" {
		// PgBouncer applies the pool settings of the forced user, not those of the client.
		r.forced(db, role, pool.override(r.users.get(role)))
	} else {
		routed := 0 // number of users with a route of their own
		for _, group := range r.groups {
			var names []string
			for _, user := range group {
				if admits.has(user.name) {
					names = append(names, user.name)
				}
			}
			if own := pool.override(group[0]); own != pool && names != nil {
				r.add(db, setOf(names), own)
				routed += len(names)
			}
		}
		if !admits.finite || routed < len(admits.names) {
			r.add(db, admits, pool)
		}
	}
	if admits.finite && r.fallback != nil && db != r.fallback {
		r.refuse(db, nil)
	}
}

// forced writes the route of an entry with a forced user. Without password=, both PgBouncer and pgproxy take
// that user's password from the user list.
func (r *router) forced(db *database, role string, pool poolSettings) {
	item := r.add(db, db.admits, pool)
	if item == "" {
		return
	}
	if !db.admits.finite { // A route with a role must have the key user.
		r.doc.set(item+"user", anyUser, setting{}, "")
	}
	r.doc.set(item+"role", role, setting{}, "")
	switch password := db.get("password").value; {
	case isHashed(password), password == "" && isVerifier(r.listed.passwords[role]):
		r.addNote(Unsupported, db.get("user"), "pgproxy cannot log in as a fixed role with this password hash, so only clients with the name of the role can log in, "+
			"unless the servers trust this host; put the plain password into a file, and name it in the route's password_file")
	case password != "":
		r.doc.set(item+"password_file", r.passwordFile(password), setting{}, "")
	}
}

// passwordFile returns the name of an output file that contains password.
func (r *router) passwordFile(password string) string {
	name := r.passwordFiles[password]
	if name == "" {
		name = fmt.Sprintf("role%d.password", len(r.passwordFiles)+1)
		r.passwordFiles[password] = name
		r.addSecretFile(name, password+"\n")
	}
	return name
}

// add writes a route, and returns the prefix of its keys. It returns "" if users is empty. The users that an
// infinite set excludes must have an earlier route.
func (r *router) add(db *database, users userSet, pool poolSettings) string {
	if users.finite && len(users.names) == 0 {
		return ""
	}
	if !users.finite {
		users.names = nil
	}
	item := r.match(db, users.names)
	if db.cluster.name != mainCluster {
		r.doc.set(item+"cluster", db.cluster.name, setting{}, "")
	}
	if db.target != db.name && db.target != "" {
		r.doc.set(item+"dbname", db.target, setting{}, "")
	}
	pool, inherited := pool.supported(), r.global.supported()
	r.poolModes[pool.mode], r.hasMin = true, r.hasMin || pool.min > 0
	if pool.mode != inherited.mode {
		r.doc.set(item+"pool.mode", pool.mode, setting{}, "")
	}
	if pool.size != inherited.size {
		r.doc.set(item+"pool.size", pool.size, setting{}, "")
	}
	if pool.min != inherited.min && !r.singleUse {
		r.doc.set(item+"pool.min", pool.min, setting{}, "")
	}
	return item
}

// refuse writes a route that refuses the given users, or all users if there are none.
func (r *router) refuse(db *database, users []string) {
	r.doc.set(r.match(db, users)+"refuse", true, setting{}, "")
}

// match begins a route for the given users, or for all users if there are none. It returns the prefix of the
// route's keys.
func (r *router) match(db *database, users []string) string {
	item, pattern := fmt.Sprintf("routes[%d].", r.count), regexp.QuoteMeta(db.name)
	if r.count++; db.name == wildcard {
		pattern = ".*"
	}
	r.doc.set(item+"database", pattern, setting{}, "")
	if len(users) > 0 {
		users = slices.Clone(users)
		for i, name := range users {
			users[i] = regexp.QuoteMeta(name)
		}
		r.doc.set(item+"user", strings.Join(users, "|"), setting{}, "")
	}
	return item
}
