package main

import (
	"cmp"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// busyRow collects the results of all runs of one scenario on the busy cluster.
type busyRow struct {
	scenario scenario.Scenario
	times    []time.Duration // until nine tenths of the rate were back
	errors   map[string]int
}

func (r *busyRow) add(back time.Duration, errors map[string]int) {
	r.times = append(r.times, back)
	for kind, n := range errors {
		r.errors[kind] += n
	}
}

// target states the row's target, and whether the runs have met it.
func (r *busyRow) target() string {
	text, met := fmt.Sprintf("%.0f s", r.scenario.Bar.Seconds()), median(r.times) <= r.scenario.Bar
	if r.scenario.Seamless {
		text, met = text+" and no error", met && len(r.errors) == 0
	}
	if met {
		return text + ": met"
	}
	return text + ": missed"
}

// targets returns a line on the target of each row that has a result. They are for developers, and not for the manual.
func (b *busyBench) targets() (text string) {
	for _, r := range b.rows {
		if len(r.times) > 0 {
			text += fmt.Sprintf("target of %s: %s\n", r.scenario.Name, r.target())
		}
	}
	return text
}

// markdown formats the rows that have a result.
func (b *busyBench) markdown() string {
	var text strings.Builder
	fmt.Fprintf(&text, "\nMeasured on Linux with %d CPUs, at scale %d and %d transactions per second.", runtime.NumCPU(), b.scale, b.rate)
	if b.sustained != 0 {
		fmt.Fprintf(&text, " The cluster sustains %d.", b.sustained)
	}
	text.WriteString("\n\n| failure | runs | median time until nine tenths of the rate are back | longest | errors in all runs |\n|---|--:|--:|--:|---|\n")
	for _, r := range b.rows {
		if len(r.times) > 0 {
			fmt.Fprintf(&text, "| %s | %d | %.2f s | %.2f s | %s |\n",
				r.scenario.What, len(r.times), median(r.times).Seconds(), slices.Max(r.times).Seconds(), formatErrors(r.errors))
		}
	}
	return text.String() + "\n"
}

func formatErrors(counts map[string]int) string {
	var all []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		all = append(all, fmt.Sprintf("%d × %s", counts[kind], kind))
	}
	return cmp.Or(strings.Join(all, ", "), "none")
}
