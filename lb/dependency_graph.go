package lb

import (
	"slices"
	"strings"
)

// node is an action that a statement can cause, such as calling a function, reading a table or writing to a
// table. Its edges lead to the actions that it causes in turn. Each table has six or more nodes, so they must be small.
type node struct {
	next    []int32
	details *nodeDetails // nil if all details are zero; read them with about
	facts   facts
	read    int16 // hash bucket of the table that the node reads, or -1
	written int16
}

// nodeDetails holds the properties that the nodes of an ordinary table do not have.
type nodeDetails struct {
	name        string // function name, or "" if the node is not a function
	why         string // human-readable reason why the action must run on the primary
	builtin     bool
	userDefined bool // true for a user-defined function, whose facts the configuration may override
	view        bool // the node reads a view
	settings    []string
	settingRead *SettingRead // set if facts has factCustomSetting
}

func (n *node) about() nodeDetails {
	if n.details == nil {
		return nodeDetails{}
	}
	return *n.details
}

// nodesPerRelation is the number of consecutive nodes for each relation. They stand for reading, INSERT,
// UPDATE, DELETE and TRUNCATE, in this order.
const nodesPerRelation = 5

// changesSettings describes what an UPDATE of pg_settings may do. PostgreSQL rewrites it into a call of
// set_config.
const changesSettings = factEscapesReadOnly | factUnqueryable | factSurvivesReset | factUnproven | factPrimary | factSideEffects

// graph records which actions cause which others in one database, such as an INSERT that fires a trigger. It
// omits edges that cannot affect a verdict. Its nodes and maps hold user-defined objects only. The built-in
// functions are in the field builtins.
type graph struct {
	builtins      *builtinFunctions
	nodes         []node
	userFunctions map[string][]int32 // user-defined functions by name; functionsOf also returns built-in ones
	triggers      map[string][]int32
	procs         map[string][]int32
	// relations maps a relation name to the nodes for reading it. The nodes for INSERT, UPDATE, DELETE and
	// TRUNCATE directly follow each of those.
	relations     map[string][]int32
	types         map[string][]int32
	operators     []operator         // sorted by name
	attributes    map[string][]int32 // functions that the notation t.f may call, by name
	implicitCalls int32              // node for the casts and support functions that any expression may call without naming them
	settings      []string           // names of all settings that any node changes
	// anyAsks is true if some user-defined object may leave session state for which the server must be
	// queried afterwards.
	anyAsks            bool
	anyCachingSequence bool // true if any sequence has a CACHE greater than 1
	// unknownNameFacts holds what must be assumed about a table, type or operator whose name is not known, as
	// in dynamic SQL. Changes of session settings are assumed in addition.
	unknownNameFacts facts
	transitionTables map[string]bool // names of the transition tables of all triggers
	// reports is like relations for the views in a reportSchema. Such a view counts only if a statement names its
	// schema, or needs a relation of that name and no other exists.
	reports map[string][]int32
	// guards maps each guard (overloads.go) to the nodes of its types. anyType, the node for a value of unknown
	// type, is among them.
	guards    map[int32][]int32
	anyType   int32
	overloads map[string][]int32 // see selectedOverloads
	lookups   map[string]bool    // names of the functions that read spatial_ref_sys (spatial.go)
	spellings spellings

	keyedTables []keyedTable // sorted by node
	// zonedColumns has the names of the columns of one of zonedTypes, in any relation.
	zonedColumns map[string]bool
}

// at returns node number n. Negative numbers refer to built-in functions.
func (g *graph) at(n int32) *node {
	if n < 0 {
		return &g.builtins.nodes[n-firstBuiltinNode]
	}
	return &g.nodes[n]
}

// functionsOf returns the nodes of the functions with the given name, and whether any such function exists.
// Functions without any effect are omitted from nodes.
func (g *graph) functionsOf(name string) (nodes []int32, ok bool) {
	builtin, isBuiltin := g.builtins.functions[name]
	own, isOwn := g.userFunctions[name]
	if len(own) > 0 {
		return slices.Concat(builtin, own), true
	}
	return builtin, isBuiltin || isOwn
}

// operator is the node shared by all user-defined operators with the same name.
type operator struct {
	name string
	node int32
}

// walkResult is the union of the facts, settings and tables found by a walk through the graph.
type walkResult struct {
	facts         facts
	why           string
	settings      []string
	settingsRead  []SettingRead
	reads, writes []uint16
	visits        int // number of nodes visited
}

