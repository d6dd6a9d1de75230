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
	"internal/cluster/clustertest internal/host/exhaustion/exhaustiontest failover/agent/internal/fakeproc " +
	"cmd/pgproxy/internal/setup/setuptest"

// A tree describes the working tree, including the files that are not committed yet.
type tree struct {
	files    []string
	packages map[string]*pkg // by directory
	tests    []*test

	interfaceMethods map[string]bool   // the methods that the product or another module can call on a rig's type
	sums             map[string]string // the cache of sum
}

// A pkg is a directory with Go files.
type pkg struct {
	imports, testImports []string       // directories of this project
	declarations         []*declaration // of the test files
	rig                  []*declaration // of the other files, if they serve tests or import a rig
	linkage              *linkage       // the cache of tree.linkage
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
	t := &tree{files: files, packages: map[string]*pkg{}, interfaceMethods: map[string]bool{}, sums: map[string]string{}}
	for name := range strings.FieldsSeq(standardMethods) {
		t.interfaceMethods[name] = true
	}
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
	parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.ImportsOnly)
	if err != nil {
		return fmt.Errorf("parse: %w", err)
	}
	var imports []string
	for _, spec := range parsed.Imports {
		if dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module); ours {
			imports = append(imports, dir)
		}
	}
	isRig := func(dir string) bool { return support.match(dir) }
	var declared []*declaration
	if isTestFile(file) || isRig(path.Dir(file)) || slices.ContainsFunc(imports, isRig) {
		declared, err = declarationsOf(file, source)
	} else {
		t.noteInterfaces(source)
	}
	if isTestFile(file) {
		p.testImports, p.declarations = append(p.testImports, imports...), append(p.declarations, declared...)
	} else {
		p.imports, p.rig = append(p.imports, imports...), append(p.rig, declared...)
	}
	return err
}

func isTestFile(file string) bool { return strings.HasSuffix(file, "_test.go") && !isTestdata(file) }

func isRigSource(file string) bool {
	return path.Ext(file) == ".go" && support.match(path.Dir(file)) && !isTestFile(file) && !isTestdata(file)
}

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
