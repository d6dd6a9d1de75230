package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

// A runner runs jobs one after the other.
type runner struct {
	tree   *tree
	edited *tree // the tree after the latest job, or nil
	out    io.Writer
	limit  time.Duration // If it is positive, no job begins that would usually end later.
	cover  *coverage     // nil unless coverage is measured
	seed   int64         // All suites of a run, and a second try, draw from the same seed.

	allDraws bool // A suite with draw runs each of its values.
	resume   bool // A suite that has passed with the same inputs does not run.

	// shell runs a command line with additional environment variables.
	shell func(line string, env []string, out *os.File) error
	// lock takes the suite lock.
	lock func(context.Context) (release func(), err error)
}

// run runs the jobs, also after a failure, and prints their results. It fails unless all have passed.
func (r *runner) run(jobs []job) error {
	var results, failed, left []string
	note := func(j job, result, details string) {
		results = append(results, fmt.Sprintf("%-7s %-20s %s", result, j.Name, details))
	}
	start := time.Now()
	for _, j := range jobs {
		usually := "usually " + brief(j.Takes)
		if len(j.steps()) == 0 {
			note(j, "skipped", "it only repeats other suites of this run")
			continue
		}
		digest := r.digest(j)
		if p := r.passed(j, digest); p != nil && r.resume {
			note(j, "earlier", fmt.Sprintf("%s, passed on %s with the same inputs; AGAIN=1 repeats it", p, p.At.Format(time.DateTime)))
			continue
		}
		if r.limit > 0 && time.Since(start)+j.Takes > r.limit {
			left = append(left, j.Name)
			note(j, "left", usually)
			continue
		}
		fmt.Fprintf(r.out, "=== %s: %s\n", j.Name, j.description())
		p, used, result := r.extent(j), childrensCPU(), "passed"
		p.At = time.Now()
		err := r.runJob(j)
		p.Wall, p.CPU = time.Since(p.At), childrensCPU()-used
		if err != nil {
			fmt.Fprintf(r.out, "%s failed: %v\n", j.Name, err)
			failed, result = append(failed, j.Name), "FAILED"
		}
		if err := r.record(j, digest, p, err == nil); err != nil {
			fmt.Fprintf(r.out, "the result of %s is not recorded: %v\n", j.Name, err)
		}
		note(j, result, fmt.Sprintf("%s, %s", &p, usually))
	}
	fmt.Fprintln(r.out, strings.Join(results, "\n"))
	if open := append(failed, left...); len(open) > 0 {
		return fmt.Errorf("%d failed and %d left; to run only these, use PART='%s'", len(failed), len(left), strings.Join(open, " "))
	}
	return nil
}

// digest returns that of the job's inputs, or "" if its result says nothing about the whole suite.
func (r *runner) digest(j job) string {
	if j.only != nil || r.cover != nil {
		return ""
	}
	return cmp.Or(r.edited, r.tree).digest(j.suite)
}

// extent returns a pass that says how much of its suite the job runs.
func (r *runner) extent(j job) pass {
	return pass{OneDraw: len(r.drawn(j)) < len(j.Draw), Shortened: len(j.steps()) < len(j.Steps)}
}

// passed returns the record that makes the job unnecessary, or nil.
func (r *runner) passed(j job, digest string) *pass {
	if p := readPass(j.Name, digest); p != nil && p.covers(r.extent(j)) {
		return p
	}
	return nil
}

// record stores a pass, or removes an earlier one after a failure. It reads the tree again, because a run lasts
// long enough for edits.
func (r *runner) record(j job, digest string, p pass, passed bool) error {
	if digest == "" {
		return nil
	}
	var err error
	r.edited, err = readTree()
	switch earlier := readPass(j.Name, digest); {
	case !passed:
		return removePass(j.Name, digest)
	case err != nil:
		return err
	case r.digest(j) != digest:
		return errors.New("its inputs have changed while it ran")
	case earlier != nil && !p.covers(*earlier):
		return nil
	default:
		return writePass(j.Name, digest, p)
	}
}

// childrensCPU returns the CPU time of all descendants that have been waited for.
func childrensCPU() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage) // The arguments are valid.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func (r *runner) runJob(j job) (err error) {
	env := []string{"RUN_SEED=" + strconv.FormatInt(r.seed, 10)}
	if j.Stage == stageRelease {
		env = append(env, late.OneTryVariable+"=1")
	}
	if r.cover != nil {
		env = append(env, r.cover.environment()...)
		defer func() { err = errors.Join(err, r.cover.collect(j.Name)) }()
	}
	for _, s := range j.Steps {
		if j.companions[s.Repeats] {
			fmt.Fprintf(r.out, "leaving out %s, which %s runs too\n", cmp.Or(string(s.Test), s.Shell), s.Repeats)
		}
	}
	if r.extent(j).OneDraw {
		fmt.Fprintf(r.out, "SEED=%d draws %s from %s; ALL=1 runs each\n", r.seed, r.drawn(j)[0], strings.Join(j.Draw, ", "))
	}
	for _, group := range r.commands(j) {
		if err := r.runGroup(group, env); err != nil {
			return err
		}
	}
	return nil
}

// runGroup runs command lines at the same time, and prints the output of each in one piece.
func (r *runner) runGroup(lines, env []string) error {
	if len(lines) == 1 {
		return r.shell(lines[0], env, os.Stdout)
	}
	release, err := r.lock(context.Background()) // The descendants of the holder do not wait for each other.
	if err != nil {
		return err
	}
	defer release()
	fmt.Fprintf(r.out, "%d commands run side by side, and each prints its output when it ends\n", len(lines))
	var running sync.WaitGroup
	var printing sync.Mutex
	errs := make([]error, len(lines))
	for i, line := range lines {
		running.Go(func() {
			// A pipe would stay open if a failed test left a server behind.
			log, err := os.CreateTemp("", "pgproxy-suites-")
			if errs[i] = err; err != nil {
				return
			}
			defer log.Close()
			if err := errors.Join(os.Remove(log.Name()), r.shell(line, env, log)); err != nil {
				errs[i] = fmt.Errorf("%s: %w", line, err)
			}
			printing.Lock()
			defer printing.Unlock()
			_, err = io.Copy(r.out, io.NewSectionReader(log, 0, math.MaxInt64))
			errs[i] = errors.Join(errs[i], err)
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

func runInShell(line string, env []string, out *os.File) error {
	fmt.Fprintf(out, "%.400s\n", line)
	cmd := exec.Command("sh", "-ec", line)
	// A make in the command must not expect the job server of the make that has started this process.
	cmd.Env = slices.Concat(os.Environ(), []string{"MAKEFLAGS=--no-print-directory"}, env)
	cmd.Stdout, cmd.Stderr = out, out
	return cmd.Run()
}
