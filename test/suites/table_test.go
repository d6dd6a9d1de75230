package main

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// The project is read once, because parsing it takes a second.
var (
	projectTable []suite
	projectTree  *tree
)

// project returns the real table and working tree.
func project(t *testing.T) ([]suite, *tree) {
	t.Helper()
	t.Chdir("../..")
	if projectTree == nil {
		projectTable, projectTree = read(t)
	}
	return projectTable, projectTree
}

func read(t *testing.T) ([]suite, *tree) {
	t.Helper()
	table, err := readTable()
	if err != nil {
		t.Fatal(err)
	}
	tree, err := readTree()
	if err != nil {
		t.Fatal(err)
	}
	return table, tree
}

// orphans returns the tests that no suite runs completely, and the product's packages that no suite tests.
func orphans(table []suite, tree *tree) (names []string) {
	for _, test := range tree.tests {
		runsAll := func(s suite) bool {
			return slices.ContainsFunc(s.Steps, func(step step) bool { return step.runs(test) }) && !tree.shortens(s, test)
		}
		if !slices.ContainsFunc(table, runsAll) {
			names = append(names, test.dir+"."+test.name)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(tree.packages)) {
		if !support.match(dir) && !slices.ContainsFunc(table, func(s suite) bool { return s.Folders.match(dir) }) {
			names = append(names, dir)
		}
	}
	return names
}

func TestEverythingHasASuite(t *testing.T) {
	for _, name := range orphans(project(t)) {
		t.Errorf("%s belongs to no suite, want it in %s", name, tableFile)
	}
}

func TestOrphansAreFound(t *testing.T) {
	example(t)
	write(t, "other/other.go", "package other")
	write(t, "test/new/new_test.go", "package new\nfunc TestNew() {}")
	write(t, "lb/long_test.go", "package lb\nfunc TestLong() { slow() }\nfunc slow() { pgtest.Long() }")
	write(t, "lb/race_test.go", "//go:build race\n\npackage lb\nfunc TestRace() {}")
	got, want := orphans(read(t)), []string{"lb.TestLong", "lb.TestRace", "test/new.TestNew", "other"}
	if !slices.Equal(got, want) {
		t.Errorf("orphans = %q, want %q", got, want)
	}
}

// TestTableNamesWhatExists fails if a renamed folder, test or target has left a suite with nothing to select.
func TestTableNamesWhatExists(t *testing.T) {
	table, tree := project(t)
	seen, needs := map[string]bool{}, []string{"-n"}
	for _, s := range table {
		if seen[s.Name] || slices.Contains(stages, stage(s.Name)) {
			t.Errorf("the name %s is taken, want a unique one", s.Name)
		}
		seen[s.Name], needs = true, append(needs, strings.Fields(s.Needs)...)
		paths := s.Folders + " " + s.Uses
		for i, step := range s.Steps {
			paths += " " + step.Test
			if step.Shell == "" && !slices.ContainsFunc(tree.tests, step.runs) {
				t.Errorf("step %d of %s runs no test, want at least one", i+1, s.Name)
			}
		}
		for path := range strings.FieldsSeq(string(paths)) {
			path = strings.TrimPrefix(path, "-")
			exists := tree.packages[path] != nil || patterns(path).match(tree.files...)
			if !exists && !strings.HasPrefix(path, "*.") {
				t.Errorf("%s names %s, want a package or a file", s.Name, path)
			}
		}
	}
	if _, err := output("make", needs...); err != nil {
		t.Errorf("a suite needs an unknown target: %v", err)
	}
}

// TestRepeatedStepsAreRepeats fails if leaving out a step would leave out a test, or its run with epoll.
func TestRepeatedStepsAreRepeats(t *testing.T) {
	table, tree := project(t)
	for _, s := range table {
		for _, repeat := range s.Steps {
			if repeat.Repeats == "" {
				continue
			}
			i := slices.IndexFunc(table, func(other suite) bool { return other.Name == repeat.Repeats })
			if i < 0 || repeat.Shell != "" {
				t.Fatalf("a step of %s repeats %q, want the name of a suite, and a step with test", s.Name, repeat.Repeats)
			}
			for test := range tree.testsWhere(repeat.runs) {
				includes := func(other step) bool {
					same := other.has(modeEpoll) == repeat.has(modeEpoll) && other.Env == repeat.Env
					shorter := other.has(modeShort) && !repeat.has(modeShort)
					return other.runs(test) && other.Repeats == "" && same && !shorter
				}
				if !slices.ContainsFunc(table[i].Steps, includes) {
					t.Errorf("%s runs %s.%s, want %s to run it in the same way", s.Name, test.dir, test.name, repeat.Repeats)
				}
			}
		}
	}
}

// TestCommitStage guards make test, which names its suites so that they can run at the same time.
func TestCommitStage(t *testing.T) {
	t.Chdir("../..")
	var out strings.Builder
	if err := run(options{parts: true, names: []string{"commit"}}, &out); err != nil || out.String() != "lint\nshort\n" {
		t.Errorf("the stage commit has %q (%v), want lint and short", &out, err)
	}
}

func TestBadTable(t *testing.T) {
	example(t)
	for _, c := range []struct{ old, new, want string }{
		{"stage: release", "stage: weekly", `suite "hosts": stage: got "weekly"`},
		{"[short]", "[fast]", `suite "quick": with: got "fast"`},
		{"$core", "$kernel", "$kernel is not defined"},
		{"takes: 9m", "lasts: 9m", `unknown field "lasts"`},
		{"shell: make chaos", "shell: make $DRAWN", "needs both draw and"},
		{"shell: make chaos", "env: A=1", "either test or shell"},
	} {
		write(t, tableFile, strings.Replace(exampleTable, c.old, c.new, 1))
		if _, err := readTable(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %q, readTable() = %v, want an error with %q", c.new, err, c.want)
		}
	}
}
