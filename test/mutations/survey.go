package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// originalLimit is the CPU time that a test may use with all conditions enabled.
	originalLimit = 5 * time.Minute
	// A test's subtests are profiled singly if the test takes splitTime and splitConditions decide in it. For a smaller
	// test or fewer mutants, the additional runs cost more than they save.
	splitTime       = 100 * time.Millisecond
	splitConditions = 8
)

// repeatingTests lists the tests that the survey leaves out. They repeat all scripts of TestDecide to check the wording,
// take six times as long, and cannot run one script at a time.
var repeatingTests = []string{"TestRewordingChangesNoDecision", "TestDecisionsArePublic"}

// A verdict says whether the tests notice that a condition is disabled.
type verdict int

const (
	_             verdict = iota
	caught                // a test fails, panics or exceeds a limit
	unnoticed             // the operand has its deciding value in a test, but all tests pass without it
	neverDeciding         // the operand has its deciding value in no test
)

// explain tells the author of the missing test why c has survived.
func (v verdict) explain(c *condition) string {
	if v == neverDeciding {
		return fmt.Sprintf("never %t in a test", !c.neutral)
	}
	return fmt.Sprintf("the tests pass if it is always %t", c.neutral)
}

// A profile describes a test or a subtest with all conditions enabled.
type profile struct {
	name     string
	cpu      time.Duration
	deciding map[int]bool // the IDs of the conditions that had their deciding value
	subtests []profile    // empty if the test runs only as a whole
}

// survey disables each of the conditions in turn, which all belong to the package in dir, and returns their verdicts.
func survey(ctx context.Context, dir string, conditions []*condition, parallel int) ([]verdict, error) {
	scratch, err := os.MkdirTemp("", "mutations")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	b, err := build(ctx, dir, conditions, scratch)
	if err != nil {
		return nil, err
	}
	list, err := b.run(ctx, "MUTATION_DISABLE=", originalLimit, "-test.list=^(Test|Fuzz|Example)")
	if err != nil {
		return nil, err
	}
	if !list.passed {
		return nil, fmt.Errorf("list the tests:\n%s", list.output)
	}
	names := slices.DeleteFunc(strings.Fields(list.output), func(name string) bool { return slices.Contains(repeatingTests, name) })
	tests, err := mapParallel(ctx, names, parallel, func(ctx context.Context, _ int, name string) (profile, error) {
		return profileTest(ctx, b, name)
	})
	if err != nil {
		return nil, err
	}
	return mapParallel(ctx, conditions, parallel, func(ctx context.Context, id int, _ *condition) (verdict, error) {
		return judge(ctx, b, id, tests)
	})
}

// mapParallel returns the result of f for each item. It stops at the first error.
func mapParallel[T, R any](ctx context.Context, items []T, parallel int, f func(context.Context, int, T) (R, error)) ([]R, error) {
	results := make([]R, len(items))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallel)
	for i, item := range items {
		group.Go(func() (err error) {
			results[i], err = f(ctx, i, item)
			return err
		})
	}
	return results, group.Wait()
}

// subtestLine matches the start of a subtest. It omits deeper levels, and the number that a repeated name gets.
var subtestLine = regexp.MustCompile(`(?m)^=== RUN +\w+/([^/\n]+?)(?:#\d+)?(?:/.*)?$`)

// profileTest runs a test with all conditions enabled, and then each of its subtests if that is worth the time.
func profileTest(ctx context.Context, b binary, name string) (profile, error) {
	test, r, err := record(ctx, b, name, runPattern(name))
	if err != nil {
		return profile{}, err
	}
	if !r.passed {
		return profile{}, fmt.Errorf("%s fails although no condition is disabled:\n%s", name, r.output)
	}
	if test.cpu < splitTime || len(test.deciding) < splitConditions {
		return test, nil
	}
	var names []string
	for _, m := range subtestLine.FindAllStringSubmatch(r.output, -1) {
		names = append(names, m[1])
	}
	slices.Sort(names)
	var subtests []profile
	var cpu time.Duration
	for _, subname := range slices.Compact(names) {
		subtest, r, err := record(ctx, b, subname, runPattern(name, subname))
		// The subtests may depend on each other, or most of the time may be spent outside them.
		if cpu += r.cpu; err != nil || !r.passed || cpu > time.Second+4*test.cpu {
			return test, err
		}
		subtests = append(subtests, subtest)
	}
	test.subtests = subtests
	return test, nil
}

// record runs the tests that match pattern, and returns their profile.
func record(ctx context.Context, b binary, name, pattern string) (profile, result, error) {
	file, err := os.CreateTemp("", "mutations")
	if err != nil {
		return profile{}, result{}, err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	r, err := b.run(ctx, "MUTATION_RECORD="+file.Name(), originalLimit, "-test.v", "-test.run="+pattern)
	if err != nil {
		return profile{}, result{}, err
	}
	ids, err := os.ReadFile(file.Name())
	p := profile{name: name, cpu: r.cpu, deciding: map[int]bool{}}
	for text := range strings.FieldsSeq(string(ids)) {
		id, _ := strconv.Atoi(text)
		p.deciding[id] = true
	}
	return p, r, err
}

// runPattern returns the value of -test.run that selects a test, or only the given subtests of it.
func runPattern(test string, subtests ...string) string {
	if len(subtests) == 0 {
		return "^" + test + "$"
	}
	var quoted []string
	for _, name := range subtests {
		quoted = append(quoted, regexp.QuoteMeta(name))
	}
	return "^" + test + "$/^(" + strings.Join(quoted, "|") + `)(#\d+)?$`
}

// A trial is one run of a mutant.
type trial struct {
	pattern string
	cpu     time.Duration // with all conditions enabled
}

// trial returns the part of the test in which the condition id has its deciding value.
func (p profile) trial(id int) trial {
	var names []string
	var cpu time.Duration
	for _, subtest := range p.subtests {
		if subtest.deciding[id] {
			names, cpu = append(names, subtest.name), cpu+subtest.cpu
		}
	}
	return trial{runPattern(p.name, names...), cmp.Or(cpu, p.cpu)}
}

// judge disables the condition id and runs the tests that it can affect, the shortest first, until one fails.
func judge(ctx context.Context, b binary, id int, tests []profile) (verdict, error) {
	var trials []trial
	for _, test := range tests {
		if test.deciding[id] {
			trials = append(trials, test.trial(id))
		}
	}
	if len(trials) == 0 {
		return neverDeciding, nil
	}
	slices.SortFunc(trials, func(a, b trial) int { return cmp.Compare(a.cpu, b.cpu) })
	for _, t := range trials {
		r, err := b.run(ctx, "MUTATION_DISABLE="+strconv.Itoa(id), 2*time.Second+5*t.cpu, "-test.run="+t.pattern)
		if err != nil || !r.passed {
			return caught, err
		}
	}
	return unnoticed, nil
}
