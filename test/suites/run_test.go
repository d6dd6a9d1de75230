package main

import (
	"errors"
	"io"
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
	synctest.Test(t, func(t *testing.T) {
		var ran []string
		r := &runner{out: io.Discard, limit: 10 * time.Minute, shell: func(line string, _ []string) error {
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
	for _, s := range stages {
		t.Setenv(late.OneTryVariable, "")
		r := &runner{out: io.Discard, shell: func(_ string, env []string) error {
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
