package lb

import (
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
)

// functionRow describes the functions of one name and kind for catalogOfRows.
type functionRow struct {
	Name     string
	Kind     string // one of the routine constants; "" is routineFunction
	Volatile bool   // pg_proc.provolatile = 'v'
	// Argument is true if a volatile overload takes an argument, so that t.f may call it.
	Argument bool
	// Opaque is true if the session effects of some overload cannot be analyzed.
	Opaque bool
	// Bodies holds the source code of the overloads that can be analyzed. A function that has none and is not
	// Opaque is built-in.
	Bodies []string
}

func (r *functionRow) kind() string {
	if r.Kind == "" {
		return routineFunction
	}
	return r.Kind
}

// relationRow describes one property of a relation for catalogOfRows.
type relationRow struct {
	Name string
	Kind string // one of the relation constants
	Ref  string
}

// The kinds of a relationRow.
const (
	relationPlain    = ""         // a plain table without user-defined dependencies
	relationPrimary  = "primary"  // only the primary can read the relation; Ref is the reason
	relationFunction = "function" // a rule or policy of the relation calls the function Ref
	relationRelation = "relation" // a rule or policy of the relation reads the relation Ref
	relationWrite    = "write"    // a write calls the function Ref, through a trigger, default, rule or policy
)

// catalogOfRows builds a catalog from a few rows, in any order.
func catalogOfRows(functions []functionRow, relations []relationRow) *Catalog {
	var objects []*object
	next := uint32(0)
	oid := func() uint32 {
		next++
		return next
	}
	for i := range functions {
		r := &functions[i]
		o := object{
			kind: objectFunction, name: r.Name, routine: r.kind(), volatile: r.Volatile, hasArguments: r.Argument, uses: new(uses),
			opaque: r.Opaque, builtin: !r.Opaque && len(r.Bodies) == 0,
		}
		if r.Opaque || len(r.Bodies) == 0 {
			plain := o
			plain.oid = oid()
			objects = append(objects, &plain)
		}
		for _, body := range r.Bodies {
			f := o
			f.oid, f.opaque, f.analyzed, f.uses = oid(), false, true, new(readBody(body, "plpgsql", newBudget(len(body))))
			f.hasArguments = true // assume that it takes an argument
			objects = append(objects, &f)
		}
	}
	oids := make(map[string]uint32)
	for _, r := range relations {
		if oids[r.Name] == 0 {
			oids[r.Name] = oid()
			objects = append(objects, &object{kind: objectRelation, oid: oids[r.Name], name: r.Name})
		}
	}
	for _, r := range relations {
		part := object{kind: objectPart, of: oids[r.Name], name: r.Name, when: onRead, uses: new(uses)}
		switch r.Kind {
		case relationPlain:
			continue
		case relationFunction:
			part.uses.calls = []string{r.Ref}
		case relationRelation:
			part.uses.names = []string{r.Ref}
		case relationWrite:
			part.when = onWrite
			part.uses.calls, part.uses.triggers = []string{r.Ref}, []string{r.Ref}
		default:
			part.uses.facts, part.why = factPrimary, r.Ref
		}
		objects = append(objects, &part)
	}
	var builtins, own []*object
	for _, o := range objects {
		if o.builtin {
			builtins = append(builtins, o)
		} else {
			own = append(own, o)
		}
	}
	return newCatalog(identity(functions, relations), newBuiltinFunctions([16]byte{}, builtins), own, encodingUTF8)
}

// identity returns a digest of the rows that does not depend on their order.
func identity(functions []functionRow, relations []relationRow) (id [16]byte) {
	lines := make([]string, 0, len(functions)+len(relations))
	for i := range functions {
		r := &functions[i]
		lines = append(lines, fmt.Sprintf("f%q%q%t%t%t%q\n", r.Name, r.kind(), r.Volatile, r.Argument, r.Opaque, r.Bodies))
	}
	for _, r := range relations {
		lines = append(lines, fmt.Sprintf("r%q%q%q\n", r.Name, r.Kind, r.Ref))
	}
	slices.Sort(lines)
	h := sha256.New()
	for _, l := range slices.Compact(lines) {
		_, _ = io.WriteString(h, l) // writing to a hash never fails
	}
	copy(id[:], h.Sum(nil))
	return id
}
