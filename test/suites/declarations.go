package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A declaration is a function, a method, or a group of types, variables or constants in a test file.
type declaration struct {
	names    []string // The name of a method begins with a dot.
	receiver string   // the type of a method
	file     string
	text     string
	build    constraint.Expr // of the file, or nil
	mentions []string        // identifiers, and selectors with their dot
	pages    []string        // patterns of the Markdown files that it names
}

// A test is a function that go test runs.
type test struct {
	dir, name string
	long      bool // -short leaves it out
	*declaration
}

// builtWith reports whether a build with or without the race detector has the test.
func (t *test) builtWith(race bool) bool {
	tags := map[string]bool{"linux": true, "race": race}
	return t.build == nil || t.build.Eval(func(tag string) bool { return tags[tag] })
}

var testFunction = regexp.MustCompile(`^func (Test|Fuzz|Example)`)

func testsOf(dir string, declared []*declaration) (tests []*test) {
	for _, d := range declared {
		if testFunction.MatchString(d.text) && d.names[0] != "TestMain" {
			tests = append(tests, &test{dir, d.names[0], strings.Contains(d.text, "\n\tpgtest.Long("), d})
		}
	}
	return tests
}

// uses reports whether the test can reach one of the wanted declarations among those of its package. It compares
// only names, so it may find too many. A method needs a mention of its type. Unless it is exported, and may
// therefore be called by another package, it needs a mention of its name too.
func (t *test) uses(declared []*declaration, wanted func(*declaration) bool) bool {
	mentioned := map[string]bool{t.name: true, "TestMain": true, "init": true}
	reached := func(d *declaration) bool {
		byName := slices.ContainsFunc(d.names, func(name string) bool { return mentioned[name] })
		if d.receiver == "" {
			return byName
		}
		return mentioned[d.receiver] && (byName || token.IsExported(d.names[0][1:]))
	}
	seen := map[*declaration]bool{}
	for before := -1; len(seen) > before; {
		before = len(seen)
		for _, d := range declared {
			if seen[d] || !reached(d) {
				continue
			}
			if wanted(d) {
				return true
			}
			seen[d] = true
			for _, name := range d.mentions {
				mentioned[name] = true
			}
		}
	}
	return false
}

// reads reports whether d names a Markdown file. A name without a directory can also be a page in docs.
func (d *declaration) reads(page string) bool {
	return slices.ContainsFunc(d.pages, func(pattern string) bool {
		fromRoot, _ := path.Match(strings.TrimLeft(pattern, "./"), page)
		return fromRoot || "docs/"+pattern == page
	})
}

func declarationsOf(file, source string) (declared []*declaration, err error) {
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, file, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, fmt.Errorf("parse: %w", err)
	}
	firstLine, _, _ := strings.Cut(source, "\n")
	build, _ := constraint.Parse(firstLine) // Most files have none.
	for _, decl := range parsed.Decls {
		d := &declaration{file: file, text: source[set.Position(decl.Pos()).Offset:set.Position(decl.End()).Offset], build: build}
		if d.setNames(decl); len(d.names) > 0 {
			ast.Inspect(decl, d.note)
			declared = append(declared, d)
		}
	}
	return declared, nil
}

func (d *declaration) setNames(decl ast.Decl) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv == nil {
			d.names = []string{decl.Name.Name}
			return
		}
		var receiver declaration
		ast.Inspect(decl.Recv.List[0].Type, receiver.note)
		d.names, d.receiver = []string{"." + decl.Name.Name}, receiver.mentions[0]
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				d.names = append(d.names, spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					d.names = append(d.names, name.Name)
				}
			}
		}
	}
}

// note records what a node mentions. It is a callback of ast.Inspect.
func (d *declaration) note(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.Ident:
		d.mentions = append(d.mentions, n.Name)
	case *ast.SelectorExpr:
		d.mentions = append(d.mentions, "."+n.Sel.Name)
		ast.Inspect(n.X, d.note)
		return false
	case *ast.BasicLit:
		if text := strings.Trim(n.Value, "\"`"); strings.HasSuffix(text, ".md") {
			d.pages = append(d.pages, text)
		}
	}
	return true
}
