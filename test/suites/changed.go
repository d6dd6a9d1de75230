package main

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"
)

// A job is a suite, or some of its tests.
type job struct {
	suite
	only map[*test]bool // If it is nil, the whole suite runs.
	// companions has the other suites of the run. The job leaves out the steps that repeat one of them.
	companions map[string]bool
}

// changedFiles returns the files that differ from the commit base, including new ones that git does not know.
func changedFiles(base string) ([]string, error) {
	tracked, err := gitFiles("diff", "--name-only", "--no-renames", "-z", "--end-of-options", base, "--")
	if err != nil {
		return nil, fmt.Errorf("compare with %q: %w", base, err)
	}
	untracked, err := gitFiles("ls-files", "-z", "--others", "--exclude-standard")
	return append(tracked, untracked...), err
}

// concerned returns the jobs that test the changed files, shortest first, and the files that no suite tests.
func (t *tree) concerned(table []suite, base string, files []string) (jobs []job, untested []string) {
	whole, some := editedSuites(table, base), map[string]map[*test]bool{}
	members := map[string]map[*test]bool{}
	for _, s := range table {
		members[s.Name], some[s.Name] = t.testsIn(s), map[*test]bool{}
	}
	for _, file := range files {
		changed := t.changedDeclarations(base, file)
		readers, tested := t.readers(file, changed), false
		for _, s := range table {
			if s.tests(file, t.owner(file)) || t.programsUse(s, file, changed) {
				whole[s.Name], tested = true, true
			}
			for test := range readers {
				if !members[s.Name][test] {
					continue
				}
				some[s.Name][test], tested = true, true
				// A page is the same in every suite, so the first one that runs the whole test is enough.
				if isPage(file) && !t.shortens(s, test) {
					delete(readers, test)
				}
			}
		}
		if !tested {
			untested = append(untested, file)
		}
	}
	for _, s := range table {
		if whole[s.Name] {
			jobs = append(jobs, job{suite: s})
		} else if only := some[s.Name]; len(only) > 0 {
			share := s.Takes * time.Duration(len(only)) / time.Duration(len(members[s.Name]))
			s.Takes = max(share, 10*time.Second).Round(10 * time.Second)
			jobs = append(jobs, job{suite: s, only: only})
		}
	}
	slices.SortStableFunc(jobs, func(a, b job) int { return cmp.Compare(a.Takes, b.Takes) })
	return jobs, untested
}

// editedSuites returns the suites whose commands are new or differ from those at the commit base.
func editedSuites(table []suite, base string) map[string]bool {
	edited := map[string]bool{}
	text, err := output("git", "show", base+":"+tableFile)
	if err != nil {
		return edited // That commit has no table.
	}
	before, _ := parseTable([]byte(text)) // If it is invalid, every suite counts as new.
	for _, s := range table {
		edited[s.Name] = !slices.ContainsFunc(before, func(old suite) bool { return old.Needs == s.Needs && reflect.DeepEqual(old.Steps, s.Steps) })
	}
	return edited
}

func isPage(file string) bool { return path.Ext(file) == ".md" && !isTestdata(file) }

// tests reports whether the suite's folders have a file, which belongs to the package owner. The folder of a
// package does not stand for its tests, its testdata or its Markdown files.
func (s suite) tests(file, owner string) bool {
	folders := strings.Fields(string(s.Folders))
	switch {
	case slices.Contains(folders, "*"+path.Ext(file)):
		return true
	case isTestFile(file), isPage(file):
		return false
	case isTestdata(file):
		return slices.ContainsFunc(folders, func(folder string) bool { return isTestdata(folder) && patterns(folder).match(file) })
	default:
		return s.Folders.match(file, owner)
	}
}

func (t *tree) testsIn(s suite) map[*test]bool {
	return t.testsWhere(func(test *test) bool {
		return slices.ContainsFunc(s.Steps, func(step step) bool { return step.runs(test) })
	})
}