// follow walks the graph from the given nodes and collects everything that is reachable. overrideOf returns
// the configured override for a function name.
func (g *graph) follow(from []int32, overrideOf func(name string) override) walkResult {
	var out walkResult
	type visit struct {
		node int32
		// mask holds the facts that still count on this path. A function listed in read_functions or
		// session_functions removes some for everything that it calls.
		mask facts
	}
	seen := make(map[int32]facts)
	reached := func(n int32) bool { return seen[n] != 0 }
	waiting := make(map[int32][]visit) // visits of guards, by the types for which they wait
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
		if types := g.guards[v.node]; types != nil && !slices.ContainsFunc(types, reached) {
			for _, t := range types {
				waiting[t] = append(waiting[t], v)
			}
			continue
		}
		todo = append(todo, waiting[v.node]...)
		delete(waiting, v.node)
		seen[v.node] |= v.mask
		n := g.at(v.node)
		f, about := n.facts, n.about()
		if about.name != "" {
			switch overrideOf(about.name) {
			case overrideRead:
				// A function listed in read_functions may still read any table or the clock, so keep those
				// facts.
				v.mask &^= factsNotOfRead
				f |= factNeedsTx
			case overrideSession:
				v.mask &^= factsOfSession
			case overrideWrite:
				f |= factPrimary | factSideEffects | factVisibleWrite
			case overrideNone:
			}
		}
		f &= v.mask
		if f&(factPrimary|factCustomSetting) != 0 && out.why == "" {
			out.why = about.why
		}
		out.facts |= f
		if f&factAsks != 0 {
			out.settings = append(out.settings, about.settings...)
		}
		if f&factCustomSetting != 0 {
			out.settingsRead = append(out.settingsRead, *about.settingRead)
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
	out.settings = g.expandFacts(&out.facts, out.settings)
	return out
}

// expandFacts adds to f the facts that follow from it in this database. It returns the settings that may
// change. If the code runs SQL that is not fully known, these are all settings that any object changes.
// Otherwise they are the given ones.
func (g *graph) expandFacts(f *facts, settings []string) []string {
	if *f&factAsksAll != 0 {
		*f |= g.unknownNameFacts
		settings = g.settings
	}
	if *f&factAnySequence != 0 && g.anyCachingSequence {
		*f |= factCachedSequence
	}
	return settings
}

// override is what the configuration declares about a function in read_functions, session_functions or
// write_functions.
type override byte

const (
	overrideNone override = iota
	overrideRead
	overrideSession
	overrideWrite
)

func noOverrides(string) override { return overrideNone }

// startNodes returns the graph nodes for the names that some code uses (u). It leaves out the function calls
// in u.calls, which the caller resolves with resolveCall. It also returns the facts to assume for names that
// are not in the catalog.
func (g *graph) startNodes(u *uses) (nodes []int32, f facts) {
	nodes = append(nodes, g.implicitCalls)
	for _, name := range u.possibleCalls {
		nodes = append(nodes, g.userFunctions[name]...)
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
	nodes = append(nodes, g.selectedOverloads(u)...)
	namesReports := len(g.reports) > 0 && slices.ContainsFunc(u.names, reportSchema)
	for _, name := range u.names {
		nodes = append(nodes, g.relations[name]...)
		if namesReports {
			nodes = append(nodes, g.reports[name]...)
		}
	}
	for _, name := range u.typeNames {
		of, _ := g.typesOf(name)
		nodes = append(nodes, of...)
	}
	for _, name := range u.tables {
		switch {
		case g.relations[name] != nil:
		case g.reports[name] != nil:
			nodes = append(nodes, g.reports[name]...)
		case !strings.HasPrefix(name, "pg_") && !g.transitionTables[name]:
			// A table that is not in the catalog may be a view that was just created, so assume that it may
			// read or write any table. Do not require the primary for it, because standbys must keep serving
			// reads while there is no primary.
			f |= factUnproven | factReadsAny | factWritesAny
			nodes = append(nodes, g.anyType)
			if !ascii(name) { // the server may spell the name in a way that spelling.go does not foresee
				f |= factsAnyTable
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

// typesOf returns the nodes of the user-defined types with the given name, and whether any such type exists.
// Types without any effect are omitted from nodes. An array type is named after its element type, with one or
// more leading underscores.
func (g *graph) typesOf(name string) (nodes []int32, ok bool) {
	if nodes, ok = g.types[name]; !ok {
		nodes, ok = g.types[strings.TrimLeft(name, "_")]
	}
	return nodes, ok
}

// hasType reports whether a user-defined type with the given name exists.
func (g *graph) hasType(name string) bool {
	_, ok := g.typesOf(name)
	return ok
}

// resolveCall returns the nodes of the functions with the given name. If the name looks like that of a
// built-in function but is not in the catalog, it returns the facts that such a function has in other
// PostgreSQL versions.
func (g *graph) resolveCall(name string) (nodes []int32, f facts) {
	nodes, ok := g.functionsOf(name)
	if _, differing := serverDependent(name); !ok && differing {
		f = builtinFacts(name, !sideEffectFreeFunctions[name])
	}
	if !ok && !ascii(name) && g.relations[name] == nil && g.types[name] == nil {
		f |= factsAnything // the server may convert the non-ASCII name to lower case differently
	}
	return nodes, f
}
