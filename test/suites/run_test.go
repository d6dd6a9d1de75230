package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

func shellJob(name string, s stage, takes time.Duration) job {
	return job{suite: suite{Name: name, Stage: s, Takes: takes, Steps: []step{{Shell: name}}}}
}

func TestRunNamesFailedAndLeftSuites(t *testing.T) {
	example(t)
	_, tree := read(t)
	synctest.Test(t, func(t *testing.T) {
		var ran []string
		r := &runner{tree: tree, out: io.Discard, limit: 10 * time.Minute, shell: func(line string, _ []string, _ *os.File) error {
			ran = append(ran, line)
			<-time.After(4 * time.Minute)
			if line == "a" {
				return errors.New("exit status 1")
			}
			return nil
		}}
		err := r.run([]job{shellJob("a", stageCI, time.Minute), shellJob("b", stageCI, 2*time.Minute), shellJob("c", stageCI, 3*time.Minute)})
		if want := []string{"a", "b"}; !slices.Equal(ran, want) {
			t.Errorf("ran %q, want %q", ran, want)
		}
		if want := "1 failed and 1 left; to run only these, use PART='a c'"; err == nil || err.Error() != want {
			t.Errorf("run() = %v, want %q", err, want)
		}
	})
}

func TestReleaseGetsNoSecondTry(t *testing.T) {
	example(t)
	_, tree := read(t)
	for _, s := range stages {
		t.Setenv(late.OneTryVariable, "")
		r := &runner{tree: tree, out: io.Discard, shell: func(_ string, env []string, _ *os.File) error {
			for _, entry := range env {
				name, value, _ := strings.Cut(entry, "=")
				t.Setenv(name, value)
			}
			return nil
		}}
		if err := r.run([]job{shellJob("a", s, time.Minute)}); err != nil {
			t.Fatal(err)
		}
		if got, want := late.MayRepeat(&late.Error{Err: errors.New("rule 4")}), s != stageRelease; got != want {
			t.Errorf("in the stage %s, MayRepeat = %t, want %t", s, got, want)
		}
	}
}

func TestParallelSteps(t *testing.T) {
	example(t)
	_, tree := read(t)
	j, parallel := shellJob("first", stageCI, time.Minute), []mode{modeParallel}
	j.Steps = append(j.Steps, step{Shell: "a", With: parallel}, step{Shell: "b", With: parallel}, step{Shell: "last"})
	for failing, want := range map[string]time.Duration{"": 3 * time.Minute, "b": 2 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			locked := false
			r := &runner{tree: tree, out: &out}
			r.lock = func(context.Context) (func(), error) { locked = true; return func() { locked = false }, nil }
			r.shell = func(line string, _ []string, log *os.File) error {
				if <-time.After(time.Minute); locked {
					fmt.Fprintln(log, line, "has the lock")
				}
				if line == failing {
					return errors.New("exit status 1")
				}
				return nil
			}
			began := time.Now()
			if err := r.run([]job{j}); (err != nil) != (failing != "") || time.Since(began) != want {
				t.Errorf("if %q fails, run() = %v after %v, want %v", failing, err, time.Since(began), want)
			}
			if got := out.String(); !strings.Contains(got, "a has the lock") || !strings.Contains(got, "b has the lock") || locked {
				t.Errorf("the lock is held: %t, and the output is %q; want it to be held during a and b", locked, got)
			}
		})
	}
}

func TestVariablesReachTheWholeShellStep(t *testing.T) {
	for _, shell := range []string{"true; printenv WORD", "for i in 1; do printenv WORD; done"} {
		line := (&runner{}).command(job{}, step{Shell: shell, Env: "WORD=value"})
		if got, err := exec.CommandContext(t.Context(), "sh", "-ec", line).CombinedOutput(); string(got) != "value\n" || err != nil {
			t.Errorf("%s prints %q with the error %v, want %q", line, got, err, "value\n")
		}
	}
}

func TestSeedsDrawEveryValue(t *testing.T) {
	j := job{suite: suite{Draw: []string{"13", "18"}, Steps: []step{{Shell: "test $DRAWN"}, {Shell: "once"}}}}
	seen := map[string]bool{}
	for seed := range int64(20) {
		seen[fmt.Sprint((&runner{seed: seed}).commands(j))] = true
	}
	if len(seen) != 2 || !seen["[[test 13] [once]]"] || !seen["[[test 18] [once]]"] {
		t.Errorf("20 seeds run %v, want one version each, and both in all", seen)
	}
	if got, want := fmt.Sprint((&runner{allDraws: true}).commands(j)), "[[test 13] [test 18] [once]]"; got != want {
		t.Errorf("with all draws, the commands are %s, want %s", got, want)
	}
}

func TestCoverageReport(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module "+strings.TrimSuffix(module, "/"))
	write(t, "lb/lb.go", "package lb\nfunc both() {}\nfunc one() {}\nfunc none() {}\n")
	const file = module + "lb/lb.go:"
	write(t, coverDir+"/a.out", "mode: atomic\n"+file+"2.13,2.15 1 7\n"+file+"3.12,3.14 2 1\n"+file+"4.13,4.15 1 0\n")
	write(t, coverDir+"/b.out", "mode: atomic\n"+file+"2.13,2.15 1 1\n"+file+"3.12,3.14 2 0\n")
	var out strings.Builder
	if err := reportCoverage(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"lb 75.0 % of 4 statements", "a 2 statements", "b 0 statements"} {
		if got := strings.Join(strings.Fields(out.String()), " "); !strings.Contains(got, want) {
			t.Errorf("the report is %q, want %q in it", got, want)
		}
	}
}
