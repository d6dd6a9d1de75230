package main

import (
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
	ch, err := readChanges(o.base)
	return slices.DeleteFunc(conditions, func(c *condition) bool { return !ch.affect(c) }), err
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

// changes holds the differences between a commit and the working tree.
type changes struct {
	added     map[string]map[int]string // the text of the new lines, by file and line number
	removed   map[string][]string       // the files that have lost a line, by its text
	untracked []string
}

// diffLine matches the new name of a file, the first new line of a hunk, or an added or removed line.
var diffLine = regexp.MustCompile(`(?m)^diff --git \S+ b/(.+)$|^@@ \S+ \+(\d+)|^([-+])(.*)$`)

// readChanges compares the working tree with the commit base. It follows renamed files.
func readChanges(base string) (changes, error) {
	diff, err := git("diff", "--find-renames", "-l0", "--unified=0", "--ignore-all-space", "--no-color", "--no-ext-diff",
		"--dst-prefix=b/", "--end-of-options", base, "--", "*.go", ":!*_test.go")
	if err != nil {
		return changes{}, err
	}
	untracked, err := git("ls-files", "--others", "--exclude-standard", "--", "*.go")
	ch := changes{map[string]map[int]string{}, map[string][]string{}, strings.Fields(untracked)}
	var file string
	var line int
	var inHunk bool
	for _, m := range diffLine.FindAllStringSubmatch(diff, -1) {
		switch text := strings.TrimSpace(m[4]); {
		case m[1] != "":
			file, inHunk = m[1], false
			ch.added[file] = map[int]string{}
		case m[2] != "":
			line, _ = strconv.Atoi(m[2])
			inHunk = true
		case inHunk && m[3] == "+":
			ch.added[file][line] = text
			line++
		case inHunk:
			ch.removed[text] = append(ch.removed[text], file)
		}
	}
	return ch, err
}

// affect reports whether a line of the whole expression of c is new. A line that has moved from another file is not.
func (ch changes) affect(c *condition) bool {
	for line := c.firstLine; line <= c.lastLine; line++ {
		text, added := ch.added[c.file][line]
		moved := slices.ContainsFunc(ch.removed[text], func(file string) bool { return file != c.file })
		if added && !moved {
			return true
		}
	}
	return slices.Contains(ch.untracked, c.file)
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
