package main

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// steps returns the steps that repeat no other suite of the run.
func (j job) steps() []step {
	return slices.DeleteFunc(slices.Clone(j.Steps), func(s step) bool { return j.companions[s.Repeats] })
}

// drawn returns the values of the job's draw that this run uses.
func (r *runner) drawn(j job) []string {
	if r.allDraws || len(j.Draw) == 0 {
		return j.Draw
	}
	return []string{j.Draw[rand.New(rand.NewPCG(uint64(r.seed), 0)).IntN(len(j.Draw))]}
}

// commands returns the command lines of a job, in groups that run at the same time.
func (r *runner) commands(j job) (groups [][]string) {
	if j.Needs != "" {
		groups = append(groups, []string{"make -s -j1 " + j.Needs})
	}
	if r.cover != nil { // One run of the binary records all statements, including those that no test links.
		groups = append(groups, []string{"make -s build; bin/pgproxy version"})
	}
	lastIsParallel := false
	for _, s := range j.steps() {
		line, values := r.command(j, s), []string{""}
		if line == "" {
			continue
		}
		if s.drawn() {
			values = r.drawn(j)
		}
		for _, value := range values {
			if !lastIsParallel || !s.has(modeParallel) {
				groups = append(groups, nil)
			}
			last := &groups[len(groups)-1]
			*last, lastIsParallel = append(*last, strings.ReplaceAll(line, drawnValue, value)), s.has(modeParallel)
		}
	}
	return groups
}

// command returns the command line of a step, or "" if the job needs nothing of it.
func (r *runner) command(j job, s step) string {
	variables := s.Env
	if s.has(modeMemory) {
		variables = strings.TrimSpace(variables + ` TMPDIR="$(scripts/temporary-directory.sh)"`)
	}
	var command []string
	if s.Shell == "" {
		command = r.goTest(j, s)
	} else if j.only == nil {
		command = []string{s.Shell}
	}
	if command == nil {
		return ""
	}
	if s.Shell != "" && variables != "" {
		// An assignment would apply only to the first command of a list, and is a syntax error before a loop.
		variables = "export " + variables + ";"
	}
	words := append([]string{variables}, command...)
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " ")
}

// goTest returns the words of the command that runs the tests of a step, or nil if the job has none of them.
func (r *runner) goTest(j job, s step) []string {
	dirs, run := r.tree.selection(s, j.only)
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
	} else if j.Stage == stageBench { // secondtry would hide the figures.
		program = "go test -v"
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
