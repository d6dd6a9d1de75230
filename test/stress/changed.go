package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
)

// A test is one version of a test function.
type test struct{ dir, name, body string }

// changedTests returns the names of the test functions that the working tree has added or edited since it branched
// from base, by directory. A function that has only moved within its directory is left out.
func changedTests(base string) (map[string][]string, error) {
	fork, err := git("merge-base", base, "HEAD")
	if err != nil {
		return nil, err
	}
	fork = strings.TrimSpace(fork)
	tracked, err := git("diff", "--name-only", "--no-renames", "-z", fork, "--", "*_test.go")
	if err != nil {
		return nil, err
	}
	untracked, err := git("ls-files", "--others", "--exclude-standard", "-z", "--", "*_test.go")
	if err != nil {
		return nil, err
	}
	var before, after []test
	for file := range strings.SplitSeq(tracked+untracked, "\x00") {
		if file == "" || slices.Contains(strings.Split(file, "/"), "testdata") {
			continue
		}
		if old, err := git("show", fork+":"+file); err == nil { // a new file has no earlier version
			before = append(before, testsIn(file, old)...)
		}
		now, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("read tests: %w", err)
		}
		after = append(after, testsIn(file, string(now))...)
	}
	changed := map[string][]string{}
	for _, t := range after {
		if !slices.Contains(before, t) {
			changed[t.dir] = append(changed[t.dir], t.name)
		}
	}
	return changed, nil
}

// testsIn returns the test functions in the source of a file. It leaves syntax errors to the compiler.
func testsIn(file, source string) (tests []test) {
	set := token.NewFileSet()
	parsed, _ := parser.ParseFile(set, file, source, parser.SkipObjectResolution)
	for _, decl := range parsed.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Recv != nil || f.Body == nil || f.Name.Name == "TestMain" {
			continue
		}
		if name := f.Name.Name; strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Fuzz") {
			offset := set.File(f.Pos()).Offset
			tests = append(tests, test{path.Dir(file), name, source[offset(f.Body.Pos()):offset(f.Body.End())]})
		}
	}
	return tests
}

func git(args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command("git", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run git %s: %w: %s", args[0], err, strings.TrimSpace(stderr.String()))
	}
	return string(out), nil
}
