package main

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

// maxExtraGap is how much longer pgproxy's median time without writes may be than HAProxy's.
const maxExtraGap = 3 * time.Second

// table holds the results of all runs.
type table struct {
	version  string // of Patroni
	parallel int
	faults   []fault
	results  map[string][]result // by the name of the fault
	loads    []float64           // load average at the end of each run
}

// summary holds the results of one proxy for one fault.
type summary struct {
	gaps       []time.Duration // sorted
	lost, kept int
}

func (t *table) summaries(f fault) (pgproxy, haproxy summary) {
	for _, r := range t.results[f.name] {
		pgproxy.add(r.pgproxy)
		haproxy.add(r.haproxy)
	}
	return pgproxy, haproxy
}

func (s *summary) add(a lab.Account) {
	s.gaps, s.lost = append(s.gaps, a.Gap), s.lost+len(a.Lost)
	slices.Sort(s.gaps)
	if a.IdleKept {
		s.kept++
	}
}

func (s *summary) median() time.Duration {
	return (s.gaps[(len(s.gaps)-1)/2] + s.gaps[len(s.gaps)/2]) / 2
}

func (s *summary) cells() string {
	return fmt.Sprintf("%.1f s | %.1f s | %d | %d of %d", s.median().Seconds(), slices.Max(s.gaps).Seconds(), s.lost, s.kept, len(s.gaps))
}

func (t *table) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\nMeasured on Linux with Patroni %s, %d CPUs and %d clusters at a time, at load averages of %.0f to %.0f.\n\n",
		t.version, runtime.NumCPU(), t.parallel, slices.Min(t.loads), slices.Max(t.loads))
	b.WriteString("| fault | proxy | median time without writes | longest | lost rows, all runs | idle sessions kept |\n|---|---|--:|--:|--:|--:|\n")
	for _, f := range t.faults {
		pgproxy, haproxy := t.summaries(f)
		fmt.Fprintf(&b, "| %s | pgproxy | %s |\n| | HAProxy | %s |\n", f.what, pgproxy.cells(), haproxy.cells())
	}
	b.WriteString("\n")
	return b.String()
}

// judge returns an error for each result in which pgproxy is worse than it may be.
func (t *table) judge() error {
	var all []error
	for _, f := range t.faults {
		for _, r := range t.results[f.name] {
			if len(r.pgproxy.Lost) > len(r.haproxy.Lost)+int(f.allowance/lab.WriteEvery) {
				all = append(all, fmt.Errorf("%s: pgproxy lost %d rows, and HAProxy %d", f.name, len(r.pgproxy.Lost), len(r.haproxy.Lost)))
			}
			if !r.pgproxy.IdleKept {
				all = append(all, fmt.Errorf("%s: an idle client of pgproxy lost its session", f.name))
			}
		}
		if pgproxy, haproxy := t.summaries(f); pgproxy.median() > haproxy.median()+maxExtraGap {
			all = append(all, fmt.Errorf("%s: the median time without writes is %v for pgproxy, and %v for HAProxy", f.name, pgproxy.median(), haproxy.median()))
		}
	}
	return errors.Join(all...)
}
