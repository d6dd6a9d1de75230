// Command measure runs pgproxy next to HAProxy in front of Patroni, injects each fault several times, and
// prints what the clients of both proxies experienced. Every run has a new cluster with Patroni's default
// timers. The command fails if pgproxy does worse than docs/patroni.md promises. It needs root.
//
//	go run ./test/patroni/measure -bin bin -n 5 -parallel 6 -markdown docs/patroni.md
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/test/document"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

func main() { installation.Main("measure", measure) }

func measure(ctx context.Context) error {
	runs := flag.Int("n", 5, "number of runs of each fault")
	parallel := flag.Int("parallel", 6, "number of clusters that run at the same time")
	names := flag.String("fault", "", "comma-separated names of the faults to inject (default all)")
	bin := flag.String("bin", "bin", "directory that contains the pgproxy binary")
	patroni := flag.String("patroni", "", "path of Patroni (default: the one in Debian's unstable release)")
	doc := flag.String("markdown", "", "also write the table into this Markdown file, between its marker lines")
	logs := flag.Bool("report", false, "print the logs of every run")
	flag.Parse()
	if *runs < 1 || *parallel < 1 {
		return errors.New("-n and -parallel must be at least 1")
	}
	chosen, err := choose(*names)
	if err != nil {
		return err
	}
	if *patroni == "" {
		if *patroni, err = lab.NewestPatroni(ctx, "."); err != nil {
			return err
		}
	}
	version, err := exec.CommandContext(ctx, *patroni, "--version").Output()
	if err != nil {
		return fmt.Errorf("run %s: %w", *patroni, err)
	}
	unlock, err := suitelock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	t := table{version: strings.TrimSpace(strings.TrimPrefix(string(version), "patroni")), parallel: *parallel, faults: chosen, results: make(map[string][]result)}
	var mu sync.Mutex
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(*parallel)
	for range *runs {
		for _, f := range chosen {
			all.Go(func() error {
				r, err := f.run(ctx, lab.Options{Binary: installation.In(*bin).Proxy, Patroni: *patroni}, *logs)
				if err != nil {
					return fmt.Errorf("%s: %w", f.name, err)
				}
				mu.Lock()
				defer mu.Unlock()
				fmt.Fprintf(os.Stderr, "%s: pgproxy %+v, HAProxy %+v\n", f.name, r.pgproxy, r.haproxy)
				t.results[f.name], t.loads = append(t.results[f.name], r), append(t.loads, loadAverage())
				return nil
			})
		}
	}
	if err := all.Wait(); err != nil {
		return err
	}
	fmt.Print(t.markdown())
	if *doc != "" {
		err = document.Fill(*doc, "comparison", t.markdown())
	}
	return errors.Join(err, t.judge())
}

// choose returns the faults with the given names, or all faults if names is empty.
func choose(names string) (chosen []fault, err error) {
	if names == "" {
		return faults, nil
	}
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(faults, func(f fault) bool { return f.name == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no fault %q; want switchover, crash, host, cut, frozen or killed", name)
		}
		chosen = append(chosen, faults[i])
	}
	return chosen, nil
}

// loadAverage returns the machine's load average of the last minute, or 0 if it is unknown.
func loadAverage() float64 {
	text, _ := os.ReadFile("/proc/loadavg")
	first, _, _ := strings.Cut(string(text), " ")
	load, _ := strconv.ParseFloat(first, 64)
	return load
}
