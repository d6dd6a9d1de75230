package main

import (
	"cmp"
	"os"
	"strings"
	"testing"
)

func TestChangeEndsPasses(t *testing.T) {
	const hostTests, rig = "test/hosts/hosts_test.go", "internal/testing/rig/rig.go"
	const table = `
suites:
  - {name: boot, about: all, stage: change, takes: 1m, folders: systemd/..., steps: [{test: test/hosts, run: Boot}]}
  - {name: restore, about: all, stage: release, takes: 1m, steps: [{test: test/hosts, run: Restore}]}
  - {name: chaos, about: all, stage: change, takes: 1m, folders: lb, uses: test/chaos, steps: [{shell: make chaos}]}
  - {name: fuzz, about: all, stage: change, takes: 1m, steps: [{shell: make fuzz}]}
`
	for _, c := range []struct{ what, file, text, want string }{
		{"nothing", hostTests, exampleTests, ""},
		{"a comment", hostTests, exampleTests + "// the end", "fuzz"},
		{"another test", hostTests, strings.Replace(exampleTests, ", 1)", ", 2)", 1), "fuzz"},
		{"a helper", hostTests, strings.Replace(exampleTests, "Boot(1)", "Boot(2)", 1), "boot restore fuzz"},
		{"a new test", hostTests, exampleTests + "func TestBootTwice() {}", "boot fuzz"},
		{"testdata", "test/hosts/testdata/host.sh", "true", "boot restore fuzz"},
		{"a rig's method", rig, strings.Replace(exampleRig, "(2)", "(0)", 1), "restore fuzz"},
		{"a method that a program calls", rig, strings.Replace(exampleRig, "(5)", "(0)", 1), "chaos fuzz"},
		{"a rig's script", "internal/testing/rig/boot.sh", "true", "boot restore chaos fuzz"},
		{"a page", "docs/backups.md", "text", "restore fuzz"},
		{"another page", "docs/pooling.md", "text", "fuzz"},
		{"a folder", "lb/lb.go", "package lb\n", "restore chaos fuzz"},
		{"a unit", "systemd/pgproxy.service", "[Unit]", "boot restore fuzz"},
		{"the rest of the product", "pcp/new.go", "package pcp", "restore fuzz"},
		{"the dependencies", "go.sum", "text", "boot restore chaos fuzz"},
		{"a step", tableFile, strings.Replace(table, "make chaos", "make soak", 1), "chaos fuzz"},
	} {
		t.Run(c.what, func(t *testing.T) {
			example(t)
			write(t, tableFile, table)
			_, before := read(t)
			suites, _ := readTable()
			digests := map[string]string{}
			for _, s := range suites {
				digests[s.Name] = before.digest(s)
			}
			write(t, c.file, c.text)
			suites, after := read(t)
			var ended []string
			for _, s := range suites {
				if after.digest(s) != digests[s.Name] {
					ended = append(ended, s.Name)
				}
			}
			if got := strings.Join(ended, " "); got != c.want {
				t.Errorf("a change to %s ends the passes of %q, want %q", c.file, got, c.want)
			}
		})
	}
}

// TestRunContinues runs real commands, which append their names to a file, and fail if $BROKEN has their name.
func TestRunContinues(t *testing.T) {
	example(t)
	log := t.TempDir() + "/log"
	t.Setenv("LOG", log)
	write(t, tableFile, `
suites:
  - {name: a, about: all, stage: change, takes: 1m, steps: [{shell: 'sh run a ${A_SEED:-}'}]}
  - {name: b, about: all, stage: change, takes: 1m, draw: [1, 2], steps: [{shell: sh run b$DRAWN}]}
  - {name: c, about: all, stage: change, takes: 1m, steps: [{shell: sh run c}, {shell: sh run ca, repeats: a}]}
  - {name: d, about: all, stage: change, takes: 1m, steps: [{shell: sh run da, repeats: a}]}
`)
	write(t, "run", `echo $1 >>$LOG; [ -z "$EDIT" ] || echo text >$EDIT; [ $1 != "$BROKEN" ]`)
	for _, c := range []struct {
		what, names, env string
		again, allDraws  bool
		want             string
		outstanding      string
	}{
		{what: "a failure", env: "BROKEN=c", want: "a b2 c", outstanding: "c"},
		{what: "the rest", want: "c"},
		{what: "nothing is left"},
		{what: "all draws", allDraws: true, want: "b1 b2"},
		{what: "one draw again", names: "b", again: true, want: "b2"},
		{what: "all draws have passed", allDraws: true},
		{what: "without the suite that they repeat", names: "c d", want: "c ca da"},
		{what: "another seed", names: "a", env: "A_SEED=7", want: "a"},
		{what: "a failure after a pass", names: "a", env: "BROKEN=a", again: true, want: "a", outstanding: "a"},
		{what: "an edit during the run", names: "a", env: "EDIT=new.txt", want: "a", outstanding: "a b c"},
	} {
		write(t, log, "")
		name, value, _ := strings.Cut(cmp.Or(c.env, "BROKEN="), "=")
		t.Setenv(name, value)
		var out strings.Builder
		err := run(options{names: strings.Fields(c.names), resume: !c.again, allDraws: c.allDraws, seed: 1}, &out)
		ran, _ := os.ReadFile(log)
		if got := strings.Join(strings.Fields(string(ran)), " "); got != c.want || (err != nil) != strings.HasPrefix(c.env, "BROKEN") {
			t.Fatalf("%s: ran %q (%v), want %q\n%s", c.what, got, err, c.want, &out)
		}
		t.Setenv(name, "")
		if got := outstanding(t); got != c.outstanding {
			t.Fatalf("%s: the outstanding suites are %q, want %q", c.what, got, c.outstanding)
		}
	}
	if err := os.Remove("new.txt"); err != nil {
		t.Fatal(err)
	}
	if got := outstanding(t); got != "a" {
		t.Errorf("after the edit is undone, the outstanding suites are %q, want a", got)
	}
}

func outstanding(t *testing.T) string {
	t.Helper()
	var out strings.Builder
	if err := run(options{list: true}, &out); err != nil {
		t.Fatal(err)
	}
	var names []string
	for line := range strings.Lines(out.String()) {
		if words := strings.Fields(line); words[3] == "outstanding" {
			names = append(names, words[0])
		}
	}
	return strings.Join(names, " ")
}
