package lb

import (
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
)

// functionRow is what a catalog made by catalogOfRows knows of the functions of one name and kind.
type functionRow struct {
	Name     string
	Kind     string // one of the routine constants; "" is routineFunction
	Volatile bool   // pg_proc.provolatile = 'v'
	// Argument tells that a volatile one takes an argument, so that t.f may call it.
	Argument bool
	// Opaque tells that what one does to the session cannot be read.
	Opaque bool
	// Bodies are the sources of those that can be read. Without any it is one of PostgreSQL's own.
	Bodies []string
}

func (r *functionRow) kind() string {
	if r.Kind == "" {
		return routineFunction
	}
	return r.Kind
}

// relationRow is one thing that a catalog made by catalogOfRows knows of a relation.
type relationRow struct {
	Name string
	Kind string // one of the relation constants
	Ref  string
}

// The kinds of a relationRow.
const (
	relationPlain    = ""         // it is there, a table with nothing of users around it
	relationPrimary  = "primary"  // Ref says why: it is a sequence, a foreign or an unlogged table, reads system catalogs
	relationFunction = "function" // its rule or policy calls the function Ref
	relationRelation = "relation" // its rule or policy reads the relation Ref
	relationWrite    = "write"    // writing it calls the function Ref: a trigger, a default, a rule, a policy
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
			kind: objectFunction, name: r.Name, routine: r.kind(), volatile: r.Volatile, argument: r.Argument,
			opaque: r.Opaque, builtin: !r.Opaque && len(r.Bodies) == 0,
		}
		if r.Opaque || len(r.Bodies) == 0 {
			plain := o
			plain.oid = oid()
			objects = append(objects, &plain)
		}
		for _, body := range r.Bodies {
			f := o
			f.oid, f.opaque, f.source, f.uses = oid(), false, true, readBody(body, "plpgsql", newBudget(len(body)))
			f.argument = true // perhaps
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
		part := object{kind: objectPart, of: oids[r.Name], name: r.Name, when: onRead}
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
	return newCatalog(identity(functions, relations), newBuiltinFunctions([16]byte{}, builtins), own)
}

// identity is a digest of the rows in any order.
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
		_, _ = io.WriteString(h, l) // a hash never fails
	}
	copy(id[:], h.Sum(nil))
	return id
}
