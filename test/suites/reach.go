package main

import (
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
)

// standardMethods are the methods that the standard library and other modules call through their interfaces.
const standardMethods = "Accept Addr As Close Enabled Error Format GoString Handle Is Len Less LocalAddr MarshalJSON MarshalText Read " +
	"RemoteAddr RoundTrip Scan ServeHTTP Set SetDeadline SetReadDeadline SetWriteDeadline String Swap UnmarshalJSON " +
	"UnmarshalText Unwrap WithAttrs WithGroup Write"

var (
	interfaceType   = regexp.MustCompile(`interface\{ .* \}|(?ms:interface \{$.*?^\t*\})`)
	interfaceMethod = regexp.MustCompile(`\b([A-Z]\w*)\(`)
)

// noteInterfaces records the methods of the interfaces in a file of the product.
func (t *tree) noteInterfaces(source string) {
	if !strings.Contains(source, "interface") {
		return
	}
	for _, text := range interfaceType.FindAllString(source, -1) {
		for _, match := range interfaceMethod.FindAllStringSubmatch(text, -1) {
			t.interfaceMethods[match[1]] = true
		}
	}
}

// implicit reports whether d can run although no test and no rig mentions its name.
func (t *tree) implicit(d *declaration) bool {
	name := path.Ext(d.names[0])[1:]
	switch {
	case !isTestFile(d.file) && !support.match(path.Dir(d.file)): // The demo uses rigs, and its tests start it.
		return true
	case d.receiver == "":
		return name == "init" || name == "_" || name == "TestMain"
	case isTestFile(d.file):
		return token.IsExported(name)
	default:
		return t.interfaceMethods[name]
	}
}

// A linkage has the declarations of a package's tests, and those of the rigs that are built with them.
type linkage struct {
	dirs     map[string]bool
	all      []*declaration
	byName   map[string][]*declaration // A method is also listed under its type.
	implicit map[*declaration]bool
}

func (t *tree) linkage(dir string) *linkage {
	p := t.packages[dir]
	if p.linkage != nil {
		return p.linkage
	}
	l := &linkage{map[string]bool{}, slices.Clone(p.declarations), map[string][]*declaration{}, map[*declaration]bool{}}
	for next := append([]string{dir}, p.testImports...); len(next) > 0; next = next[1:] {
		if imported := t.packages[next[0]]; imported != nil && !l.dirs[next[0]] {
			l.dirs[next[0]], l.all, next = true, append(l.all, imported.rig...), append(next, imported.imports...)
		}
	}
	for _, d := range l.all {
		for _, name := range d.names {
			l.byName[name] = append(l.byName[name], d)
		}
		l.byName[d.receiver] = append(l.byName[d.receiver], d)
		if t.implicit(d) {
			l.implicit[d] = true
		}
	}
	p.linkage = l
	return l
}

// reach returns the declarations that those with the given names can use. It compares only names, so it may find too
// many. A method needs a mention of its type, and of its own name unless it is implicit.
func (l *linkage) reach(names ...string) (reached []*declaration) {
	mentioned, seen := map[string]bool{}, map[*declaration]bool{}
	for pending := append([]string{""}, names...); len(pending) > 0; pending = pending[1:] { // "" is the type of a function.
		if mentioned[pending[0]] {
			continue
		}
		mentioned[pending[0]] = true
		for _, d := range l.byName[pending[0]] {
			named := l.implicit[d] || slices.ContainsFunc(d.names, func(name string) bool { return mentioned[name] })
			if named && mentioned[d.receiver] && !seen[d] {
				seen[d], reached, pending = true, append(reached, d), append(pending, d.mentions...)
			}
		}
	}
	return reached
}

// used returns the declarations that a test can use, including its own.
func (t *tree) used(test *test) []*declaration {
	if test.used == nil {
		test.used = t.linkage(test.dir).reach(test.names[0])
	}
	return test.used
}

func (t *tree) testsUsing(wanted func(*declaration) bool) map[*test]bool {
	has := map[string]bool{}
	for dir := range t.packages {
		has[dir] = slices.ContainsFunc(t.linkage(dir).all, wanted)
	}
	return t.testsWhere(func(test *test) bool { return has[test.dir] && slices.ContainsFunc(t.used(test), wanted) })
}
