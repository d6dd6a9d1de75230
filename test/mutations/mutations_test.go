package main

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

const rules = `package rules

const always = true || false

func Promote(ready, behind, forced bool) bool {
	return ready && // a comment
		(!behind || forced)
}

func Positive(n *int) bool { return n != nil && *n > 0 }

func Count(limit int) (n int) {
	for n != limit && n >= 0 {
		n = (n + 1) % 10
	}
	return n
}

func Grow(limit int) (list [][]byte) {
	for len(list) < limit && limit > 0 {
		list = append(list, make([]byte, 64<<20))
	}
	return list
}
`

const rulesTest = `package rules

import "testing"

func TestPromote(t *testing.T) {
	for range 2 {
		t.Run("not ready (a|b)", func(t *testing.T) { Promote(false, false, false) })
	}
	t.Run("behind", func(t *testing.T) {
		if Promote(true, true, false) || !Promote(true, false, false) {
			t.Fail()
		}
	})
}

func TestPanic(t *testing.T) { Positive(nil) }
func TestHang(t *testing.T) { Count(3) }
func TestMemory(t *testing.T) { Grow(1) }
`

const forcedEntry = `
- package: failover/rules
  function: Promote
  operand: forced
  condition: ready && (!behind || forced)
  argument: It is an example.
`

// enterModule changes to a new module whose only safety package has the source rules.
func enterModule(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module example\n\ngo 1.27\n")
	write(t, pureListFile, "\t\"failover/rules/*.go\": \"a reason\",\n")
	write(t, noEffectFile, "# empty\n")
	write(t, "failover/rules/rules.go", rules)
	write(t, "failover/rules/rules_test.go", rulesTest)
}

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(path.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error = %v, want one with %q", err, want)
	}
}

func TestSurvivors(t *testing.T) {
	enterModule(t)
	write(t, noEffectFile, forcedEntry)
	var out strings.Builder
	wantError(t, run(t.Context(), options{parallel: 2}, &out), "60 % of the conditions")
	want := strings.ReplaceAll(`failover/rules/rules.go:6: Promote: 'ready' in 'ready && (!behind || forced)' (the tests pass if it is always true)
failover/rules/rules.go:10: Positive: '*n > 0' in 'n != nil && *n > 0' (never false in a test)
failover/rules/rules.go:13: Count: 'n >= 0' in 'n != limit && n >= 0' (never false in a test)
failover/rules/rules.go:20: Grow: 'limit > 0' in 'len(list) < limit && limit > 0' (never false in a test)
Package failover/rules: 10 conditions, 5 caught, 1 without effect, 4 survivors;`, "'", "`")
	if !strings.HasPrefix(out.String(), want) {
		t.Errorf("output:\n%s\nwant:\n%s", &out, want)
	}
}

func TestFailingTestCatchesNothing(t *testing.T) {
	enterModule(t)
	write(t, "failover/rules/rules_test.go", rulesTest+"func TestBroken(t *testing.T) { t.Fail() }")
	wantError(t, run(t.Context(), options{parallel: 1}, t.Output()), "TestBroken fails although no condition is disabled")
}

func TestRunPatternSelectsSubtests(t *testing.T) {
	enterModule(t)
	conditions, err := selectConditions(options{})
	if err != nil {
		t.Fatal(err)
	}
	b, err := build(t.Context(), "failover/rules", conditions, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	const name = "not_ready_(a|b)"
	p, r, err := record(t.Context(), b, name, runPattern("TestPromote", name))
	if err != nil {
		t.Fatal(err)
	}
	ran := subtestLine.FindAllStringSubmatch(r.output, -1)
	if len(ran) != 2 || ran[0][1] != name || ran[1][1] != name || len(p.deciding) != 1 || !p.deciding[0] {
		t.Errorf("subtests %q with deciding conditions %v, want %s twice with condition 0", ran, p.deciding, name)
	}
}

func TestTally(t *testing.T) {
	for _, tt := range []struct {
		tally  tally
		passes bool
	}{
		{tally{}, true},
		{tally{conditions: 100, caught: 88, noEffect: 2, survivors: 10}, true},
		{tally{conditions: 1000, caught: 899, survivors: 101}, false},
		{tally{conditions: 100, caught: 100, refuted: 1}, false},
	} {
		if err := tt.tally.check(); (err == nil) != tt.passes {
			t.Errorf("%#v: check() = %v, want success %t", tt.tally, err, tt.passes)
		}
	}
}

func TestNoEffectEntries(t *testing.T) {
	enterModule(t)
	write(t, noEffectFile, forcedEntry)
	write(t, "failover/rules/rules.go", "package rules")
	write(t, "failover/rules/moved.go", "\n\n"+strings.Replace(rules, "// a comment\n", "", 1))
	if listed, err := readNoEffect(); err != nil || len(listed) != 1 {
		t.Errorf("after a move, readNoEffect() = %v, %v, want one entry", listed, err)
	}

	write(t, noEffectFile, strings.Replace(forcedEntry, "It is an example.", "", 1))
	_, err := readNoEffect()
	wantError(t, err, "with an argument")

	write(t, noEffectFile, forcedEntry)
	write(t, "failover/rules/moved.go", strings.Replace(rules, "!behind", "behind", 1))
	_, err = readNoEffect()
	wantError(t, err, "has no operand `forced`")
}

func TestChangedConditions(t *testing.T) {
	enterModule(t)
	for _, command := range []string{
		"init", "add .", "-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -m first",
		"mv failover/rules/rules.go failover/rules/renamed.go",
	} {
		if _, err := git(strings.Fields(command)...); err != nil {
			t.Fatal(err)
		}
	}
	kept, moved, _ := strings.Cut(rules, "func Grow")
	write(t, "failover/rules/renamed.go", "// a new line\n"+strings.Replace(kept, "*n > 0", "*n > 1", 1))
	write(t, "failover/rules/split.go", "package rules\n\nfunc Grow"+moved)
	if _, err := git("add", "."); err != nil {
		t.Fatal(err)
	}
	write(t, "failover/rules/untracked.go", "package rules\nfunc (r *T) f() { g(a || b); g(a || b) }")
	conditions, err := selectConditions(options{base: "HEAD"})
	var got []string
	for _, c := range conditions {
		got = append(got, fmt.Sprintf("%d %s %s", c.line, c.Function, c.Operand))
	}
	want := []string{"11 Positive n != nil", "11 Positive *n > 1", "2 T.f a", "2 T.f b", "2 T.f#2 a", "2 T.f#2 b"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("changed conditions = %q, %v, want %q", got, err, want)
	}
}

// TestRepository checks the two files of the repository that the command reads, and the draw.
func TestRepository(t *testing.T) {
	t.Chdir("../..")
	if _, err := readNoEffect(); err != nil {
		t.Error(err)
	}
	all, err := selectConditions(options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"internal/cluster", "failover", "failover/agent/plan", "internal/joining/founding", "watchdog/takeover"} {
		if !slices.ContainsFunc(all, func(c *condition) bool { return c.Package == dir }) {
			t.Errorf("package %s has no conditions; compare safetyPattern with %s", dir, pureListFile)
		}
	}
	if first := draw(all, 100, 1); !slices.Equal(first, draw(all, 100, 1)) || slices.Equal(first, draw(all, 100, 2)) {
		t.Error("the seed does not determine the draw")
	}
	_, err = selectFiles([]string{"failover/missing"})
	wantError(t, err, "is no package or source file")
}
