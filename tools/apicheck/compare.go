package main

import (
	"fmt"
	"go/types"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// breakingChanges returns one line for each incompatible change, except those that cannot break another module.
func breakingChanges(released, current []*types.Package) []string {
	var lines []string
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			lines = append(lines, old.Path()+": package removed")
			continue
		}
		for _, c := range changes(old, current[i]) {
			if !c.Compatible && !addedToClosedInterface(old, c.Message) && !onlyRenamed(c.Message) && !widenedMissing(old.Path(), c.Message) {
				lines = append(lines, old.Path()+": "+c.Message)
			}
		}
	}
	slices.Sort(lines)
	return lines
}

// changes compares two versions of a package. apidiff reports every type that has moved to another package, although
// an alias keeps it usable. A name that only forwards to the other package is therefore compared with its target.
func changes(old, current *types.Package) []apidiff.Change {
	all := apidiff.Changes(old, current).Changes
	for _, target := range aliasTargets(old, current) {
		forwards := func(c apidiff.Change) bool {
			name, _, _ := subject(c.Message)
			return sameObject(current.Scope().Lookup(name), target.Scope().Lookup(name))
		}
		all = slices.DeleteFunc(all, func(c apidiff.Change) bool { return forwards(c) || onlyMoved(c.Message, current, target) })
		for _, c := range apidiff.Changes(old, target).Changes {
			if forwards(c) {
				all = append(all, c)
			}
		}
	}
	return all
}

// onlyMoved reports whether a message of apidiff is about a type that is spelled as before, and that names a type
// which has moved from current to target. The comparison with target reports the changes of the moved type itself.
func onlyMoved(message string, current, target *types.Package) bool {
	_, change, _ := strings.Cut(message, ": changed from ")
	from, to, _ := strings.Cut(change, " to ")
	moved := false
	for _, name := range target.Scope().Names() {
		if _, isType := target.Scope().Lookup(name).(*types.TypeName); isType && sameObject(current.Scope().Lookup(name), target.Scope().Lookup(name)) {
			moved = moved || regexp.MustCompile(`(^|[^.\w])`+name+`\b`).MatchString(from)
			to = regexp.MustCompile(regexp.QuoteMeta(target.Path()+"."+name)+`\b`).ReplaceAllString(to, name)
		}
	}
	return moved && from == to
}

// aliasTargets returns the packages to which types of old have moved, leaving an alias in current.
func aliasTargets(old, current *types.Package) (targets []*types.Package) {
	for _, name := range old.Scope().Names() {
		was, _ := old.Scope().Lookup(name).(*types.TypeName)
		now, _ := current.Scope().Lookup(name).(*types.TypeName)
		if was == nil || now == nil || was.IsAlias() {
			continue
		}
		if t, ok := types.Unalias(now.Type()).(*types.Named); ok && t.Obj().Pkg() != current && t.Obj().Pkg() != nil && !slices.Contains(targets, t.Obj().Pkg()) {
			targets = append(targets, t.Obj().Pkg())
		}
	}
	return targets
}

// sameObject reports whether a and b are of the same kind and type, and have the same value if they are constants.
func sameObject(a, b types.Object) bool {
	if a == nil || reflect.TypeOf(a) != reflect.TypeOf(b) || !types.Identical(a.Type(), b.Type()) {
		return false
	}
	c, isConstant := a.(*types.Const)
	return !isConstant || c.Val().ExactString() == b.(*types.Const).Val().ExactString()
}

// subject splits the name that a message of apidiff begins with, such as "F", "T.Field" or "(*T).Method".
func subject(message string) (name, member string, isMember bool) {
	return strings.Cut(strings.NewReplacer("(", "", "*", "", ")", "").Replace(message[:strings.IndexAny(message, ":,")]), ".")
}

// renamed maps the released names of internal packages to their current names.
var renamed = strings.NewReplacer("/internal/holding.", "/internal/diskowner.")

// onlyRenamed reports whether a message of apidiff is about a type that differs only in the name of an internal
// package. Another module cannot import that package, so it cannot depend on the name.
func onlyRenamed(message string) bool {
	_, change, _ := strings.Cut(message, ": changed from ")
	from, to, ok := strings.Cut(change, " to ")
	return ok && from != to && renamed.Replace(from) == to
}

// widenedMissing is the only exception for a single name. The fifth parameter of agent.Missing has a different type in
// each of two releases. It is now any, so that the calls of both compile. Every other change of that function counts.
func widenedMissing(path, message string) bool {
	const signature = "func(context.Context, Config, string, string, %s, Bounds) ([]string, error)"
	return path == "github.com/pgproxy/pgproxy/failover/agent" &&
		slices.ContainsFunc([]string{"[]github.com/pgproxy/pgproxy/internal/cluster.Backend", "Servers"}, func(released string) bool {
			return message == fmt.Sprintf("Missing: changed from "+signature+" to "+signature, released, "any")
		})
}

// addedToClosedInterface reports whether a message of apidiff is about a new method of an interface that another module
// cannot implement, because it would have to name an internal type.
//
// An internal type exempts nothing else. Another module can read such a value without naming its type, and can call a
// function with nil or with a value that it has read.
func addedToClosedInterface(old *types.Package, message string) bool {
	name, member, isMember := subject(message)
	object := old.Scope().Lookup(name)
	if object == nil || !isMember {
		return false
	}
	i, ok := object.Type().Underlying().(*types.Interface)
	if !ok {
		return false
	}
	methods := slices.Collect(i.Methods())
	return !slices.ContainsFunc(methods, func(m *types.Func) bool { return m.Name() == member }) &&
		slices.ContainsFunc(methods, func(m *types.Func) bool { return needsInternal(m.Type()) })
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
