package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// An event is one line of output from go test -json. See go doc test2json.
type event struct {
	Action, Package, Test, Output, Key, Value string
}

// A result collects the outcomes of one run of go test.
type result struct {
	passed  []string
	late    []lateTest
	skipped map[string][]string // names of skipped tests, by reason

	out    io.Writer
	output map[[2]string]*strings.Builder // buffered output of each running package and test
}

// goTest runs go test. It prints the usual non-verbose output, plus the output of tests that missed a time
// limit. If another is true, such tests are marked for a retry instead of failing.
func goTest(out io.Writer, args []string, another bool) (*result, error) {
	r := &result{out: out, skipped: map[string][]string{}, output: map[[2]string]*strings.Builder{}}
	cmd := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), late.Variable+"="), os.Stderr
	if another {
		cmd.Env = append(cmd.Env, late.Variable+"=1")
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return r, err
	}
	if err := cmd.Start(); err != nil {
		return r, err
	}
	lines := bufio.NewReader(stdout)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil {
			r.add(e)
		} else {
			fmt.Fprintf(out, "%s", line)
		}
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return r, errors.Join(err, cmd.Wait())
		}
	}
}

func (r *result) add(e event) {
	key := [2]string{e.Package, e.Test}
	text := r.output[key]
	if text == nil {
		text = &strings.Builder{}
		r.output[key] = text
	}
	isLate := slices.ContainsFunc(r.late, func(t lateTest) bool { return t.pkg == e.Package && t.name == e.Test })
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if strings.HasPrefix(e.Output, suitelock.Prefix) { // The user needs this line during the wait.
			fmt.Fprintf(r.out, "%s: %s", path.Base(e.Package), e.Output)
		} else if !strings.HasPrefix(e.Output, "=== ") { // Drop the progress lines of -v.
			text.WriteString(e.Output)
		}
	case "attr":
		if e.Key == late.Attribute {
			// The retry of a test includes its subtests, which may depend on each other.
			r.late = slices.DeleteFunc(r.late, func(t lateTest) bool { return t.pkg == e.Package && strings.HasPrefix(t.name, e.Test+"/") })
			r.late = append(r.late, lateTest{e.Package, e.Test, e.Value})
		}
	case "fail":
		if e.Test == "" { // First print the tests that did not finish, for example after a panic.
			for _, k := range slices.SortedFunc(maps.Keys(r.output), func(a, b [2]string) int { return strings.Compare(b[1], a[1]) }) {
				if k[0] == e.Package && k != key {
					fmt.Fprint(r.out, r.output[k])
					delete(r.output, k)
				}
			}
		}
		fmt.Fprint(r.out, text)
		delete(r.output, key)
	case "pass", "skip":
		switch {
		case e.Test == "":
			for line := range strings.Lines(text.String()) {
				if strings.HasPrefix(line, "ok ") || strings.HasPrefix(line, "? ") {
					fmt.Fprint(r.out, line)
				}
			}
		case isLate:
			fmt.Fprint(r.out, strings.Replace(text.String(), "--- SKIP", "--- LATE", 1))
		case e.Action == "skip":
			why := reason(text.String())
			r.skipped[why] = append(r.skipped[why], path.Base(e.Package)+"."+e.Test)
		default:
			r.passed = append(r.passed, e.Test)
		}
		delete(r.output, key)
	}
}

var logged = regexp.MustCompile(`(?m)^ +\S+\.go:\d+: (.*)$`)

// reason returns the last message that a skipped test logged.
func reason(output string) string {
	if all := logged.FindAllStringSubmatch(output, -1); len(all) > 0 {
		return all[len(all)-1][1]
	}
	return "no reason given"
}
