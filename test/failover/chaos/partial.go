package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// partialFlags holds the command-line flags that select partial failures and control how they run.
type partialFlags struct {
	singles, pairs, harmless int
	parallel                 int
	names, logs              string
	quiet                    time.Duration
	keepGoing, fresh, dryRun bool
	allLogs                  bool
}

func (f *partialFlags) register() {
	flag.Func("singles", "number of randomly chosen single partial failures to run, or \"all\"", func(value string) (err error) {
		if f.singles = math.MaxInt; value != "all" {
			f.singles, err = strconv.Atoi(value)
		}
		return err
	})
	flag.IntVar(&f.pairs, "pairs", 0, "number of randomly chosen pairs of partial failures to run")
	flag.IntVar(&f.harmless, "harmless", 0, "number of harmless conditions to draw, each first alone and then with a crash; 8 include every condition")
	flag.StringVar(&f.names, "case", "", "comma-separated partial failures to run, each in the form [auto|sync|async/]FAULT[+FAULT][/vip=ROLE][/leader=ROLE]; * is a wildcard")
	flag.IntVar(&f.parallel, "parallel", 6, "number of test clusters that run partial failures in parallel")
	flag.DurationVar(&f.quiet, "quiet", 15*time.Second, "how long writes must succeed without interruption before a partial failure is repaired")
	flag.BoolVar(&f.keepGoing, "keep-going", false, "continue with the remaining partial failures or installations after a failed check")
	flag.BoolVar(&f.fresh, "fresh", false, "start a new test cluster for each partial failure")
	flag.BoolVar(&f.dryRun, "n", false, "list the selected installations, or partial failures and their time limits, without running them")
	flag.BoolVar(&f.allLogs, "all-logs", false, "also save the logs of partial failures or installations whose checks pass")
	flag.StringVar(&f.logs, "logs", "bin/chaos-logs", "directory for the logs of failed rounds")
}

// selected returns the cases that the flags select. They are sorted by mode, so that a cluster can
// be reused for consecutive cases.
func (f *partialFlags) selected(seed uint64) ([]partial.Case, error) {
	if min(f.singles, f.pairs, f.harmless) < 0 || f.parallel < 1 {
		return nil, errors.New("-singles, -pairs and -harmless must not be negative, and -parallel must be at least 1")
	}
	all := slices.Concat(partial.Singles(seed, f.singles), partial.Pairs(seed, f.pairs), partial.DrawHarmless(seed, f.harmless))
	for name := range strings.FieldsFuncSeq(f.names, func(r rune) bool { return r == ',' }) {
		named, err := partial.Parse(name, seed)
		if err != nil {
			return nil, fmt.Errorf("%w (-singles all -n lists the faults)", err)
		}
		all = append(all, named...)
	}
	slices.SortStableFunc(all, func(a, b partial.Case) int { return cmp.Compare(a.Mode, b.Mode) })
	return all, nil
}

// describe formats the time limit within which writes must resume, and the reason for an unusual limit.
func describe(d partial.Demand) string {
	switch {
	case d.Within == 0:
		return "no bound: " + d.Why
	case d.Why != "":
		return fmt.Sprintf("bound %v: %s", d.Within, d.Why)
	}
	return fmt.Sprintf("bound %v", d.Within)
}

// partialRun distributes cases over several installations.
type partialRun struct {
	partialFlags
	programs installation.Programs
	cases    []partial.Case

	mu struct {
		sync.Mutex
		started, done int
		failed        []string // the names of the cases
	}
}

// run runs the cases, and prints one line for each case and a summary.
func (p *partialRun) run(ctx context.Context) error {
	began := time.Now()
	p.logs = filepath.Join(p.logs, began.Format("20060102-150405"))
	errs := make([]error, p.parallel)
	var workers sync.WaitGroup
	for i := range errs {
		workers.Go(func() { errs[i] = p.work(ctx) })
	}
	workers.Wait()
	failed := p.mu.failed
	fmt.Printf("%d of %d partial failures run in %v: %d passed, %d failed\n",
		p.mu.done, len(p.cases), time.Since(began).Round(time.Second), p.mu.done-len(failed), len(failed))
	slices.Sort(failed)
	for _, line := range failed {
		fmt.Println("  " + line)
	}
	if len(failed) > 0 {
		errs = append(errs, fmt.Errorf("%d partial failures failed; the logs are in %s, and -case NAME repeats one", len(failed), p.logs))
	}
	return errors.Join(append(errs, ctx.Err())...)
}

// next returns the next case and its number. The number is 0 if the run is over.
func (p *partialRun) next(ctx context.Context) (partial.Case, int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ctx.Err() != nil || p.mu.started == len(p.cases) || len(p.mu.failed) > 0 && !p.keepGoing {
		return partial.Case{}, 0
	}
	p.mu.started++
	return p.cases[p.mu.started-1], p.mu.started
}

