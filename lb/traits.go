package lb

import (
	"slices"
	"strings"
)

// traits computes the Traits of the database, except FoldsSettings.
func (g *graph) traits(objects []*object, typed map[*object]bool) Traits {
	var t Traits
	var types []int32
	for _, nodes := range g.types {
		types = append(types, nodes...)
	}
	t.TypesEscape = g.follow(types, noOverrides).facts&factEscapesReadOnly != 0
	for _, o := range objects {
		if o.kind != objectFunction || o.builtin {
			continue
		}
		t.TypesByPath = t.TypesByPath || typed[o]
	}
	return t
}

// markFolding adds factFolds to the IMMUTABLE functions whose result can in fact change. It returns the first
// name, in alphabetical order, of an IMMUTABLE function that reads a setting, or "" if there is none.
func (b *graphBuilder) markFolding(objects []*object) (readsSetting string) {
	lookups := make(map[int32]bool)
	for _, o := range objects {
		if o.kind != objectFunction || o.builtin || !o.immutable || o.routine != routineFunction {
			continue
		}
		n := b.function[o.oid]
		found := b.follow([]int32{n}, noOverrides)
		// In these extensions, only administrative functions read settings, and not those of a session.
		exempt := strings.HasPrefix(o.extension, "postgis") || o.extension == "timescaledb"
		if o.analyzed && !exempt && found.facts&factSetting != 0 && (readsSetting == "" || o.name < readsSetting) {
			readsSetting = o.name
		}
		if found.facts&factCustomSetting != 0 { // a plan may hold the value of another transaction
			b.addFacts(n, factPrimary, "function "+o.name)
		}
		switch changes := found.facts&(factReadsAny|factPrimary|factCustomSetting|factClock) != 0; {
		case !changes && o.isLookup(found.reads):
			lookups[n] = true
		case changes, len(found.reads) > 0:
			b.nodes[n].facts |= factFolds
		}
	}
	b.markLookups(lookups)
	return readsSetting
}

// pathDependentFunctions returns the functions that declare a variable with an unqualified type name that
// exists in several schemas.
func pathDependentFunctions(objects []*object) map[*object]bool {
	schemas := make(map[string]uint32) // last schema in which each relation or type name was seen
	several := make(map[string]bool)
	for _, o := range objects {
		if o.kind != objectRelation && o.kind != objectType {
			continue
		}
		if schema, ok := schemas[o.name]; ok && schema != o.schema {
			several[o.name] = true
		}
		schemas[o.name] = o.schema
	}
	typed := make(map[*object]bool)
	for _, o := range objects {
		if slices.ContainsFunc(o.declaredTypes, func(name string) bool { return several[name] }) {
			typed[o] = true
		}
	}
	return typed
}

// declaredTypes returns the unqualified names that may be types in the declarations and casts of PL/pgSQL
// source code.
func declaredTypes(source string) []string {
	ts, _, ok := bodyTokens(source, newBudget(len(source)))
	if !ok {
		return nil
	}
	var names []string
	declares := false
	for i, t := range ts {
		prev, next := ts.at(i-1), ts.at(i+1)
		switch {
		case t.is("declare"):
			declares = true
		case t.is("begin"):
			declares = false
		case !t.ident() || prev.self('.') || next.self('.') && !ts.copiesType(i):
		case declares && !prev.self(';') && !prev.is("declare"), ts.copiesType(i),
			prev.self(':') && ts.at(i-2).self(':'), prev.is("as"):
			names = append(names, t.name())
		}
	}
	return names
}

// copiesType reports whether the tokens at i have the form t%ROWTYPE or t.a%TYPE.
func (s statement) copiesType(i int) bool {
	if s.at(i+1).self('.') && s.at(i+2).ident() {
		i += 2
	}
	return s.at(i+1).self('%') && (s.at(i+2).is("type") || s.at(i+2).is("rowtype"))
}
