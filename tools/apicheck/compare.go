package main

import (
	"go/types"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// breakingChanges returns one line for each incompatible change, except those of names that only this module can use.
func breakingChanges(released, current []*types.Package) []string {
	var lines []string
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			lines = append(lines, old.Path()+": package removed")
			continue
		}
		for _, c := range apidiff.Changes(old, current[i]).Changes {
			if !c.Compatible && !unusableOutside(old, c.Message) {
				lines = append(lines, old.Path()+": "+c.Message)
			}
		}
	}
	slices.Sort(lines)
	return lines
}

// unusableOutside reports whether the name that a message of apidiff begins with, such as "F", "T.Field" or "(*T).Method",
// needs an internal type in the released package:
//
//  1. a function or method with a parameter of such a type;
//  2. a function type with such a parameter, or a field of function type with such a parameter or result, which
//     another module cannot implement;
//  3. a method added to an interface that another module cannot implement.
//
// Other fields and results of an internal type do not count: another module can read them without naming the type.
func unusableOutside(old *types.Package, message string) bool {
	subject := strings.NewReplacer("(", "", "*", "", ")", "").Replace(message[:strings.IndexAny(message, ":,")])
	name, member, isMember := strings.Cut(subject, ".")
	object := old.Scope().Lookup(name)
	if object == nil {
		return false
	}
	if isMember {
		owner := object.Type()
		if object, _, _ = types.LookupFieldOrMethod(owner, true, old, member); object == nil {
			i, ok := owner.Underlying().(*types.Interface)
			return ok && slices.ContainsFunc(slices.Collect(i.Methods()), func(m *types.Func) bool { return needsInternal(m.Type()) })
		}
	}
	f, ok := object.Type().Underlying().(*types.Signature)
	if field, isVar := object.(*types.Var); ok && isVar && field.IsField() {
		return needsInternal(f)
	}
	return ok && anyNeedsInternal(f.Params())
}

// needsInternal reports whether another module would have to name an internal type to make a value of type t.
func needsInternal(t types.Type) bool {
	switch t := t.(type) {
	case *types.Alias:
		return t.Obj().Pkg() != nil && isInternal(t.Obj().Pkg().Path()) && needsInternal(t.Rhs())
	case *types.Named:
		if t.Obj().Pkg() == nil || !isInternal(t.Obj().Pkg().Path()) {
			return slices.ContainsFunc(slices.Collect(t.TypeArgs().Types()), needsInternal)
		}
		_, constant := t.Underlying().(*types.Basic) // Another module can use an untyped constant.
		return !constant
	case *types.Signature:
		return anyNeedsInternal(t.Params()) || anyNeedsInternal(t.Results())
	case interface{ Elem() types.Type }: // pointer, slice, array, map or channel
		return needsInternal(t.Elem())
	}
	return false
}

func anyNeedsInternal(list *types.Tuple) bool {
	return slices.ContainsFunc(slices.Collect(list.Variables()), func(v *types.Var) bool { return needsInternal(v.Type()) })
}

func isInternal(path string) bool { return slices.Contains(strings.Split(path, "/"), "internal") }
