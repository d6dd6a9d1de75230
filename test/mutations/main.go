// Command mutations disables one condition at a time in the packages that make the safety decisions, and lists the
// conditions whose absence the package's own short tests do not notice. Run it in the top directory of the repository.
//
//	go run ./test/mutations -seed 7                      # 100 drawn conditions
//	go run ./test/mutations failover/decide_max_loss.go  # all conditions of files or packages
//	go run ./test/mutations -base main                   # all conditions on changed lines
//
// docs/dev/testing.md explains the output.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/signal"
	"path"
	"runtime"
	"slices"
	"syscall"
	"time"
)

const (
	defaultCount    = 100
	requiredPercent = 90
)

type options struct {
	paths    []string // files and packages; if empty, the safety packages
	base     string   // if not empty, only lines that have changed since this commit count
	count    int      // the number of conditions to draw, or 0 for all
	seed     uint64
	parallel int
}

func main() {
	var o options
	flag.StringVar(&o.base, "base", "", "disable only the conditions on lines that have changed since this `commit`")
	flag.IntVar(&o.count, "count", -1, "number of conditions to draw, or 0 for all; -1 means all with paths or -base, and otherwise 100")
	flag.Uint64Var(&o.seed, "seed", 0, "seed of the draw, or 0 for a new one")
	flag.IntVar(&o.parallel, "parallel", runtime.GOMAXPROCS(0), "number of test processes at a time")
	flag.Parse()
	o.paths, o.parallel = flag.Args(), max(o.parallel, 1)
	o.seed = cmp.Or(o.seed, 1+rand.Uint64N(1e9))
	if o.count < 0 && len(o.paths) == 0 && o.base == "" {
		o.count = defaultCount
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutations:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, out io.Writer) error {
	noEffect, err := readNoEffect()
	if err != nil {
		return err
	}
	conditions, err := selectConditions(o)
	if err != nil {
		return err
	}
	if o.count > 0 && o.count < len(conditions) {
		fmt.Fprintf(out, "Seed %d draws %d of %d conditions.\n", o.seed, o.count, len(conditions))
		conditions = draw(conditions, o.count, o.seed)
	}
	packages := map[string][]*condition{}
	for _, c := range conditions {
		packages[path.Dir(c.file)] = append(packages[path.Dir(c.file)], c)
	}

	var total tally
	for _, dir := range slices.Sorted(maps.Keys(packages)) {
		before := childrenCPUTime()
		verdicts, err := survey(ctx, dir, packages[dir], o.parallel)
		if err != nil {
			return fmt.Errorf("package %s: %w", dir, err)
		}
		var own tally
		for i, c := range packages[dir] {
			listed := noEffect[c.key]
			own.add(verdicts[i], listed)
			total.add(verdicts[i], listed)
			if listed && verdicts[i] == caught {
				fmt.Fprintf(out, "%s:%d: a test notices the absence of `%s`, so remove it from %s\n", c.file, c.line, c.Operand, noEffectFile)
			} else if !listed && verdicts[i] != caught {
				fmt.Fprintf(out, "%s:%d: %s: `%s` in `%s` (%s)\n", c.file, c.line, c.Function, c.Operand, c.Condition, verdicts[i].explain(c))
			}
		}
		fmt.Fprintf(out, "Package %s: %v; CPU time %v.\n", dir, own, (childrenCPUTime() - before).Round(time.Second))
	}
	fmt.Fprintf(out, "Total: %v.\n", total)
	return total.check()
}

// A tally counts conditions by their result.
type tally struct {
	conditions, caught, noEffect, survivors int
	refuted                                 int // caught, although listed as having no effect
}

func (t *tally) add(v verdict, listed bool) {
	t.conditions++
	switch {
	case v == caught && listed:
		t.caught++
		t.refuted++
	case v == caught:
		t.caught++
	case listed:
		t.noEffect++
	default:
		t.survivors++
	}
}

func (t tally) String() string {
	return fmt.Sprintf("%d conditions, %d caught, %d without effect, %d survivors", t.conditions, t.caught, t.noEffect, t.survivors)
}

// check returns an error if the result fails the suite.
func (t tally) check() error {
	if t.refuted > 0 {
		return fmt.Errorf("%s lists conditions that have an effect; remove the entries named above", noEffectFile)
	}
	if percent := 100 * (t.caught + t.noEffect) / max(t.conditions, 1); t.survivors > 0 && percent < requiredPercent {
		return fmt.Errorf("%d %% of the conditions are caught or have no effect, want %d %%; add tests for the survivors", percent, requiredPercent)
	}
	return nil
}

// childrenCPUTime returns the CPU time of all child processes that have ended, including the compiler's.
func childrenCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage) // it fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