func (t *tree) testsWhere(wanted func(*test) bool) map[*test]bool {
	tests := map[*test]bool{}
	for _, test := range t.tests {
		if wanted(test) {
			tests[test] = true
		}
	}
	return tests
}

// shortens reports whether the suite runs a test only with -short, although that flag may leave out some of it.
func (t *tree) shortens(s suite, test *test) bool {
	if slices.ContainsFunc(s.Steps, func(step step) bool { return step.runs(test) && !step.has(modeShort) }) {
		return false
	}
	return slices.ContainsFunc(t.used(test), func(d *declaration) bool {
		return isTestFile(d.file) && (slices.Contains(d.mentions, ".Long") || slices.Contains(d.mentions, ".Short"))
	})
}

// readers returns the tests that a changed file concerns directly. For a file of the product, these are only the
// tests of its own package: nearly all others import it, so the table's folders decide on them.
func (t *tree) readers(file string, changed []*declaration) map[*test]bool {
	owner := t.owner(file)
	switch {
	case isPage(file):
		return t.testsUsing(func(d *declaration) bool { return d.reads(file) })
	case isTestFile(file) && t.moduleOf(owner) == ".": // Lint compiles the other tests, but not in a nested module.
		return t.editedTests(owner, changed)
	case isRigSource(file) && t.moduleOf(owner) == ".":
		return t.testsUsing(func(d *declaration) bool { return slices.Contains(changed, d) })
	case support.match(owner):
		return t.testsWhere(func(test *test) bool { return t.linkage(test.dir).dirs[owner] })
	default:
		return t.testsWhere(func(test *test) bool { return test.dir == owner })
	}
}

// changedDeclarations returns the declarations of a test file or a rig that are new, or differ from the commit base.
// If one is gone that needed no mention, all those of its package count as changed.
func (t *tree) changedDeclarations(base, file string) (changed []*declaration) {
	p := t.packages[path.Dir(file)]
	if p == nil || !isTestFile(file) && !isRigSource(file) {
		return nil
	}
	source, _ := output("git", "show", base+":"+file) // A new file has no earlier version.
	before, _ := declarationsOf(file, source)
	now := p.rig
	if isTestFile(file) {
		now = p.declarations
	}
	for _, old := range before {
		successor := func(d *declaration) bool { return d.names[0] == old.names[0] && d.receiver == old.receiver }
		if t.implicit(old) && !slices.ContainsFunc(now, successor) {
			return now
		}
	}
	for _, d := range now {
		if d.file == file && !slices.ContainsFunc(before, d.equal) {
			changed = append(changed, d)
		}
	}
	return changed
}

// editedTests returns the tests that use one of the changed declarations in the test files of dir.
func (t *tree) editedTests(dir string, changed []*declaration) map[*test]bool {
	tests := map[*test]bool{}
	for _, d := range changed {
		users := t.testsUsing(func(other *declaration) bool { return other == d })
		if len(users) == 0 { // The names do not show every use, such as one through export_test.go.
			users = t.testsWhere(func(test *test) bool { return test.dir == dir })
		}
		maps.Copy(tests, users)
	}
	return tests
}

// programsUse reports whether a program that the suite starts uses a changed declaration or another file of a rig.
func (t *tree) programsUse(s suite, file string, changed []*declaration) bool {
	if isTestFile(file) || isPage(file) || !support.match(t.owner(file)) {
		return false
	}
	for dir := range t.packages {
		if !s.Uses.match(dir) {
			continue
		}
		l := t.linkage(dir)
		reached := l.reach(dir + ".main")
		if !slices.ContainsFunc(reached, func(d *declaration) bool { return d.names[0] == dir+".main" }) {
			continue
		}
		isChanged := func(d *declaration) bool { return slices.Contains(changed, d) }
		if slices.ContainsFunc(reached, isChanged) || !isRigSource(file) && l.dirs[t.owner(file)] {
			return true
		}
	}
	return false
}
