package main

import (
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
)

const module = "github.com/pgproxy/pgproxy/"

// support matches the packages that serve tests and releases. All others are the product.
const support patterns = "test/... internal/testing/... internal/archtest bench tools/... lb/lbtest lb/pgquerytest " +
	"internal/cluster/clustertest internal/exhaustion/exhaustiontest failover/agent/internal/fakeproc"

// A tree describes the working tree, including the files that are not committed yet.
type tree struct {
	files    []string
	packages map[string]*pkg // by directory
	tests    []*test
}

// A pkg is a directory with Go files.
type pkg struct {
	imports, testImports []string       // directories of this project
	declarations         []*declaration // of the test files
}

// sourceFiles returns the files that git does not ignore. In an unpacked archive, it leaves out what make creates.
func sourceFiles() (files []string, err error) {
	if _, err := os.Stat(".git"); err == nil {
		return gitFiles("ls-files", "-z", "--cached", "--others", "--exclude-standard")
	}
	err = fs.WalkDir(os.DirFS("."), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case !entry.IsDir():
			files = append(files, file)
		case file == "bin", file == "dist", entry.Name() == "node_modules":
			return fs.SkipDir
		}
		return nil
	})
	return files, err
}

func readTree() (*tree, error) {
	files, err := sourceFiles()
	if err != nil {
		return nil, err
	}
	t := &tree{files: files, packages: map[string]*pkg{}}
	for _, file := range files {
		if path.Ext(file) != ".go" || isTestdata(file) {
			continue
		}
		source, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) {
			continue // deleted, but still in the index
		}
		if err != nil {
			return nil, fmt.Errorf("read the source: %w", err)
		}
		if err := t.add(file, string(source)); err != nil {
			return nil, err
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		t.tests = append(t.tests, testsOf(dir, t.packages[dir].declarations)...)
	}
	return t, nil
}

func (t *tree) add(file, source string) error {
	p := t.packages[path.Dir(file)]
	if p == nil {
		p = &pkg{}
		t.packages[path.Dir(file)] = p
	}
	imports := &p.imports
	if isTestFile(file) {
		imports = &p.testImports
		declared, err := declarationsOf(file, source)
		if err != nil {
			return err
		}
		p.declarations = append(p.declarations, declared...)
	}
	parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.ImportsOnly)
	if err != nil {
		return fmt.Errorf("parse: %w", err)
	}
	for _, spec := range parsed.Imports {
		if dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module); ours {
			*imports = append(*imports, dir)
		}
	}
	return nil
}

func isTestFile(file string) bool { return strings.HasSuffix(file, "_test.go") && !isTestdata(file) }

func isTestdata(file string) bool { return strings.Contains(file+"/", "/testdata/") }

// owner returns the nearest package above a file, or "." if there is none.
func (t *tree) owner(file string) string {
	dir := path.Dir(file)
	for dir != "." && t.packages[dir] == nil {
		dir = path.Dir(dir)
	}
	return dir
}

// moduleOf returns the directory of the module that contains dir.
func (t *tree) moduleOf(dir string) string {
	for dir != "." && !slices.Contains(t.files, dir+"/go.mod") {
		dir = path.Dir(dir)
	}
	return dir
}

// users returns the packages whose tests are built with the package dir.
func (t *tree) users(dir string) map[string]bool {
	users := map[string]bool{dir: true}
	for importers := []string{dir}; len(importers) > 0; importers = importers[1:] {
		for other, p := range t.packages {
			if !users[other] && slices.Contains(p.imports, importers[0]) {
				users[other], importers = true, append(importers, other)
			}
		}
	}
	linked := maps.Clone(users)
	for other, p := range t.packages {
		if slices.ContainsFunc(p.testImports, func(imported string) bool { return linked[imported] }) {
			users[other] = true
		}
	}
	return users
}

// gitFiles runs a command of git that prints file names with -z.
func gitFiles(args ...string) ([]string, error) {
	out, err := output("git", args...)
	return strings.FieldsFunc(out, func(r rune) bool { return r == 0 }), err
}

func output(program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s %s: %w: %s", program, args[0], err, strings.TrimSpace(stderr.String()))
	}
	return string(out), nil
}
