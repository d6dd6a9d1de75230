package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/shellquote"
	"github.com/pgproxy/pgproxy/internal/testing/late"
)

// A runner runs jobs one after the other.
type runner struct {
	tree  *tree
	out   io.Writer
	limit time.Duration // If it is positive, no job begins that would usually end later.
	cover *coverage     // nil unless coverage is measured
	// shell runs a command line with additional environment variables.
	shell func(line string, env []string) error
}

// run runs the jobs, also after a failure, and prints their results. It fails unless all have run and passed.
func (r *runner) run(jobs []job) error {
	var results, failed, left []string
	start := time.Now()
	for _, j := range jobs {
		if r.limit > 0 && time.Since(start)+j.Takes > r.limit {
			left = append(left, j.Name)
			results = append(results, fmt.Sprintf("left    %-20s usually %s", j.Name, brief(j.Takes)))
			continue
		}
		fmt.Fprintf(r.out, "=== %s: %s\n", j.Name, j.description())
		began, result := time.Now(), "passed"
		if err := r.runJob(j, start); err != nil {
			fmt.Fprintf(r.out, "%s failed: %v\n", j.Name, err)
			failed, result = append(failed, j.Name), "FAILED"
		}
		results = append(results, fmt.Sprintf("%s  %-20s %s, usually %s", result, j.Name, brief(time.Since(began)), brief(j.Takes)))
	}
	fmt.Fprintln(r.out, strings.Join(results, "\n"))
	if open := append(failed, left...); len(open) > 0 {
		return fmt.Errorf("%d failed and %d left; to run only these, use PART='%s'", len(failed), len(left), strings.Join(open, " "))
	}
	return nil
}

func (r *runner) runJob(j job, start time.Time) (err error) {
	// All suites of a run, and a second try, draw from the same seed.
	env := []string{"RUN_SEED=" + strconv.FormatInt(start.Unix(), 10)}
	if j.Stage == stageRelease {
		env = append(env, late.OneTryVariable+"=1")
	}
	if r.cover != nil {
		env = append(env, r.cover.environment()...)
		defer func() { err = errors.Join(err, r.cover.collect(j.Name)) }()
	}
	for _, line := range r.commands(j) {
		if err := r.shell(line, env); err != nil {
			return err
		}
	}
	return nil
}

// commands returns the command lines of a job.
func (r *runner) commands(j job) (lines []string) {
	if j.Needs != "" {
		lines = append(lines, "make -s -j1 "+j.Needs)
	}
	if r.cover != nil { // One run of the binary records all statements, including those that no test links.
		lines = append(lines, "make -s build; bin/pgproxy version")
	}
	for _, s := range j.Steps {
		var command []string
		if s.Shell == "" {
			command = r.goTest(s, j.only)
		} else if j.only == nil {
			command = []string{s.Shell}
		}
		if command == nil {
			continue
		}
		words := []string{s.Env}
		if s.has(modeMemory) {
			words = append(words, `TMPDIR="$(scripts/temporary-directory.sh)"`)
		}
		words = slices.DeleteFunc(append(words, command...), func(word string) bool { return word == "" })
		lines = append(lines, strings.Join(words, " "))
	}
	return lines
}

// goTest returns the words of the command that runs the tests of a step, or nil if only has none of them.
func (r *runner) goTest(s step, only map[*test]bool) []string {
	dirs, run := r.tree.selection(s, only)
	if len(dirs) == 0 {
		return nil
	}
	// -count=1: cached results would ignore a change to the binary that the tests start. -vet=off: make lint runs
	// vet. -p 3: many tests spend their time waiting.
	var env []string
	flags := []string{"-vet=off -count=1 -p 3 -timeout 40m"}
	if s.has(modeShort) {
		env, flags = append(env, "RAPID_SEED=1"), append(flags, "-short -timeout 20m")
	}
	if s.has(modeRace) && r.cover == nil {
		// The detector needs cgo, and by default sleeps for a second at each exit. The tests build a pgproxy that has it.
		env, flags = append(env, "CGO_ENABLED=1 PGPROXY_TEST_BINARY= GORACE=atexit_sleep_ms=0"), append(flags, "-race -p 2")
	}
	if s.has(modeEpoll) {
		flags = append(flags, `-exec "$PWD/bin/tools/epoll"`)
	}
	if run != "" {
		flags = append(flags, "-run", shellquote.Word(run))
	}
	if s.Skip != "" {
		flags = append(flags, "-skip", shellquote.Word(s.Skip))
	}
	program, module := "bin/tools/secondtry", r.tree.moduleOf(dirs[0])
	if module != "." {
		program = "go -C " + module + " test"
	}
	for _, dir := range dirs {
		flags = append(flags, "."+strings.TrimPrefix("/"+dir, "/"+module))
	}
	if r.cover != nil && module == "." {
		flags = append(flags, "$COVER_TEST")
	}
	return slices.Concat(env, []string{program}, flags, []string{s.Flags})
}

// selection returns the packages of a step in the order of its patterns, and the value of -run. Unless only is nil,
// they select just those tests.
func (t *tree) selection(s step, only map[*test]bool) (dirs []string, run string) {
	var names []string
	partial := map[string]bool{}
	for _, test := range t.tests {
		switch {
		case !s.Test.match(test.dir):
		case only == nil: // go test lists the long tests that it leaves out.
			dirs = append(dirs, test.dir)
		case !s.runs(test):
		case only[test]:
			dirs, names = append(dirs, test.dir), append(names, test.name)
		default:
			partial[test.dir] = true
		}
	}
	dirs = slices.Compact(dirs)
	position := func(dir string) int {
		return slices.IndexFunc(strings.Fields(string(s.Test)), func(p string) bool { return patterns(p).match(dir) })
	}
	slices.SortStableFunc(dirs, func(a, b string) int { return position(a) - position(b) })
	if !slices.ContainsFunc(dirs, func(dir string) bool { return partial[dir] }) {
		return dirs, s.Run
	}
	run = "^(" + strings.Join(names, "|") + ")$"
	if _, subtests, ok := strings.Cut(s.Run, "/"); ok {
		run += "/" + subtests
	}
	return dirs, run
}

func runInShell(line string, env []string) error {
	fmt.Printf("%.400s\n", line)
	cmd := exec.Command("sh", "-ec", line)
	// A make in the command must not expect the job server of the make that has started this process.
	cmd.Env = slices.Concat(os.Environ(), []string{"MAKEFLAGS=--no-print-directory"}, env)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}
