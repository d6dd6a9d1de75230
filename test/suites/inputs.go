package main

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// commonInputs determine how every suite is built and started.
const commonInputs patterns = "go.mod go.sum Makefile test/needs.mk test/epoll test/secondtry"

// digest identifies the content of everything that the result of a suite depends on, apart from the machine.
func (t *tree) digest(s suite) string {
	parts := append(settings(s), runtime.Version(), s.Needs, fmt.Sprintf("%s %q %q", s.Stage, s.Draw, s.Steps))
	declared, dirs := t.code(s)
	var readers []*declaration
	for _, d := range declared {
		parts = append(parts, fmt.Sprint(d.build, d.text, d.mentions))
		if len(d.pages) > 0 {
			readers = append(readers, d)
		}
	}
	// Without uses, nothing says what a shell command reads.
	everything := s.Uses == "" && slices.ContainsFunc(s.Steps, func(step step) bool { return step.Shell != "" })
	for _, file := range t.files {
		owner := t.owner(file)
		var input bool
		switch {
		case everything, s.tests(file, owner):
			input = true
		case isPage(file):
			input = slices.ContainsFunc(readers, func(d *declaration) bool { return d.reads(file) })
		case isTestFile(file): // Its declarations count instead.
		case commonInputs.match(file, owner):
			input = true
		case isRigSource(file): // likewise
		default:
			input = dirs[owner] || s.coversProduct() && isProduct(file, owner)
		}
		if input {
			parts = append(parts, file+" "+t.sum(file))
		}
	}
	slices.Sort(parts)
	return fmt.Sprintf("%.12x", sha256.Sum256([]byte(strings.Join(slices.Compact(parts), "\x00"))))
}

// coversProduct reports whether every change to the product ends a pass of the suite. The folders are only a judgment,
// on which a release must not rest, and a search has none.
func (s suite) coversProduct() bool { return s.Stage != stageChange }

func isProduct(file, owner string) bool {
	return !support.match(file) && !support.match(owner) && !isTestdata(file) && !strings.HasPrefix(file, "docs/")
}

// code returns the declarations that the tests and programs of a suite can use, and the packages whose other files
// they can read: their own, and the rigs.
func (t *tree) code(s suite) (declared []*declaration, dirs map[string]bool) {
	roots := map[string][]string{}
	for dir := range t.packages {
		if s.Uses.match(dir) {
			roots[dir] = []string{dir + ".main"}
		}
	}
	tests := t.testsIn(s)
	maps.Copy(tests, t.testsWhere(func(test *test) bool { return s.Uses.match(test.dir) }))
	for test := range tests {
		roots[test.dir] = append(roots[test.dir], test.names[0])
	}
	dirs = map[string]bool{}
	seen := map[*declaration]bool{}
	for dir, names := range roots {
		l := t.linkage(dir)
		for _, d := range l.reach(names...) {
			seen[d] = true
		}
		for linked := range l.dirs {
			dirs[linked] = dirs[linked] || linked == dir || support.match(linked)
		}
	}
	return slices.Collect(maps.Keys(seen)), dirs
}

// testVariable matches the environment variables that change what any suite runs.
var testVariable = regexp.MustCompile(`^(PGPROXY_.*|RAPID_.*|GOFLAGS|OTHERS)$`)

// settings returns the entries of the environment that change what the suite runs, such as LIFE_SEED.
func settings(s suite) (entries []string) {
	for _, entry := range os.Environ() {
		name, value, _ := strings.Cut(entry, "=")
		optional := slices.ContainsFunc(s.Steps, func(step step) bool { return strings.Contains(step.text(), "${"+name+":") })
		// The path of the binary differs between clones.
		if value != "" && name != "PGPROXY_TEST_BINARY" && (optional || testVariable.MatchString(name)) {
			entries = append(entries, entry)
		}
	}
	return entries
}

// sum returns the hash of a file's content and whether it is executable, or the reason why it cannot be read.
func (t *tree) sum(file string) string {
	if t.sums[file] == "" {
		content, err := os.ReadFile(file)
		info, _ := os.Stat(file)
		t.sums[file] = fmt.Sprintf("%x %v %t", sha256.Sum256(content), err, info != nil && info.Mode()&0o100 != 0)
	}
	return t.sums[file]
}
