package lb

import "fmt"

// Names are looked up without argument types, so an extension's = or length() would count in every statement
// with that name. But PostgreSQL cannot choose such an overload without a value of the extension's type if all
// of these hold (manual, "Type Conversion"):
//
//  1. A built-in function or operator has the same name, and differs only in the arguments that have the
//     extension's types.
//  2. No other type is implicitly cast to those types.
//  3. A constant without a type does not prefer them: they are neither string types nor preferred types.
//  4. The call names neither the overload's schema nor its arguments.
//
// The graph reaches such an overload through a guard. That is a node that a walk enters only if it also reaches
// one of the types.

// differsInOwnTypes returns an SQL condition for rules 1 to 3. own and builtin are arrays of argument types.
func differsInOwnTypes(own, builtin string) string {
	return fmt.Sprintf(`(SELECT bool_and(EXISTS (SELECT FROM pg_type y
        WHERE y.oid = a.own AND y.oid >= 16384 AND y.typtype IN ('b', 'e') AND y.typcategory NOT IN ('S', 'A') AND NOT y.typispreferred
            AND y.oid NOT IN (SELECT casttarget FROM pg_cast WHERE castcontext = 'i' AND castsource <> casttarget)))
    FROM unnest(%s, %s) a (own, builtin) WHERE a.own IS DISTINCT FROM a.builtin)`, own, builtin)
}

// guard returns a new node that leads to the function f in walks that reach one of the given types, or
// that select the overload by one of the given names.
func (b *graphBuilder) guard(f *object, types []uint32, names ...string) int32 {
	n := b.addNode(f.name)
	b.describe(n).why = "function " + f.name
	b.addEdge(n, b.function[f.oid])
	selected := b.addNode("")
	for _, name := range names {
		b.overloads[name] = append(b.overloads[name], selected)
	}
	b.guards[n] = []int32{b.anyType, selected}
	for _, oid := range types {
		if t, ok := b.typ[oid]; ok {
			b.guards[n] = append(b.guards[n], t)
		}
	}
	return n
}

// declareOverload registers an extension's overload of a built-in function under its name.
func (b *graphBuilder) declareOverload(o *object) {
	n := b.guard(o, o.operandTypes, o.name, o.schemaName+"."+o.name)
	if o.volatile {
		b.nodes[n].facts |= factsVolatile
	}
	b.nameFunction(o, n)
}

// selectedOverloads returns the nodes that open the guards of the overloads that u may choose by their schema or
// their argument names (rule 4).
func (g *graph) selectedOverloads(u *uses) (nodes []int32) {
	for _, name := range u.qualified {
		nodes = append(nodes, g.overloads[name]...)
	}
	if u.namesArguments {
		for _, name := range u.calls {
			nodes = append(nodes, g.overloads[name]...)
		}
	}
	return nodes
}
