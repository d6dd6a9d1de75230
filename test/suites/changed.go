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
		readers, tested := t.readers(base, file), false
		for _, s := range table {
			if s.tests(file, t.owner(file)) {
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
			jobs = append(jobs, job{s, only})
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
	return test.uses(t.packages[test.dir].declarations, func(d *declaration) bool {
		return slices.Contains(d.mentions, ".Long") || slices.Contains(d.mentions, ".Short")
	})
}

// readers returns the tests that a changed file concerns directly. For a file of the product, these are only the
// tests of its own package: nearly all others import it, so the table's folders decide on them.
func (t *tree) readers(base, file string) map[*test]bool {
	owner := t.owner(file)
	switch {
	case isPage(file):
		// The tests of this package name pages only as examples.
		return t.testsUsing(func(d *declaration) bool { return d.reads(file) && path.Dir(d.file) != "test/suites" })
	case isTestFile(file) && t.moduleOf(owner) == ".": // Lint compiles the other tests, but not in a nested module.
		return t.editedTests(base, file)
	case support.match(owner):
		users := t.users(owner)
		return t.testsWhere(func(test *test) bool { return users[test.dir] })
	default:
		return t.testsWhere(func(test *test) bool { return test.dir == owner })
	}
}

// editedTests returns the tests that use a new or changed declaration of a test file.
func (t *tree) editedTests(base, file string) map[*test]bool {
	source, _ := output("git", "show", base+":"+file) // A new file has no earlier version.
	before, _ := declarationsOf(file, source)
	tests := map[*test]bool{}
	p := t.packages[path.Dir(file)]
	if p == nil {
		return tests
	}
	for _, d := range p.declarations {
		same := func(old *declaration) bool { return old.text == d.text && reflect.DeepEqual(old.build, d.build) }
		if d.file != file || slices.ContainsFunc(before, same) {
			continue
		}
		users := t.testsUsing(func(other *declaration) bool { return other == d })
		if len(users) == 0 { // The names do not show every use, such as one through export_test.go.
			users = t.testsWhere(func(test *test) bool { return test.dir == path.Dir(file) })
		}
		maps.Copy(tests, users)
	}
	return tests
}

func (t *tree) testsUsing(wanted func(*declaration) bool) map[*test]bool {
	has := map[string]bool{}
	for dir, p := range t.packages {
		has[dir] = slices.ContainsFunc(p.declarations, wanted)
	}
	return t.testsWhere(func(test *test) bool { return has[test.dir] && test.uses(t.packages[test.dir].declarations, wanted) })
}
