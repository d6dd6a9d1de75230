package operations

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// ruleLabel matches the definition of a rule, which is a heading or an item of a list.
	ruleLabel = regexp.MustCompile(`(?m)^(?:## |- \*\*)([A-Z]\d+):`)
	// citedName matches a name in the table of rules. A colon follows the name of a package.
	citedName = regexp.MustCompile("`([^`]+)`(:?)")
)

// TestSafetyRulesNameTheirCode checks that the table in docs/dev/safety.md has a row for each rule, and that its
// functions and tests exist.
func TestSafetyRulesNameTheirCode(t *testing.T) {
	page := readFile(t, root+"/docs/dev/safety.md")
	_, table, _ := strings.Cut(page, "| rule | enforced by | guarded by |\n|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	var listed []string
	index := functionIndex{}
	for row := range strings.Lines(table) {
		cells := strings.Split(strings.Trim(row, "| \n"), " | ")
		if len(cells) != 3 {
			t.Fatalf("docs/dev/safety.md: the row %q has %d cells, want 3", row, len(cells))
		}
		listed = append(listed, strings.Split(cells[0], ", ")...)
		for _, fault := range slices.Concat(index.check(t, cells[1], productFunction), index.check(t, cells[2], testFunction)) {
			t.Errorf("docs/dev/safety.md, rule %s: %s", cells[0], fault)
		}
	}
	rules := ruleLabel.FindAllStringSubmatch(page, -1)
	if len(rules) < 24 {
		t.Errorf("found %d rules in docs/dev/safety.md, want at least 24: the pattern misses them", len(rules))
	}
	for _, rule := range rules {
		if !slices.Contains(listed, rule[1]) {
			t.Errorf("docs/dev/safety.md: the table has the rules %v, want a row for %s too", listed, rule[1])
		}
	}
}

// functionKind tells the product's functions from tests. Its value is its name in messages.
type functionKind string

const (
	productFunction functionKind = "function"
	testFunction    functionKind = "test"
)

// functionIndex holds the functions of each package that has been read. The name of a method is Type.Method.
type functionIndex map[string]map[string]functionKind

// check returns the faults of a cell that must name functions of the given kind.
func (x functionIndex) check(t *testing.T, cell string, want functionKind) (faults []string) {
	t.Helper()
	dir, count := "", 0
	for _, m := range citedName.FindAllStringSubmatch(cell, -1) {
		if m[2] != "" {
			dir = m[1]
			continue
		}
		count++
		name, script, hasScript := strings.Cut(m[1], "/")
		if x.of(t, dir)[name] != want {
			faults = append(faults, fmt.Sprintf("package %q has no %s %s", dir, want, name))
		}
		if hasScript && !scriptExists(dir, script) {
			faults = append(faults, fmt.Sprintf("%s/testdata has no script %s", dir, script))
		}
	}
	if count == 0 {
		faults = append(faults, fmt.Sprintf("the cell %q names no %s, want at least one", cell, want))
	}
	return faults
}

// scriptExists reports whether a package's testdata, or a folder in it, has the named file.
func scriptExists(dir, name string) bool {
	return slices.ContainsFunc([]string{name, "*/" + name}, func(pattern string) bool {
		found, err := filepath.Glob(filepath.Join(root, dir, "testdata", pattern))
		return err == nil && len(found) > 0
	})
}

// of returns the functions of the package in dir, without the helpers of its tests.
func (x functionIndex) of(t *testing.T, dir string) map[string]functionKind {
	t.Helper()
	if x[dir] != nil {
		return x[dir]
	}
	x[dir] = map[string]functionKind{}
	paths, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, declaration := range file.Decls {
			f, ok := declaration.(*ast.FuncDecl)
			if !ok {
				continue
			}
			name := f.Name.Name
			if f.Recv != nil {
				name = strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + name
			}
			if !strings.HasSuffix(path, "_test.go") {
				x[dir][name] = productFunction
			} else if strings.HasPrefix(name, "Test") {
				x[dir][name] = testFunction
			}
		}
	}
	return x[dir]
}
