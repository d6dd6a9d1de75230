package importer

import (
	"maps"
	"slices"
	"strings"
)

// aliases translates HBA rules from the database names that clients use, which PgBouncer's rules see, to the
// names on the servers, which pgproxy's rules see.
//
// Several names can lead to one database. Their routes then keep out the users that no rule admits to a name.
// If the rules still differ for a user, the translation admits only the connections that they treat alike.
type aliases struct {
	*bouncer
	rules   []hbaRule
	named   map[string][]int // indexes of the rules that name a database
	general []int            // indexes of the rules with all or sameuser
	// sameUser is true if a rule compares the database with the user name, so that every alias matters.
	sameUser bool
	work     int // number of rules examined
}

// maxAliasWork limits the time that the translation takes.
const maxAliasWork = 20_000_000

func newAliases(b *bouncer, rules []hbaRule) *aliases {
	a := &aliases{bouncer: b, rules: rules, named: make(map[string][]int)}
	for i, r := range rules {
		for _, name := range r.databases.names {
			if name != wildcard { // In a rule, the asterisk is an ordinary name.
				a.named[name] = append(a.named[name], i)
			}
		}
		if r.databases.all || r.databases.sameUser {
			a.general, a.sameUser = append(a.general, i), a.sameUser || !r.databases.all
		}
	}
	// Make every name that matters an entry of its own, so that only entries need to be compared.
	if f := b.fallback; f != nil && f.target != "" {
		for _, name := range slices.Sorted(maps.Keys(a.named)) {
			b.spellOut(name)
		}
	} else if f != nil {
		for _, db := range f.cluster.databases {
			if db != f && db.target != db.name && a.matters(db) {
				b.spellOut(db.target)
			}
		}
	}
	return a
}

// matters reports whether the rules can treat an entry's name differently from its name on the servers.
func (a *aliases) matters(db *database) bool {
	return db.target != db.name && db.target != "" && (a.sameUser || a.named[db.name] != nil || a.named[db.target] != nil)
}

// rulesFor returns the rules for a cluster. The databases that have other names get rules of their own, before
// the original rules.
func (a *aliases) rulesFor(c *cluster) []hbaRule {
	byTarget := make(map[string][]*database)
	for _, db := range c.databases {
		byTarget[db.target] = append(byTarget[db.target], db)
	}
	var out []hbaRule
	for _, target := range slices.Sorted(maps.Keys(byTarget)) {
		if entries := byTarget[target]; slices.ContainsFunc(entries, a.matters) {
			for _, r := range append(a.merge(entries), everywhere(anyName, anyName, reject)...) {
				r.databases = only(target)
				out = append(out, r)
			}
		}
	}
	return append(out, a.rules...)
}

// step is a rule as it applies to one database name.
type step struct {
	hbaRule
	index int // position in the HBA file
}

// sameAs reports whether two steps have the same effect on a user that both match.
func (s step) sameAs(other step) bool {
	return s.kind == other.kind && s.address == other.address && s.method == other.method
}

// steps returns the rules that apply to an entry.
func (a *aliases) steps(db *database) []step {
	var all []step
	for _, i := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.general, a.named[db.name])))) {
		r := a.rules[i]
		switch _, named := slices.BinarySearch(a.named[db.name], i); {
		case named || r.databases.all:
		case db.name == wildcard:
			a.addNote(Unsupported, r.from, "pgproxy's rules cannot see the name that a client of * asked for, so this rule now rejects all its users there")
			r = r.rejecting()
		case r.users.has(db.name):
			r.users = only(db.name)
		default:
			continue
		}
		all = append(all, step{r, i})
	}
	return all
}

// merge returns the rules for the entries that lead to one database, and restricts the users of their routes.
func (a *aliases) merge(entries []*database) []hbaRule {
	steps := make([][]step, len(entries))
	var users []string
	for i, db := range entries {
		steps[i] = a.steps(db)
		for _, s := range steps[i] {
			users = append(users, s.users.names...)
		}
	}
	var out []hbaRule
	if len(entries) == 1 {
		for _, s := range steps[0] {
			out = append(out, s.hbaRule)
		}
		return out
	}
	// The empty name stands for all users that no rule names.
	admitted, refused := make([][]string, len(entries)), make([][]string, len(entries))
	for _, user := range append(setOf(users).names, "") {
		var lists [][]step
		for i, db := range entries {
			if a.work += len(steps[i]) + 1; a.work > maxAliasWork {
				a.faults.Stop(db.place(), "too many HBA rules apply to the names of this database")
				return nil
			}
			own := slices.DeleteFunc(slices.Clone(steps[i]), func(s step) bool { return !s.users.has(user) })
			if !slices.ContainsFunc(own, func(s step) bool { return !s.uses(reject) }) {
				refused[i] = append(refused[i], user)
			} else if admitted[i] = append(admitted[i], user); user == "" || db.admits.has(user) {
				lists = append(lists, own)
			}
		}
		out = append(out, a.common(entries, user, lists)...)
	}
	for i, db := range entries {
		allowed := userSet{names: refused[i]}
		if slices.Contains(refused[i], "") {
			allowed = setOf(admitted[i])
		}
		db.admits = db.admits.intersect(allowed)
	}
	return out
}

// common returns rules for one user that admit a connection only if every list admits it by the same method.
// The user "" stands for all users.
func (a *aliases) common(entries []*database, user string, lists [][]step) []hbaRule {
	var out []hbaRule
	exact := true
	for len(lists) > 0 && !slices.ContainsFunc(lists, func(l []step) bool { return len(l) == 0 }) {
		first := slices.MinFunc(lists, func(x, y []step) int { return x[0].index - y[0].index })[0]
		r := first.hbaRule
		for i, l := range lists {
			if l[0].sameAs(first) {
				lists[i] = l[1:]
			} else {
				r, exact = r.rejecting(), false
			}
		}
		out = append(out, r)
	}
	if !exact || slices.ContainsFunc(lists, func(l []step) bool { return len(l) > 0 }) {
		var names []string
		for _, db := range entries[:min(len(entries), maxRepeats)] {
			names = append(names, db.name)
		}
		who := "the user " + user
		if user == "" {
			who = "users that no rule names"
		}
		a.addDifference("the HBA rules treat the names " + strings.Join(names, ", ") + " differently for " + who + ", but pgproxy's rules see only the database " +
			entries[0].target + "; they now reject such a connection unless the rules for all these names agree")
	}
	users := anyName
	if user != "" {
		users, out = only(user), append(out, everywhere(anyName, anyName, reject)...)
	}
	for i := range out {
		out[i].users = users
	}
	return out
}