// work runs cases until none is left. It reuses its cluster, but starts a new one after a failed round, after
// a failover, when the replication mode changes, for a harmless condition, or if -fresh is set.
func (p *partialRun) work(ctx context.Context) error {
	var in *installation.Installation
	var mode partial.Mode
	var reusable bool
	var errs []error
	for {
		c, number := p.next(ctx)
		if in != nil && (number == 0 || !reusable || c.Mode != mode || c.IsHarmless()) {
			errs, in = append(errs, in.Close()), nil
		}
		if number == 0 {
			return errors.Join(errs...)
		}
		began, log := time.Now(), &roundLog{}
		var res scenario.PartialResult
		if in == nil {
			starting, cancel := context.WithTimeout(ctx, startTimeout)
			in, res.Err = installation.Start(starting, p.programs, scenario.PartialOptions(c))
			cancel()
		}
		if res.Err != nil {
			res.Err = fmt.Errorf("setup: %w", res.Err)
		} else {
			res = scenario.RunPartial(ctx, in.Cluster, c, p.quiet, log.printf)
		}
		// A cluster is not reused after a failover. If the new primary failed in the same way, pgproxy would
		// assume that the cause follows the primary role.
		mode, reusable = c.Mode, res.Err == nil && !p.fresh && !res.Replaced && !c.IsHarmless()
		if ctx.Err() != nil {
			continue
		}
		if res.Err != nil || p.allLogs {
			log.printf("errors of %s:\n%v", c, res.Err)
			errs = append(errs, log.save(ctx, filepath.Join(p.logs, strconv.Itoa(number)), in))
		}
		p.report(c, number, res, time.Since(began))
	}
}

// report prints the result of a round, followed by the first line of each failed check.
func (p *partialRun) report(c partial.Case, number int, res scenario.PartialResult, took time.Duration) {
	verdict, primary, details := "ok  ", "kept", ""
	if res.Replaced {
		primary = "replaced"
	}
	outage := fmt.Sprintf("under %v", partial.ShortestGap)
	if res.Outage > 0 {
		outage = fmt.Sprintf("%.1f s", res.Outage.Seconds())
	}
	var checks []string
	if res.Err != nil {
		verdict = "FAIL"
		for line := range strings.Lines(res.Err.Error()) {
			if check := checkName.FindString(line); check != "" {
				checks, details = append(checks, check), details+"       "+strings.TrimSpace(line)+"\n"
			}
		}
		if checks == nil {
			line, _, _ := strings.Cut(res.Err.Error(), "\n")
			checks, details = []string{"error"}, "       "+line+"\n"
		}
	}
	p.mu.Lock()
	p.mu.done++
	if res.Err != nil {
		p.mu.failed = append(p.mu.failed, fmt.Sprintf("%s (#%d: %s)", c, number, strings.Join(slices.Compact(checks), ", ")))
	}
	p.mu.Unlock()
	fmt.Printf("%s #%d/%d %s: outage %s (%s), primary %s, recovery %.0f s, round %.0f s\n%s",
		verdict, number, len(p.cases), c, outage, describe(c.Demand()), primary, res.Recovery.Seconds(), took.Seconds(), details)
}

// checkName matches the start of an error that names a check or a phase of the round.
var checkName = regexp.MustCompile(`^(check \d|rule \d|setup|repair|recovery|pgproxy of \w+)`)

// roundLog collects the timestamped progress messages of one round.
type roundLog struct {
	mu struct {
		sync.Mutex
		text []byte
	}
}

func (l *roundLog) printf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.text = fmt.Appendf(l.mu.text, "%s %s\n", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// echo is like printf, but also prints the message.
func (l *roundLog) echo(format string, args ...any) {
	fmt.Printf(format+"\n", args...)
	l.printf(format, args...)
}

// save writes the progress messages and the logs of all members and servers to dir. The installation is nil
// if it failed to start.
func (l *roundLog) save(ctx context.Context, dir string, in *installation.Installation) error {
	errs := []error{os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, "round.txt"), l.mu.text, 0o644)}
	if in == nil {
		return errors.Join(errs...)
	}
	errs = append(errs, os.WriteFile(filepath.Join(dir, "report.txt"), []byte(in.Report(ctx, 1)), 0o644))
	for _, h := range in.Hosts {
		for i, path := range h.Logs() {
			name := h.Name + ".pgproxy.log"
			if i > 0 {
				name = fmt.Sprintf("%s.server%d.log", h.Name, i)
			}
			content, err := os.ReadFile(path)
			errs = append(errs, err, os.WriteFile(filepath.Join(dir, name), content, 0o644))
		}
	}
	others := map[string]string{"archive.log": in.ArchiveLog()}
	for _, h := range in.Outsiders {
		others[h.Name+".server.log"] = h.ServerLog()
	}
	for name, path := range others {
		if content, err := os.ReadFile(path); !errors.Is(err, os.ErrNotExist) { // these logs exist only with -day
			errs = append(errs, err, os.WriteFile(filepath.Join(dir, name), content, 0o644))
		}
	}
	return errors.Join(errs...)
}
