package operations

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A citation is a place in the source of a test that names a part of the manual. It is a run of constant strings, usually
// among the arguments of a call: a page, its heading, and phrases under that heading. A page alone is cited as a whole.
type citation struct {
	page    string // relative to the repository
	heading string // empty for the whole page
	phrases []string
	tests   []string // the tests that can reach the citation, each as "directory TestName"
}

// readAtOnce lists the packages below test whose tests of the manual are part of make test. Outside that folder, only
// the long tests are left out of it.
var readAtOnce = []string{
	"test/document", "test/failover/internal/partial", "test/failover/scenario", "test/operations", "test/site", "test/suites",
}

// pageName matches a constant that names a page: README.md in the repository's root, or else a page in docs.
var pageName = regexp.MustCompile(`^[./]*(?:docs/)?((?:dev/)?[A-Za-z-]+\.md)$`)

// findCitations returns the citations of all tests in a repository that make test does not run. It compiles nothing.
func findCitations(t *testing.T, repository string) (all []citation) {
	t.Helper()
	var dirs []string
	err := fs.WalkDir(os.DirFS(repository), ".", func(file string, d fs.DirEntry, err error) error {
		dir := path.Dir(file)
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules", "testdata"}, d.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(file, "_test.go"), slices.Contains(dirs, dir), slices.Contains(readAtOnce, dir):
		case strings.Contains(readFile(t, filepath.Join(repository, file)), `.md"`):
			dirs = append(dirs, dir)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range dirs {
		all = append(all, parseTests(t, repository, dir).citations()...)
	}
	return all
}

// testSource is the source of a package's tests.
type testSource struct {
	dir          string
	declarations []ast.Decl
	info         types.Info
}

func parseTests(t *testing.T, repository, dir string) *testSource {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(repository, dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	s := &testSource{dir: dir, info: types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}}}
	set, packages := token.NewFileSet(), map[string][]*ast.File{}
	for _, path := range paths {
		file, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		packages[file.Name.Name] = append(packages[file.Name.Name], file)
		s.declarations = append(s.declarations, file.Decls...)
	}
	for name, files := range packages {
		// Without an importer the check reports errors, but it still resolves the tests' own names and constants.
		_, _ = (&types.Config{Error: func(error) {}}).Check(name, set, files, &s.info)
	}
	return s
}

func (s *testSource) citations() (all []citation) {
	for _, d := range s.declarations {
		ast.Inspect(d, func(n ast.Node) bool {
			list := s.expressionsOf(n)
			for i := range list {
				if c, ok := citationOf(s.leadingStrings(list[i:])); ok {
					if c.tests = s.laterTests(d); len(c.tests) > 0 {
						all = append(all, c)
					}
				}
			}
			return true
		})
	}
	return all
}

// expressionsOf returns the expressions of a node that can hold a citation.
func (s *testSource) expressionsOf(n ast.Node) (list []ast.Expr) {
	switch n := n.(type) {
	case *ast.CallExpr:
		list = n.Args
	case *ast.CompositeLit:
		list = n.Elts
	case *ast.AssignStmt:
		list = n.Rhs
	case *ast.ReturnStmt:
		list = n.Results
	case *ast.GenDecl:
		for _, spec := range n.Specs {
			if n.Tok == token.VAR { // A constant counts where it is used.
				list = append(list, spec.(*ast.ValueSpec).Values...)
			}
		}
	case *ast.KeyValueExpr:
		list = []ast.Expr{n.Value}
	case *ast.BinaryExpr:
		if s.info.Types[n].Value == nil {
			list = []ast.Expr{n.Y} // a page that is appended to a directory
		}
	}
	return list
}

// leadingStrings returns the values of the constant strings with which a list begins.
func (s *testSource) leadingStrings(list []ast.Expr) (values []string) {
	for _, e := range list {
		value := s.info.Types[e].Value
		if literal, ok := e.(*ast.BasicLit); ok { // The check skips the literals of imported types.
			value = constant.MakeFromLiteral(literal.Value, literal.Kind, 0)
		}
		if value == nil || value.Kind() != constant.String {
			break
		}
		values = append(values, constant.StringVal(value))
	}
	return values
}

// citationOf returns the citation of a run of strings, and false if the run does not begin with a page.
func citationOf(run []string) (c citation, ok bool) {
	if len(run) == 0 || !pageName.MatchString(run[0]) {
		return c, false
	}
	c.page = pageName.FindStringSubmatch(run[0])[1]
	if c.page == strings.ToLower(c.page) || strings.Contains(run[0], "docs/") {
		c.page = "docs/" + c.page
	}
	if len(run) > 1 {
		c.heading, c.phrases = run[1], run[2:]
	}
	return c, true
}

// laterTests returns the tests outside make test that use a declaration, directly or through others.
func (s *testSource) laterTests(used ast.Decl) (tests []string) {
	belowTest := strings.HasPrefix(s.dir, "test/")
	reached := []ast.Decl{used}
	for i := 0; i < len(reached); i++ {
		if f, ok := reached[i].(*ast.FuncDecl); ok && strings.HasPrefix(f.Name.Name, "Test") && (belowTest || isLong(f)) {
			tests = append(tests, s.dir+" "+f.Name.Name)
		}
		for name, object := range s.info.Uses {
			if !contains(reached[i], object.Pos()) {
				continue
			}
			user := s.declarations[slices.IndexFunc(s.declarations, func(d ast.Decl) bool { return contains(d, name.Pos()) })]
			if !slices.Contains(reached, user) {
				reached = append(reached, user)
			}
		}
	}
	if len(tests) == 0 && belowTest { // The use may pass through a type of another package.
		return []string{s.dir}
	}
	return tests
}

func contains(n ast.Node, p token.Pos) bool { return n.Pos() <= p && p < n.End() }

func isLong(test *ast.FuncDecl) bool {
	for n := range ast.Preorder(test) {
		if call, ok := n.(*ast.CallExpr); ok && types.ExprString(call.Fun) == "pgtest.Long" {
			return true
		}
	}
	return false
}
