// Command secondtry runs go test and retries, one at a time, the tests that missed a time limit (see package
// late). Tests that pass on the retry are listed at the end and appended to bin/second-try. Any other failure
// fails the run without a retry.
//
//	go run ./test/secondtry [flags of go test] ./package...
//
// It prints the output of go test, followed by the skipped tests.
package main

import (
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
)

func main() {
	if err := run(os.Args[1:], "bin", os.Stdout); err != nil {
		// After an ExitError, go test has already printed the failure.
		if _, failed := errors.AsType[*exec.ExitError](err); !failed {
			fmt.Fprintln(os.Stderr, "secondtry:", err)
		}
		os.Exit(1)
	}
}

// run runs go test with args and retries late tests. It appends those that pass on the retry to the list in
// dir.
func run(args []string, dir string, out io.Writer) error {
	first, err := goTest(out, args, true)
	for _, why := range slices.Sorted(maps.Keys(first.skipped)) {
		fmt.Fprintf(out, "skipped (%s): %s\n", why, strings.Join(first.skipped[why], ", "))
	}
	for _, t := range first.late {
		fmt.Fprintf(out, "late: %s: %s\n", t, t.why)
	}
	if err != nil {
		return err
	}
	flags := slices.DeleteFunc(slices.Clone(args), isPackage)
	for _, t := range first.late {
		fmt.Fprintf(out, "second try, alone: %s\n", t)
		again, err := goTest(out, slices.Concat([]string{t.pkg}, flags, []string{"-run", pattern(t.name), "-p", "1", "-parallel", "1"}), false)
		if err != nil {
			return err
		}
		if !slices.Contains(again.passed, t.name) {
			return fmt.Errorf("%s did not run at the second try", t)
		}
		if err := late.Passed(dir, t.String(), errors.New(t.why)); err != nil {
			return err
		}
	}
	if len(first.late) > 0 {
		fmt.Fprintln(out, "passed at the second try:")
	}
	for _, t := range first.late {
		fmt.Fprintf(out, "  %s: %s\n", t, t.why)
	}
	return nil
}

// isPackage reports whether arg names a package rather than a flag or a flag's value.
func isPackage(arg string) bool {
	return strings.HasPrefix(arg, "./") || strings.HasPrefix(arg, "github.com/")
}

// pattern returns the -run pattern that selects exactly one test or subtest.
func pattern(test string) string {
	levels := strings.Split(test, "/")
	for i, name := range levels {
		levels[i] = "^" + regexp.QuoteMeta(name) + "$"
	}
	return strings.Join(levels, "/")
}

// A lateTest is a test that missed a time limit.
type lateTest struct{ pkg, name, why string }

func (t lateTest) String() string { return path.Base(t.pkg) + "." + t.name }
