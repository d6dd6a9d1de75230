// Package route finds the entry of the configuration section `routes` that applies to a client.
package route

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"strings"

	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Login holds the names by which a route is chosen. In a Route, they are patterns.
type Login struct{ Database, User, ServerName string }

// Destination says where the sessions of a route run, and as which role.
type Destination struct {
	Cluster  string
	DBName   string // name of the database on the servers; empty keeps the client's
	Role     string // role on the servers; empty keeps the client's
	ReadOnly bool
}

// Route is one entry of `routes`. It is immutable after NewTable.
type Route struct {
	// Match holds regular expressions for whole names. An empty one matches every name.
	Match Login
	// Refuse is true if the clients are refused. The route then has no destination.
	Refuse bool
	Destination
	Password *auth.Credential // password of Role; nil if the route has none
	Pool     pool.RouteConfig
	// ID identifies the route's pools. It stays the same across a reload that does not change Match.
	ID string

	database, user, serverName pattern
}

// Alias returns the only database name that r matches. ok is false if r can match several.
func (r *Route) Alias() (name string, ok bool) { return r.database.literal, r.database.literal != "" }

func (r *Route) matches(l Login) bool {
	if l.Database == "" && r.Match.Database != "" {
		return false // physical replication copies the whole cluster, so a pattern such as .* must not admit it
	}
	return r.database.matches(l.Database) && r.user.matches(l.User) && r.serverName.matches(l.ServerName)
}

// pattern matches one name, the names of a regular expression or, as the zero value, every name.
type pattern struct {
	literal string
	re      *regexp.Regexp
}

// compile compiles a pattern for whole names. With ignoreCase, the names must be passed in lower case.
func compile(text string, ignoreCase bool) (pattern, error) {
	if text == "" {
		return pattern{}, nil
	}
	// Parse the bare pattern, because "a)(b" would compile inside the group below.
	tree, err := syntax.Parse(text, syntax.Perl)
	switch {
	case err != nil:
		return pattern{}, err
	case tree.Op == syntax.OpLiteral && ignoreCase:
		return pattern{literal: strings.ToLower(string(tree.Rune))}, nil
	case tree.Op == syntax.OpLiteral && tree.Flags&syntax.FoldCase == 0:
		return pattern{literal: string(tree.Rune)}, nil
	}
	flags := "s" // a line break in a name must not get it past a pattern such as .*
	if ignoreCase {
		flags += "i"
	}
	re, err := regexp.Compile(`\A(?` + flags + `:` + text + `)\z`)
	return pattern{re: re}, err
}

func (p pattern) matches(name string) bool {
	if p.re != nil {
		return p.re.MatchString(name)
	}
	return p.literal == "" || p.literal == name
}

// Table is an immutable list of routes. A lookup does not visit the routes of other literal database names, so
// it stays fast with thousands of them.
type Table struct {
	routes     []*Route
	byDatabase map[string][]int // indexes of the routes that match one database name
	others     []int            // indexes of all other routes
	pools      map[string]pool.RouteConfig
}

// NewTable compiles the patterns of routes, which it keeps.
func NewTable(routes []*Route) (*Table, error) {
	t := &Table{routes: routes, byDatabase: make(map[string][]int), pools: make(map[string]pool.RouteConfig)}
	for i, r := range routes {
		var errs [3]error
		r.database, errs[0] = compile(r.Match.Database, false)
		r.user, errs[1] = compile(r.Match.User, false)
		r.serverName, errs[2] = compile(r.Match.ServerName, true)
		if err := errors.Join(errs[:]...); err != nil {
			return nil, fmt.Errorf("compile routes[%d]: %w", i, err)
		}
		r.ID = fmt.Sprintf("%q", r.Match)
		if _, shadowed := t.pools[r.ID]; !shadowed {
			t.pools[r.ID] = r.Pool
		}
		if name, ok := r.Alias(); ok {
			t.byDatabase[name] = append(t.byDatabase[name], i)
		} else {
			t.others = append(t.others, i)
		}
	}
	return t, nil
}

// Find returns the first route that matches l, or nil.
func (t *Table) Find(l Login) *Route {
	if len(t.routes) == 0 {
		return nil
	}
	l.ServerName = strings.ToLower(l.ServerName)
	first := len(t.routes)
	for _, indexes := range [...][]int{t.byDatabase[l.Database], t.others} {
		for _, i := range indexes {
			if i > first {
				break
			}
			if t.routes[i].matches(l) {
				first = i
			}
		}
	}
	if first == len(t.routes) {
		return nil
	}
	return t.routes[first]
}

// All returns the routes in order. The caller must not change them.
func (t *Table) All() []*Route { return t.routes }

// Pools returns the pool settings of the routes, by ID. The caller must not change the map.
func (t *Table) Pools() map[string]pool.RouteConfig { return t.pools }
