package lb

import (
	"slices"
	"strings"
)

// node is something that a statement may set in motion: a call of a function, reading a table,
// writing to it. What it leads to are its edges.
type node struct {
	name     string // of a function; else ""
	why      string // with factPrimary, in words
	builtin  bool
	own      bool // a function of users: the operator may say something about it
	facts    facts
	settings []string
	next     []int32
	read     int32 // the bucket of the table that it reads, or -1
	written  int32
}

// perRelation is how many nodes a relation has, one for each of the commands in their order.
const perRelation = 5

// changesSettings is what an UPDATE of pg_settings does: a rule makes a call of set_config of it.
const changesSettings = factEscapes | factComputes | factLeaves | factUnproven | factPrimary | factSideEffects

// graph is the closure over a catalog. Edges to what neither does anything nor reads or writes a
// table are left out. Its nodes and maps have the database's own objects; PostgreSQL's functions are in builtins.
type graph struct {
	builtins   *builtinFunctions
	nodes      []node
	own        map[string][]int32 // functions of users; functionsOf has the built-in ones too
	triggers   map[string][]int32
	procs      map[string][]int32
	relations  map[string][]int32 // the node for reading; behind it those for the other commands
	types      map[string][]int32
	operators  []operator         // by name
	attributes map[string][]int32 // functions that t.f may call
	everything int32              // what any expression may call without naming it
	settings   []string           // all that are changed by anything
	asking     bool               // there is something, not of PostgreSQL's own, after which the server must be asked
	caching    bool               // there is a sequence that caches numbers
	anyName    facts              // what the use of a table, type or operator that is not known may do beside changing settings for the session
	transient  map[string]bool    // transition tables of triggers
}

// at returns the node with that number.
func (g *graph) at(n int32) *node {
	if n < 0 {
		return &g.builtins.nodes[n-firstBuiltinNode]
	}
	return &g.nodes[n]
}

// functionsOf returns the nodes of the functions of a name, and whether there are any: one that does nothing has no node.
func (g *graph) functionsOf(name string) (nodes []int32, ok bool) {
	builtin, isBuiltin := g.builtins.functions[name]
	own, isOwn := g.own[name]
	if len(own) > 0 {
		return slices.Concat(builtin, own), true
	}
	return builtin, isBuiltin || isOwn
}

// operator is the node of all operators of users of one name.
type operator struct {
	name string
	node int32
}

// outcome is what a walk through the graph has found.
type outcome struct {
	facts         facts
	why           string
	settings      []string
	reads, writes []uint16
	visits        int // the length of the walk
}

// follow collects all that is reached from the nodes. vouched: what the operator says about a
// function, by its name.
func (g *graph) follow(from []int32, vouched func(name string) vouch) outcome {
	var out outcome
	type visit struct {
		node int32
		mask facts // what counts
	}
	seen := make(map[int32]facts)
	todo := make([]visit, 0, len(from))
	for _, n := range from {
		todo = append(todo, visit{n, ^facts(0)})
	}
	for len(todo) > 0 {
		v := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		out.visits++
		if before, ok := seen[v.node]; ok && before|v.mask == before {
			continue
		}
		seen[v.node] |= v.mask
		n := g.at(v.node)
		f := n.facts
		if n.name != "" {
			switch vouched(n.name) {
			case vouchedRead: // it may still read any table, at any time
				v.mask &^= factsNotOfRead
			case vouchedSession:
				v.mask &^= factsOfSession
			case vouchedWrite:
				f |= factPrimary | factSideEffects
			case vouchedNothing:
			}
		}
		f &= v.mask
		if f&factPrimary != 0 && out.why == "" {
			out.why = n.why
		}
		out.facts |= f
		if f&factAsks != 0 {
			out.settings = append(out.settings, n.settings...)
		}
		if n.read >= 0 {
			out.reads = append(out.reads, uint16(n.read))
		}
		if n.written >= 0 {
			out.writes = append(out.writes, uint16(n.written))
		}
		for _, next := range n.next {
			todo = append(todo, visit{next, v.mask})
		}
	}
	out.settings = g.complete(&out.facts, out.settings)
	return out
}

// complete adds what the facts mean in this database, and returns the settings that may change.
func (g *graph) complete(f *facts, settings []string) []string {
	if *f&factAsksAll != 0 {
		*f |= g.anyName
		settings = g.settings
	}
	if *f&factDrawsAny != 0 && g.caching {
		*f |= factCaches
	}
	return settings
}

// vouch is what the operator says about a function.
type vouch byte

const (
	vouchedNothing vouch = iota
	vouchedRead
	vouchedSession
	vouchedWrite
)

func nobody(string) vouch { return vouchedNothing }

// start returns the nodes that a text sets in motion by the names in it, but for the functions
// that it surely calls, and the facts of names that the catalog lacks.
func (g *graph) start(u *uses) (nodes []int32, f facts) {
	nodes = append(nodes, g.everything)
	for _, name := range u.perhaps {
		nodes = append(nodes, g.own[name]...)
	}
	for _, name := range u.triggers {
		nodes = append(append(nodes, g.builtins.triggers[name]...), g.triggers[name]...)
	}
	for _, name := range u.attributes {
		nodes = append(append(nodes, g.builtins.attributes[name]...), g.attributes[name]...)
	}
	for _, name := range u.procedures {
		if procs := g.procs[name]; procs != nil {
			nodes = append(nodes, procs...)
		} else {
			f |= factsAnything
		}
	}
	for _, name := range u.names {
		nodes = append(nodes, g.relations[name]...)
	}
	for _, name := range u.typeNames {
		of, _ := g.typesOf(name)
		nodes = append(nodes, of...)
	}
	for _, name := range u.tables {
		if g.relations[name] == nil && !strings.HasPrefix(name, "pg_") && !g.transient[name] {
			// It may be a view made a moment ago. Reads of it stay on the standbys, which have to serve
			// while there is no primary.
			f |= factUnproven | factReadsAny | factWritesAny
			if !ascii(name) { // the catalog may have the name in another encoding
				f |= factEscapes
			}
		}
	}
	for offset, names := range [][]string{1: u.inserts, 2: u.updates, 3: u.deletes, 4: u.truncates} {
		for _, name := range names {
			for _, n := range g.relations[name] {
				nodes = append(nodes, n+int32(offset))
			}
		}
	}
	if slices.Contains(u.updates, "pg_settings") {
		f |= changesSettings
	}
	for _, op := range g.operators {
		if slices.ContainsFunc(u.operators, func(run string) bool { return strings.Contains(run, op.name) }) {
			nodes = append(nodes, op.node)
		}
	}
	return nodes, f
}

// typesOf returns the nodes of the types of users of a name, and whether there are any: one that does nothing has no
// node. The array of a type has its name behind a _, or several.
func (g *graph) typesOf(name string) (nodes []int32, ok bool) {
	if nodes, ok = g.types[name]; !ok {
		nodes, ok = g.types[strings.TrimLeft(name, "_")]
	}
	return nodes, ok
}

// hasType reports that users have made a type of that name.
func (g *graph) hasType(name string) bool {
	_, ok := g.typesOf(name)
	return ok
}

// called returns the nodes of the functions of a name. Of one that is PostgreSQL's and is not
// there, what a later or earlier version does counts.
func (g *graph) called(name string) (nodes []int32, f facts) {
	nodes, ok := g.functionsOf(name)
	if _, differing := differs(name); !ok && differing {
		f = builtin(name, !quiet[name])
	}
	if !ok && !ascii(name) && g.relations[name] == nil && g.types[name] == nil {
		f |= factsAnything // the server may fold it otherwise
	}
	return nodes, f
}
