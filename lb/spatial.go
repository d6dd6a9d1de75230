package lb

import (
	"slices"
	"strings"
)

// Some IMMUTABLE functions of PostGIS, such as ST_Transform and ST_AsGeoJSON, look up a coordinate system in the table
// spatial_ref_sys. This file calls them lookups. If the arguments of a lookup are constants, the planner runs it and
// keeps the result in the plan, where it can become outdated. If a statement passes a table's column to each lookup,
// the planner cannot do that, so the statement does not get factFolds.

const spatialRefSys = "spatial_ref_sys"

// isLookup reports whether o, an IMMUTABLE function that reads the given tables, is a lookup.
func (o *object) isLookup(reads []uint16) bool {
	other := func(table uint16) bool { return int16(table) != tableBucket(spatialRefSys) }
	return strings.HasPrefix(o.extension, "postgis") && len(reads) > 0 && !slices.ContainsFunc(reads, other)
}

// markLookups records the lookups, and adds factFolds to the other code that calls them with unknown arguments.
func (g *graph) markLookups(lookups map[int32]bool) {
	if len(lookups) == 0 {
		return
	}
	g.lookups = make(map[string]bool)
	for i := range g.nodes {
		switch n := &g.nodes[i]; {
		case lookups[int32(i)]:
			g.lookups[n.about().name] = true
		case slices.ContainsFunc(n.next, func(to int32) bool { return lookups[to] }):
			n.facts |= factFolds
		}
	}
}

// looksUpConstant reports whether st, whose names are in u, may pass a constant to a lookup.
func (g *graph) looksUpConstant(st statement, u *uses) bool {
	if len(g.lookups) == 0 {
		return false
	}
	var looksUp, json, constructs bool
	for i, t := range st {
		switch {
		case !t.ident():
		case g.lookups[t.text]:
			argument := i + 2
			for st.at(argument).ident() && st.at(argument+1).self('.') {
				argument += 2
			}
			first, next := st.at(argument), st.at(argument+1)
			if !st.at(i+1).self('(') || !first.ident() || !next.self(',') && !next.self(')') && !g.lookups[first.text] {
				return true
			}
			looksUp = true
		case t.text == "json", t.text == "jsonb": // the cast from geometry is a lookup too
			json = true
		case t.text == "geometry", strings.HasPrefix(t.text, "st_"):
			constructs = true
		}
	}
	// The planner replaces a column of a subquery, function or view with its expression, which may be a constant.
	isView := func(name string) bool {
		return slices.ContainsFunc(g.relations[name], func(n int32) bool { return g.nodes[n].about().view })
	}
	return json && constructs || looksUp && (u.derivesTables || slices.ContainsFunc(u.tables, isView))
}
