package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const tried = "./testdata/tried"

// TestSecondTry runs secondtry on tests that fail in various ways, and checks which of them are retried.
func TestSecondTry(t *testing.T) {
	const again = "second try, alone: "
	for _, c := range []struct {
		run    string
		flags  string
		oneTry string // the value of late.OneTryVariable
		ok     bool
		want   []string // strings that the output must contain
		not    string   // optional string that the output must not contain
	}{
		{run: "TestOnce|TestParent|TestSkipped", ok: true, want: []string{
			"the log of the first try", "ok  \t", "skipped (a reason): tried.TestSkipped\n", again + "tried.TestOnce\n", again + "tried.TestParent/a_(b)_c/d\n",
			"passed at the second try:\n  tried.TestOnce: not within 1s: all is up\n  tried.TestParent/a_(b)_c/d: not",
		}},
		{run: "TestSteps", ok: true, want: []string{again + "tried.TestSteps\n"}, not: again + "tried.TestSteps/"},
		{run: "TestOnce", oneTry: "1", want: []string{"--- FAIL: TestOnce", "not within 1s"}, not: again},
		{run: "TestTwice", want: []string{again, "--- FAIL: TestTwice", "FAIL\t"}},
		{run: "TestOnce|TestWrong", want: []string{"late: tried.TestOnce: ", "a row is lost"}, not: again},
		{run: "TestLateAndWrong", want: []string{"a row is lost"}, not: again},
		{run: "TestOnce|TestPanic", want: []string{"panic: it is dead", "FAIL\t"}, not: again},
		{run: "TestOnce|TestHang", flags: "-timeout=1s", want: []string{"test timed out"}, not: again},
		{run: "TestOnce", flags: "-tags=broken", want: []string{"undefined: missing", "[build failed]"}, not: again},
		{run: "TestRace", flags: "-race", want: []string{"DATA RACE"}, not: again},
	} {
		t.Run(c.run, func(t *testing.T) {
			t.Setenv(late.OneTryVariable, c.oneTry)
			args := []string{"-vet=off", "-ldflags=-s -w", "-count=1", "-run", c.run, tried}
			if c.flags == "-race" {
				pgtest.Long(t) // This case recompiles everything with the race detector.
				t.Setenv("CGO_ENABLED", "1")
			}
			if c.flags != "" {
				args = append(args, c.flags)
			}
			var out strings.Builder
			dir := t.TempDir()
			err := run(args, dir, &out)
			text := out.String()
			if (err == nil) != c.ok {
				t.Errorf("it ends with %v", err)
			}
			for _, want := range c.want {
				if !strings.Contains(text, want) {
					t.Errorf("%q is missing", want)
				}
			}
			if c.not != "" && strings.Contains(text, c.not) {
				t.Errorf("%q is there", c.not)
			}
			list, err := os.ReadFile(filepath.Join(dir, "second-try"))
			if listed := err == nil && strings.Contains(text, "passed at the second try:\n"+string(list)); listed != strings.Contains(text, "passed at") {
				t.Errorf("the list is %q, %v", list, err)
			}
			if t.Failed() {
				t.Log("\n" + text)
			}
		})
	}
}
