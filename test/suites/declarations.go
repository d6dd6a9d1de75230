package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// A declaration is a function, a method, or a group of types, variables or constants in a test file or a rig.
//
// Names have the form "directory.name". Those of methods and fields are ".name", because the types are not known.
type declaration struct {
	names    []string
	receiver string // the type of a method
	file     string
	text     string
	build    constraint.Expr // of the file, or nil
	mentions []string
	pages    []string // patterns of the Markdown files that it names
}

// equal reports whether two declarations mean the same. The mentions differ if an import has changed.
func (d *declaration) equal(other *declaration) bool {
	return d.text == other.text && slices.Equal(d.mentions, other.mentions) && reflect.DeepEqual(d.build, other.build)
}

// A test is a function that go test runs.
type test struct {
	dir, name string
	long      bool           // -short leaves it out
	used      []*declaration // the cache of tree.used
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
		name := strings.TrimPrefix(d.names[0], dir+".")
		if testFunction.MatchString(d.text) && name != "TestMain" {
			tests = append(tests, &test{dir: dir, name: name, long: strings.Contains(d.text, "\n\tpgtest.Long("), declaration: d})
		}
	}
	return tests
}

// reads reports whether d names a Markdown file. A name without a directory can also be a page in docs.
func (d *declaration) reads(page string) bool {
	if path.Dir(d.file) == "test/suites" { // The tests of this package name pages only as examples.
		return false
	}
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
	in := scope{path.Dir(file), importsOf(parsed)}
	for _, decl := range parsed.Decls {
		d := &declaration{file: file, text: source[set.Position(decl.Pos()).Offset:set.Position(decl.End()).Offset], build: build}
		if in.name(d, decl); len(d.names) > 0 {
			in.note(d, decl)
			declared = append(declared, d)
		}
	}
	return declared, nil
}

var majorVersion = regexp.MustCompile(`/v\d+$`)

// importsOf returns the imports of a file by their names. It gives a package of this project as its directory.
func importsOf(file *ast.File) map[string]string {
	imports := map[string]string{}
	for _, spec := range file.Imports {
		imported := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module)
		name := path.Base(majorVersion.ReplaceAllString(imported, ""))
		if spec.Name != nil {
			name = spec.Name.Name
		}
		imports[name] = imported
	}
	return imports
}

// A scope turns the identifiers of one file into names.
type scope struct {
	dir     string
	imports map[string]string
}

func (s scope) name(d *declaration, decl ast.Decl) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv == nil {
			d.names = []string{s.dir + "." + decl.Name.Name}
			return
		}
		var receiver declaration
		s.note(&receiver, decl.Recv.List[0].Type)
		d.names, d.receiver = []string{"." + decl.Name.Name}, receiver.mentions[0]
	case *ast.GenDecl:
		for _, spec := range decl.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				d.names = append(d.names, s.dir+"."+spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					d.names = append(d.names, s.dir+"."+name.Name)
				}
			}
		}
	}
}

// note records in d what a node mentions.
func (s scope) note(d *declaration, node ast.Node) {
	ast.Inspect(node, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Ident:
			d.mentions = append(d.mentions, s.dir+"."+n.Name)
		case *ast.SelectorExpr:
			d.mentions = append(d.mentions, "."+n.Sel.Name) // also after a package's name, which a variable may hide
			if x, ok := n.X.(*ast.Ident); ok && s.imports[x.Name] != "" {
				d.mentions = append(d.mentions, s.imports[x.Name]+"."+n.Sel.Name)
			}
			s.note(d, n.X)
			return false
		case *ast.BasicLit:
			if text := strings.Trim(n.Value, "\"`"); strings.HasSuffix(text, ".md") {
				d.pages = append(d.pages, text)
			}
		}
		return true
	})
}
