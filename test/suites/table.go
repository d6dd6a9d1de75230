package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
)

// tableFile is the table of suites. Its first comment explains the keys.
const tableFile = "test/suites.yaml"

// A stage says which target runs a suite.
type stage string

const (
	stageCommit  stage = "commit"
	stageCI      stage = "ci"
	stageRelease stage = "release"
	stageChange  stage = "change"
	stageSearch  stage = "search"
	stageSubset  stage = "subset"
	stageBench   stage = "bench"
)

var stages = []stage{stageCommit, stageCI, stageRelease, stageChange, stageSearch, stageSubset, stageBench}

// A mode changes how a step runs.
type mode string

const (
	modeShort    mode = "short"
	modeRace     mode = "race"
	modeEpoll    mode = "epoll"
	modeMemory   mode = "memory"
	modeParallel mode = "parallel"
)

var modes = []mode{modeShort, modeRace, modeEpoll, modeMemory, modeParallel}

// A suite is one row of the table.
type suite struct {
	Name    string
	Part    string
	About   string
	Stage   stage
	Takes   time.Duration
	Needs   string
	Folders patterns
	Uses    patterns
	Draw    []string
	Steps   []step
}

// A step is one command of a suite: either go test or a line for the shell.
type step struct {
	Test       patterns
	Shell      string
	With       []mode
	Run, Skip  string
	Flags, Env string
	Repeats    string
}

func (s step) has(m mode) bool { return slices.Contains(s.With, m) }

// drawnValue stands in a step for the value that the suite has drawn.
const drawnValue = "$DRAWN"

func (s step) text() string { return strings.Join([]string{s.Shell, s.Flags, s.Env}, " ") }

func (s step) drawn() bool { return strings.Contains(s.text(), drawnValue) }

// runs reports whether the step runs t, or some of its subtests.
func (s step) runs(t *test) bool {
	if !s.Test.match(t.dir) {
		return false
	}
	if t.long && s.has(modeShort) {
		return false
	}
	if !t.builtWith(s.has(modeRace)) {
		return false
	}
	if s.Skip != "" && regexp.MustCompile(s.Skip).MatchString(t.name) {
		return false
	}
	topLevel, _, _ := strings.Cut(s.Run, "/")
	return regexp.MustCompile(topLevel).MatchString(t.name)
}

func (s step) validate() error {
	if (s.Test == "") == (s.Shell == "") {
		return errors.New("a step needs either test or shell")
	}
	for _, m := range s.With {
		if !slices.Contains(modes, m) {
			return fmt.Errorf("with: got %q, want one of %v", m, modes)
		}
	}
	topLevel, _, _ := strings.Cut(s.Run, "/")
	_, badRun := regexp.Compile(topLevel)
	_, badSkip := regexp.Compile(s.Skip)
	return errors.Join(badRun, badSkip)
}

// patterns is a list of paths, separated by spaces. A path that ends in "..." includes everything below it, and
// one that begins with "-" is an exception.
type patterns string

// match reports whether the list includes one of the paths, and excepts none of them.
func (p patterns) match(paths ...string) (included bool) {
	for pattern := range strings.FieldsSeq(string(p)) {
		pattern, exception := strings.CutPrefix(pattern, "-")
		prefix, recursive := strings.CutSuffix(pattern, "...")
		for _, path := range paths {
			below := recursive && strings.HasPrefix(path+"/", prefix)
			if path != pattern && !below {
				continue
			}
			if exception {
				return false
			}
			included = true
		}
	}
	return included
}

func readTable() ([]suite, error) {
	text, err := os.ReadFile(tableFile)
	if err != nil {
		return nil, fmt.Errorf("read the table of suites: %w", err)
	}
	return parseTable(text)
}

// parseTable replaces each $name in the table by the value from its section "names".
func parseTable(text []byte) ([]suite, error) {
	var table struct {
		Names  map[string]string
		Suites []suite
	}
	if err := yaml.UnmarshalWithOptions(text, &table, yaml.Strict()); err != nil {
		return nil, fmt.Errorf("%s: %w", tableFile, err)
	}
	for i := range table.Suites {
		s := &table.Suites[i]
		if err := s.complete(table.Names); err != nil {
			return nil, fmt.Errorf("%s: suite %q: %w", tableFile, s.Name, err)
		}
	}
	return table.Suites, nil
}

var nameReference = regexp.MustCompile(`\$[a-z_]+`)

// complete fills in the default and the names of a suite, and validates it.
func (s *suite) complete(names map[string]string) (err error) {
	if s.About == "" || s.Takes <= 0 || len(s.Steps) == 0 {
		return errors.New("about, takes and steps are required")
	}
	if !slices.Contains(stages, s.Stage) {
		return fmt.Errorf("stage: got %q, want one of %v", s.Stage, stages)
	}
	expand := func(text string) string {
		return nameReference.ReplaceAllStringFunc(text, func(reference string) string {
			value, ok := names[reference[1:]]
			if !ok {
				err = errors.Join(err, fmt.Errorf("%s is not defined under names", reference))
			}
			return value
		})
	}
	if drawn := slices.ContainsFunc(s.Steps, step.drawn); drawn != (len(s.Draw) > 0) {
		return fmt.Errorf("a suite needs both draw and a step with %s, or neither", drawnValue)
	}
	s.Part, s.Folders = cmp.Or(s.Part, s.Name), patterns(expand(string(s.Folders)))
	s.Uses = patterns(expand(string(s.Uses)))
	for i := range s.Steps {
		step := &s.Steps[i]
		step.Test, step.Run, step.Skip = patterns(expand(string(step.Test))), expand(step.Run), expand(step.Skip)
		err = errors.Join(err, step.validate())
	}
	return err
}

// named returns the suites that have one of the names as their own, their part's or their stage's, in the order of
// the names. Without names, it returns all suites.
func named(table []suite, names []string) (chosen []suite, err error) {
	if len(names) == 0 {
		return table, nil
	}
	seen := map[string]bool{}
	for _, name := range names {
		known := false
		for _, s := range table {
			if !slices.Contains([]string{s.Name, s.Part, string(s.Stage)}, name) {
				continue
			}
			if !seen[s.Name] {
				chosen = append(chosen, s)
			}
			known, seen[s.Name] = true, true
		}
		if !known {
			return nil, fmt.Errorf("there is no suite %q; make suites lists them", name)
		}
	}
	return chosen, nil
}
