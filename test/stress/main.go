// Command stress repeats the tests that a change has added or edited, while it keeps the CPUs busy. It stops at the
// first failure. Run it in the top directory of the repository.
//
//	go run ./test/stress -base main -count 50
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// cgoPackage is the only package whose tests need cgo.
const cgoPackage = "lb/pgquerytest"

type options struct {
	count, load int
	limit       time.Duration
}

func main() {
	var o options
	base := flag.String("base", "main", "revision from which the change has branched")
	flag.IntVar(&o.count, "count", 20, "number of runs of each package's tests")
	flag.DurationVar(&o.limit, "for", 5*time.Minute, "time after which no further run of a package begins")
	flag.IntVar(&o.load, "load", runtime.NumCPU(), "number of busy threads")
	flag.Parse()
	if err := run(context.Background(), *base, o); err != nil {
		fmt.Fprintln(os.Stderr, "stress:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, base string, o options) error {
	if o.count < 1 || o.load < 0 || flag.NArg() > 0 {
		return errors.New("-count must be at least 1, -load must not be negative, and no argument may follow the flags")
	}
	tests, err := changedTests(base)
	if err != nil {
		return err
	}
	if len(tests) == 0 {
		fmt.Printf("No test function was added or edited since %s, so nothing ran. -base selects another revision.\n", base)
		return nil
	}
	unlock, err := suitelock.Acquire(ctx) // the load would starve the clusters of other suites
	if err != nil {
		return err
	}
	defer unlock()
	for _, dir := range slices.Sorted(maps.Keys(tests)) {
		fmt.Printf("%s: %s\n", dir, strings.Join(tests[dir], " "))
		if err := repeat(ctx, dir, tests[dir], o); err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
	}
	return nil
}

// repeat compiles the package in dir, and then runs the named tests under load.
func repeat(ctx context.Context, dir string, names []string, o options) error {
	tmp, err := os.MkdirTemp("", "pgproxy-stress-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	binary := filepath.Join(tmp, filepath.Base(dir)+".test")
	compile := exec.CommandContext(ctx, "go", "test", "-C", dir, "-c", "-vet=off", "-o", binary)
	if dir == cgoPackage {
		compile.Env = append(os.Environ(), "CGO_ENABLED=1")
	}
	if out, err := compile.CombinedOutput(); err != nil {
		return fmt.Errorf("compile the tests: %w\n%s", err, out)
	}

	defer startLoad(ctx, o.load)()
	runs := 0
	for began := time.Now(); runs == 0 || runs < o.count && time.Since(began) < o.limit; runs++ {
		cmd := exec.CommandContext(ctx, binary, "-test.v", "-test.timeout=30m", "-test.run=^("+strings.Join(names, "|")+")$")
		cmd.Dir, cmd.WaitDelay = dir, time.Minute
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("run %d: %w\n%s", runs+1, err, out)
		}
		for _, name := range names {
			if runs == 0 && !strings.Contains(string(out), "--- PASS: "+name+" ") {
				fmt.Printf("  %s did not run: it was skipped, or a build constraint excludes it\n", name)
			}
		}
	}
	fmt.Printf("  %d runs passed\n", runs)
	return nil
}

// startLoad keeps n threads busy until stop is called. They belong to this process, so they cannot outlive it.
func startLoad(ctx context.Context, n int) (stop func()) {
	runtime.GOMAXPROCS(n + 1)
	ctx, cancel := context.WithCancel(ctx)
	var busy sync.WaitGroup
	for range n {
		busy.Go(func() {
			for ctx.Err() == nil {
			}
		})
	}
	return func() { cancel(); busy.Wait() }
}
