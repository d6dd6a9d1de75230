package core

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// owners maps the name of a type to the files that may access its fields. All other files must call its
// methods.
var owners = map[string][]string{
	"statements":    {"statements.go", "classify.go", "prepare.go", "reprepare.go", "renames.go", "closed_statements.go"},
	"settings":      {"settings.go", "apply_settings.go", "channels.go", "state_query.go", "reported_params.go", "server_params.go", "pins.go", "pin_counts.go", "precaution.go", "tx_defaults.go", "search_path.go", "plans.go", "conn_fit.go", "deferred_settings.go"},
	"rareSettings":  {"settings.go", "apply_settings.go", "channels.go", "state_query.go", "reported_params.go", "server_params.go", "pins.go", "pin_counts.go", "precaution.go", "search_path.go", "plans.go", "deferred_settings.go"},
	"sequences":     {"sequences.go"},
	"listenState":   {"listen.go", "requests.go"},
	"missedContext": {"missed_context.go"},
	"lostTx":        {"lost_tx.go"},
	"unopenedTx":    {"unopened_tx.go"},
	"routeFacts":    {"place.go"},
}

// methodOnlyOwners lists the types whose fields may be accessed only by their own methods, in any file.
var methodOnlyOwners = []string{"exchange", "router"}

// TestOwners checks that no part of a session accesses the fields of another part.
func TestOwners(t *testing.T) {
	set := token.NewFileSet()
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var files []*ast.File
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(set, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	uses := types.Info{Selections: make(map[*ast.SelectorExpr]*types.Selection)}
	config := types.Config{Importer: noImports{}, Error: func(error) {}} // ignore errors caused by the empty imports
	_, _ = config.Check("session", set, files, &uses)
	found := 0
	for _, file := range files {
		for _, d := range file.Decls {
			user := receiverOf(d)
			ast.Inspect(d, func(n ast.Node) bool {
				at, ok := n.(*ast.SelectorExpr)
				if !ok {
					return true
				}
				s := uses.Selections[at]
				if s == nil || s.Kind() != types.FieldVal {
					return true
				}
				owner := ownerOf(s)
				may, inFiles := owners[owner]
				if !inFiles && !slices.Contains(methodOnlyOwners, owner) {
					return true
				}
				found++
				if place := set.Position(at.Sel.Pos()); inFiles && !slices.Contains(may, place.Filename) || !inFiles && user != owner {
					t.Errorf("%s uses %s of %s", place, at.Sel.Name, owner)
				}
				return true
			})
		}
	}
	if found < 500 {
		t.Errorf("%d uses were found: the test does not see the fields", found)
	}
}

// receiverOf returns the name of the receiver type of d, or "" if d is not a method.
func receiverOf(d ast.Decl) string {
	f, ok := d.(*ast.FuncDecl)
	if !ok || f.Recv == nil {
		return ""
	}
	of := f.Recv.List[0].Type
	if p, ok := of.(*ast.StarExpr); ok {
		of = p.X
	}
	name, _ := of.(*ast.Ident)
	return name.Name
}

// ownerOf returns the name of the struct type that declares the selected field.
func ownerOf(s *types.Selection) string {
	of := s.Recv()
	for _, i := range s.Index()[:len(s.Index())-1] { // follow embedded structs
		if p, ok := of.Underlying().(*types.Pointer); ok {
			of = p.Elem()
		}
		of = of.Underlying().(*types.Struct).Field(i).Type()
	}
	if p, ok := of.Underlying().(*types.Pointer); ok {
		of = p.Elem()
	}
	if named, ok := of.(*types.Named); ok {
		return named.Obj().Name()
	}
	return ""
}

// noImports is a types.Importer that returns an empty package for every path.
type noImports struct{}

func (noImports) Import(path string) (*types.Package, error) {
	p := types.NewPackage(path, path[strings.LastIndexByte(path, '/')+1:])
	p.MarkComplete()
	return p, nil
}

// TestNoOptionalEnv checks that the core never looks for further methods of its environment. A test environment without
// them would run other code than the product.
func TestNoOptionalEnv(t *testing.T) {
	for _, name := range filesWith(t, `[eE]nv\.\(`) {
		t.Errorf("%s has a type assertion on the environment; add the method to Env instead", name)
	}
}

// TestOneResponder checks that only one file generates ReadyForQuery and CommandComplete.
func TestOneResponder(t *testing.T) {
	if got := filesWith(t, `AppendReadyForQuery|AppendCommandComplete`); !slices.Equal(got, []string{"respond.go"}) {
		t.Errorf("the responses are generated in %q, want only respond.go", got)
	}
}

// filesWith returns the names of the package's source files that match the regular expression.
func filesWith(t *testing.T, pattern string) (found []string) {
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasSuffix(name, "_test.go") && regexp.MustCompile(pattern).Match(text) {
			found = append(found, name)
		}
	}
	return found
}
