package main

import (
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

const exampleTable = `
names: {core: lb}
suites:
  - {name: hosts, about: all, stage: release, takes: 9m, needs: build, folders: $core systemd/..., uses: test/chaos, steps: [{test: test/hosts}, {shell: make chaos}]}
  - {name: quick, about: all, stage: commit, takes: 1m, folders: $core pcp test/suites.yaml, steps: [{test: lb, with: [short]}]}
`

const exampleTests = `package hosts
import "` + module + `internal/testing/rig"
type host struct{}
func (host) boot() { rig.Boot(1).Start() }
func (host) restore() { follow("backups.md"); rig.Boot(3).Restore() }
func TestBoot() { host{}.boot() }
func TestRestore() { host{}.boot(); host{}.restore() }
func TestOther() { read("../../README.md", 1) }
`

const exampleRig = `package rig
import "` + module + `internal/testing/await"
type Host struct{}
func Boot(int) *Host { return &Host{} }
func (*Host) Start() { start(1) }
func (*Host) Restore() { await.Until(2) }
func (*Host) String() string { return "3" }
func (*Host) Promote() { promote(4) }
func (*Host) Freeze() { freeze(5) }
func Unused() { unused(6) }
`

const exampleAwait = "package await\nimport \"math/rand\"\nfunc Until(int) { rand.Int() }\nfunc Boot() { other(7) }"

// example makes a small repository the current directory.
func example(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	for file, text := range map[string]string{
		tableFile:                         exampleTable,
		"test/hosts/hosts_test.go":        exampleTests,
		"lb/lb.go":                        "package lb",
		"lb/lb_test.go":                   "package lb\nfunc TestLinks() { glob(`../docs/*.md`) }\nfunc TestRoute() {}",
		"pcp/pcp.go":                      "package pcp\ntype server interface{ Promote() }",
		"test/chaos/main.go":              "package main\nimport \"" + module + "internal/testing/rig\"\nfunc main() { new(rig.Host).Freeze() }",
		"internal/testing/await/await.go": exampleAwait,
		"internal/testing/rig/rig.go":     exampleRig,
	} {
		write(t, file, text)
	}
	const commit = "git init -q; git add .; git -c user.name=test -c user.email=test@example.com commit -q --no-gpg-sign -m base"
	if _, err := output("sh", "-ec", commit); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestChangeSelects(t *testing.T) {
	const hostTests, rig, await, deleted = "test/hosts/hosts_test.go", "internal/testing/rig/rig.go", "internal/testing/await/await.go", ""
	const noSuite = "these changed files select no suite: "
	for _, c := range []struct{ what, file, text, want string }{
		{"a package of two suites", "lb/new.go", "package lb", "quick: all; hosts: all"},
		{"a deleted file", "lb/lb.go", deleted, "quick: all; hosts: all"},
		{"an embedded file", "pcp/page/page.css", "p {}", "quick: all"},
		{"a unit", "systemd/pgproxy.service", "[Unit]", "hosts: all"},
		{"a page", "docs/pooling.md", "text", "quick: only TestLinks in lb"},
		{"a procedure", "docs/backups.md", "text", "quick: only TestLinks in lb; hosts: only TestRestore in test/hosts"},
		{"the README", "README.md", "text", "hosts: only TestOther in test/hosts"},
		{"the index", "docs/README.md", "text", "quick: only TestLinks in lb"},
		{"one test", hostTests, strings.Replace(exampleTests, ", 1)", ", 2)", 1), "hosts: only TestOther in test/hosts"},
		{"a helper", hostTests, strings.Replace(exampleTests, "Boot(1)", "Boot(2)", 1), "hosts: only TestBoot, TestRestore in test/hosts"},
		{"a new test in the product", "lb/new_test.go", "package lb\nfunc TestNew() {}", "quick: only TestNew in lb"},
		{"testdata", "lb/testdata/script.txt", "text", "quick: only TestLinks, TestRoute in lb"},
		{"a rig's function", rig, strings.Replace(exampleRig, "(1)", "(0)", 1), "hosts: only TestBoot, TestRestore in test/hosts"},
		{"a rig's method", rig, strings.Replace(exampleRig, "(2)", "(0)", 1), "hosts: only TestRestore in test/hosts"},
		{"a rig behind a rig", await, strings.Replace(exampleAwait, "Int()", "Uint()", 1), "hosts: only TestRestore in test/hosts"},
		{"a rig's import", await, strings.Replace(exampleAwait, "rand\"", "rand/v2\"", 1), "hosts: only TestRestore in test/hosts"},
		{"a method that fmt calls", rig, strings.Replace(exampleRig, "3", "0", 1), "hosts: all"},
		{"a deleted method that fmt called", rig, strings.Replace(exampleRig, "String()", "Text()", 1), "hosts: all"},
		{"a method that the product calls", rig, strings.Replace(exampleRig, "(4)", "(0)", 1), "hosts: all"},
		{"a method that a program calls", rig, strings.Replace(exampleRig, "(5)", "(0)", 1), "hosts: all"},
		{"an unused function", rig, strings.Replace(exampleRig, "(6)", "(0)", 1), noSuite + rig + "\n"},
		{"a namesake in another rig", await, strings.Replace(exampleAwait, "(7)", "(0)", 1), noSuite + await + "\n"},
		{"a rig's script", "internal/testing/rig/boot.sh", "true", "hosts: all"},
		{"a build tag", hostTests, "//go:build !race\n\n" + exampleTests, "hosts: only TestBoot, TestOther, TestRestore in test/hosts"},
		{"a suite's command", tableFile, strings.Replace(exampleTable, "make chaos", "make soak", 1), "quick: all; hosts: all"},
		{"a suite's duration", tableFile, strings.Replace(exampleTable, "9m", "8m", 1), "quick: all"},
		{"the license", "LICENSE", "text", noSuite + "LICENSE\n"},
	} {
		t.Run(c.what, func(t *testing.T) {
			example(t)
			if c.text != deleted {
				write(t, c.file, c.text)
			} else if err := os.Remove(c.file); err != nil {
				t.Fatal(err)
			}
			table, tree := read(t)
			var out strings.Builder
			jobs, err := tree.jobs(table, "HEAD", &out)
			var selected []string
			for _, j := range jobs {
				selected = append(selected, j.Name+": "+j.description())
			}
			if got := out.String() + strings.Join(selected, "; "); got != c.want || err != nil {
				t.Errorf("a change to %s selects %q (%v), want %q", c.file, got, err, c.want)
			}
		})
	}
}

func TestUnknownBaseOrSuite(t *testing.T) {
	example(t)
	for _, o := range []options{{base: "nonsense"}, {names: []string{"quick", "nonsense"}}} {
		if err := run(o, io.Discard); err == nil || !strings.Contains(err.Error(), `"nonsense"`) {
			t.Errorf("run(%+v) = %v, want an error that quotes the name", o, err)
		}
	}
}

func TestPageRunsOnlyItsReaders(t *testing.T) {
	example(t)
	table, tree := read(t)
	jobs, _ := tree.concerned(table[:1], "HEAD", []string{"docs/backups.md"})
	got := (&runner{tree: tree}).commands(jobs[0])
	want := [][]string{{"make -s -j1 build"}, {"bin/tools/secondtry -vet=off -count=1 -p 3 -timeout 40m -run '^(TestRestore)$' ./test/hosts"}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("commands = %q, want %q", got, want)
	}
}

func TestUnpackedArchiveHasItsTests(t *testing.T) {
	example(t)
	write(t, "bin/debian/foreign_test.go", "package foreign\nfunc TestForeign() {}")
	if err := os.RemoveAll(".git"); err != nil {
		t.Fatal(err)
	}
	if _, tree := read(t); len(tree.tests) != 5 {
		t.Errorf("found %d tests in %q, want 5", len(tree.tests), tree.files)
	}
}
