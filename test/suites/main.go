// Command suites lists and runs the suites of test/suites.yaml. The Makefile starts it in the top folder, with the
// compiler's flags in its environment.
//
//	suites [flags] [NAME...]
//
// A NAME is a suite, a part or a stage. Without one, the command considers all suites. It exits with 0 only if each
// selected suite has passed. It records each pass in the user's cache.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

type options struct {
	base               string
	limit              time.Duration
	list, parts, needs bool
	cover, keep        bool
	resume, allDraws   bool
	seed               int64
	names              []string
}

func main() {
	var o options
	flag.StringVar(&o.base, "base", "", "select only what tests the differences from this `commit`, shortest first")
	flag.DurationVar(&o.limit, "for", 0, "begin no suite that would usually end after this time")
	flag.BoolVar(&o.list, "list", false, "print the suites and their durations instead of running them")
	flag.BoolVar(&o.parts, "parts", false, "print only the names of their parts")
	flag.BoolVar(&o.needs, "needs", false, "print only the make targets that they need")
	flag.BoolVar(&o.cover, "cover", false, "measure coverage into "+coverDir)
	flag.BoolVar(&o.keep, "keep", false, "with -cover, add to the profiles of an earlier run on the same source")
	flag.BoolVar(&o.resume, "resume", false, "leave out the suites that have passed with the same inputs")
	flag.BoolVar(&o.allDraws, "all", false, "run each value of a suite's draw instead of one")
	flag.Int64Var(&o.seed, "seed", time.Now().Unix(), "the seed of all draws")
	flag.Parse()
	o.names = flag.Args()
	if err := run(o, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "suites:", err)
		os.Exit(1)
	}
}

func run(o options, out io.Writer) error {
	table, err := readTable()
	if err != nil {
		return err
	}
	suites, err := named(table, o.names)
	if err != nil {
		return err
	}
	switch {
	case o.parts:
		printWords(out, suites, func(s suite) string { return s.Part })
		return nil
	case o.needs:
		printWords(out, suites, func(s suite) string { return s.Needs })
		return nil
	}
	t, err := readTree()
	if err != nil {
		return err
	}
	jobs, err := t.jobs(suites, o.base, out)
	if err != nil {
		return err
	}
	r := &runner{
		tree: t, out: out, limit: o.limit, seed: o.seed, allDraws: o.allDraws, resume: o.resume,
		shell: runInShell, lock: suitelock.Acquire,
	}
	if o.list || len(jobs) == 0 {
		r.list(jobs)
		return nil
	}
	if !o.cover {
		return r.run(jobs)
	}
	if r.cover, err = startCoverage(o.keep); err != nil {
		return err
	}
	return errors.Join(r.run(jobs), reportCoverage(out), os.RemoveAll(r.cover.counters))
}

// jobs returns what tests the differences from the commit base, or all suites if base is empty.
func (t *tree) jobs(suites []suite, base string, out io.Writer) (jobs []job, err error) {
	if base == "" {
		companions := map[string]bool{}
		for _, s := range suites {
			jobs, companions[s.Name] = append(jobs, job{suite: s, companions: companions}), true
		}
		return jobs, nil
	}
	files, err := changedFiles(base)
	if err != nil {
		return nil, err
	}
	jobs, untested := t.concerned(suites, base, files)
	if len(untested) > 0 {
		fmt.Fprintln(out, "these changed files select no suite:", strings.Join(untested, " "))
	}
	return jobs, nil
}

// printWords prints each word of a column of the table once.
func printWords(out io.Writer, suites []suite, column func(suite) string) {
	seen := map[string]bool{}
	for _, s := range suites {
		for word := range strings.FieldsSeq(column(s)) {
			if !seen[word] {
				fmt.Fprintln(out, word)
			}
			seen[word] = true
		}
	}
}

// list prints the jobs, and whether each has passed with its present inputs.
func (r *runner) list(jobs []job) {
	var total, open time.Duration
	outstanding := 0
	for _, j := range jobs {
		state := "outstanding"
		if len(j.steps()) == 0 {
			state, j.Takes = "repeats others", 0
		} else if p := r.passed(j, r.digest(j)); p != nil {
			state = "passed: " + p.String()
		} else {
			outstanding, open = outstanding+1, open+j.Takes
		}
		fmt.Fprintf(r.out, "%-16s %-8s %6s  %-27s %s\n", j.Name, j.Stage, brief(j.Takes), state, j.description())
		total += j.Takes
	}
	fmt.Fprintf(r.out, "suites: %d, usually %s; outstanding: %d, usually %s\n", len(jobs), brief(total), outstanding, brief(open))
}

func (j job) description() string {
	const listed = 3
	if j.only == nil {
		return j.About
	}
	var names []string
	dirs := map[string]bool{}
	for t := range j.only {
		names, dirs[t.dir] = append(names, t.name), true
	}
	slices.Sort(names)
	what, where := strings.Join(names, ", "), strings.Join(slices.Sorted(maps.Keys(dirs)), ", ")
	if len(names) > listed {
		what = fmt.Sprintf("%d tests", len(names))
	}
	if len(dirs) > listed {
		where = fmt.Sprintf("%d packages", len(dirs))
	}
	return "only " + what + " in " + where
}

func brief(d time.Duration) string {
	return strings.Replace(d.Round(time.Second).String(), "m0s", "m", 1)
}
