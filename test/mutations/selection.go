package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"
)

const (
	// noEffectFile lists the conditions that have no effect but must stay.
	noEffectFile = "test/mutations/no_effect.yaml"
	// pureListFile has the patterns of all pure files.
	pureListFile = "internal/archtest/imports_test.go"
)

// safetyPattern matches the entries of pureListFile that the suite covers, so it includes a new pure package below failover.
var safetyPattern = regexp.MustCompile(`(?m)^\t"((?:internal/cluster/|internal/joining/founding/|watchdog/takeover/|failover/[^"]*)\*\.go)":`)

// safetyFiles returns the files that the suite covers by default.
func safetyFiles() ([]string, error) {
	list, err := os.ReadFile(pureListFile)
	if err != nil {
		return nil, err
	}
	var files []string
	for _, m := range safetyPattern.FindAllStringSubmatch(string(list), -1) {
		files = append(files, productFiles(m[1])...)
	}
	return files, nil
}

// productFiles returns the files that match pattern, except tests.
func productFiles(pattern string) []string {
	files, _ := filepath.Glob(pattern) // a malformed pattern matches nothing, which the callers report
	return slices.DeleteFunc(files, func(file string) bool { return strings.HasSuffix(file, "_test.go") })
}

// selectFiles returns the files that paths name. A package stands for its safety files, or for all files if it has none.
func selectFiles(paths []string) ([]string, error) {
	safety, err := safetyFiles()
	if err != nil || len(paths) == 0 {
		return safety, err
	}
	var files []string
	for _, name := range paths {
		name = path.Clean(name)
		named := slices.DeleteFunc(slices.Clone(safety), func(file string) bool { return path.Dir(file) != name })
		if strings.HasSuffix(name, ".go") {
			named = productFiles(name)
		} else if len(named) == 0 {
			named = productFiles(name + "/*.go")
		}
		if len(named) == 0 || !filepath.IsLocal(name) {
			return nil, fmt.Errorf("%s is no package or source file; give a path relative to the top directory, after the flags", name)
		}
		files = append(files, named...)
	}
	return files, nil
}

// selectConditions returns the conditions that o.paths and o.base select, ordered by file and position.
func selectConditions(o options) ([]*condition, error) {
	files, err := selectFiles(o.paths)
	if err != nil {
		return nil, err
	}
	slices.Sort(files)
	conditions, err := parseFiles(slices.Compact(files))
	if err != nil || o.base == "" {
		return conditions, err
	}
	changed, err := changedLines(o.base)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(conditions, func(c *condition) bool {
		return !slices.ContainsFunc(changed[c.file], func(r lineRange) bool { return r.first <= c.lastLine && c.firstLine <= r.last })
	}), nil
}

func parseFiles(files []string) ([]*condition, error) {
	var conditions []*condition
	for _, file := range files {
		found, err := parseConditions(file)
		if err != nil {
			return nil, err
		}
		conditions = append(conditions, found...)
	}
	return conditions, nil
}

// draw returns count of the conditions, in their original order.
func draw(conditions []*condition, count int, seed uint64) []*condition {
	var drawn []*condition
	for _, i := range slices.Sorted(slices.Values(rand.New(rand.NewPCG(seed, 0)).Perm(len(conditions))[:count])) {
		drawn = append(drawn, conditions[i])
	}
	return drawn
}

type lineRange struct{ first, last int }

// diffHeader matches the new name of a file, or the first new line of a hunk and the number of its new lines.
var diffHeader = regexp.MustCompile(`(?m)^\+\+\+ b/(.+)$|^@@ \S+ \+(\d+)(?:,(\d+))? @@`)

// changedLines returns the lines of the working tree that differ from the commit base, by file. The lines of a renamed
// file count only if they have changed, and all lines of an untracked file count.
func changedLines(base string) (map[string][]lineRange, error) {
	diff, err := git("diff", "--find-renames=30%", "-l0", "--unified=0", "--ignore-all-space", "--no-color", "--no-ext-diff",
		"--dst-prefix=b/", "--end-of-options", base, "--", "*.go", ":!*_test.go")
	if err != nil {
		return nil, err
	}
	changed := map[string][]lineRange{}
	var file string
	for _, m := range diffHeader.FindAllStringSubmatch(diff, -1) {
		file = cmp.Or(m[1], file)
		first, _ := strconv.Atoi(m[2])
		count, _ := strconv.Atoi(cmp.Or(m[3], "1"))
		if m[1] == "" && count > 0 {
			changed[file] = append(changed[file], lineRange{first, first + count - 1})
		}
	}
	untracked, err := git("ls-files", "--others", "--exclude-standard", "--", "*.go")
	for file := range strings.FieldsSeq(untracked) {
		changed[file] = []lineRange{{1, 1 << 30}}
	}
	return changed, err
}

func git(args ...string) (string, error) {
	var messages strings.Builder
	cmd := exec.Command("git", args...)
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, strings.TrimSpace(messages.String()))
	}
	return string(out), nil
}

// readNoEffect returns the conditions of noEffectFile. It fails if an entry has no argument or matches no condition.
func readNoEffect() (map[key]bool, error) {
	text, err := os.ReadFile(noEffectFile)
	if err != nil {
		return nil, err
	}
	var entries []struct {
		Key      key    `yaml:",inline"`
		Argument string `yaml:"argument"`
	}
	if err := yaml.UnmarshalWithOptions(text, &entries, yaml.Strict()); err != nil {
		return nil, fmt.Errorf("read %s: %w", noEffectFile, err)
	}
	listed := map[key]bool{}
	packages := map[string][]*condition{}
	for _, e := range entries {
		k := e.Key
		if packages[k.Package] == nil {
			if packages[k.Package], err = parseFiles(productFiles(k.Package + "/*.go")); err != nil {
				return nil, err
			}
		}
		if !slices.ContainsFunc(packages[k.Package], func(c *condition) bool { return c.key == k }) {
			return nil, fmt.Errorf("%s: %s in package %s has no operand `%s` in `%s`; remove the entry, or check its argument and update it",
				noEffectFile, k.Function, k.Package, k.Operand, k.Condition)
		}
		if e.Argument == "" || listed[k] {
			return nil, fmt.Errorf("%s: `%s` in %s needs exactly one entry, with an argument", noEffectFile, k.Operand, k.Function)
		}
		listed[k] = true
	}
	return listed, nil
}
