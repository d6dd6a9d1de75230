package main

import (
	"fmt"
	"slices"
	"strings"
)

// A metric is a value of a measurement by which systems are compared.
type metric struct {
	name           string
	of             func(measurement) float64
	higherIsBetter bool
	overRounds     func(ratios []float64) float64 // selects the ratio that a target limits
}

var (
	perUnit    = metric{"CPU", func(m measurement) float64 { return m.CPU }, false, median}
	throughput = metric{"throughput", func(m measurement) float64 { return m.Throughput }, true, median}
	worstRound = metric{"worst round's throughput", throughput.of, true, slices.Min[[]float64]}
	p50        = metric{"median latency", func(m measurement) float64 { return m.P50 }, false, median}
	p99        = metric{"p99", func(m measurement) float64 { return m.P99 }, false, median}
	servers    = metric{"servers' CPU", func(m measurement) float64 { return m.ServerCPU }, false, median}
	standbys   = metric{"% by standbys", func(m measurement) float64 { return m.StandbyShare }, true, median}
)

// ratios returns the ratio between two systems in each round, in ascending order. The speed of a machine varies from
// minute to minute, so a ratio of the medians could compare a fast minute with a slow one.
func (m metric) ratios(of, base *result) []float64 {
	ratios := make([]float64, len(of.Runs))
	for round := range ratios {
		ratios[round] = m.of(of.Runs[round]) / m.of(base.Runs[round])
	}
	slices.Sort(ratios)
	return ratios
}

// ratioCell formats the median ratio between two results. If spread is true, it adds the range of the middle half of
// the rounds. base may be nil.
func (m metric) ratioCell(of, base *result, spread bool) string {
	switch {
	case base == nil:
		return "-"
	case of.Err != "" || base.Err != "":
		return "fails"
	case m.of(of.measurement) == 0:
		return "-"
	case m.of(base.measurement) == 0:
		return fmt.Sprintf("%.0f / 0", m.of(of.measurement))
	}
	ratios := m.ratios(of, base)
	text := fmt.Sprintf("%.2f", median(ratios))
	if quarter := len(ratios) / 4; spread && quarter > 0 {
		text += fmt.Sprintf(" (%.2f to %.2f)", ratios[quarter], ratios[len(ratios)-1-quarter])
	}
	return text
}

func (r *result) hasRatios() bool { return r.Unit != sessionUnit && r.Unit != instructionsUnit }

// A column compares a metric of each system with that of the system base.
type column struct {
	title  string
	metric metric
	base   string
	spread bool // see ratioCell
}

var columns = []column{
	{"throughput / PgBouncer", throughput, pgbouncer, true},
	{"throughput / Odyssey", throughput, odyssey, true},
	{"throughput / `consistency: user`", throughput, userThree, true},
	{"throughput / `mode: off`", throughput, offThree, true},
	{"throughput / direct", throughput, direct, false},
	{"proxy CPU / PgBouncer", perUnit, pgbouncer, false},
	{"proxy CPU / Odyssey", perUnit, odyssey, false},
	{"server CPU / PgBouncer", servers, pgbouncer, false},
}

// latencyColumn is shown only with a workload of fixed rate. Otherwise the latency follows from the throughput.
var latencyColumn = column{"median latency / PgBouncer", p50, pgbouncer, false}

// conditions returns the paragraph that precedes a table.
func (p *report) conditions() string {
	return fmt.Sprintf("\nMachine: %s.\nSoftware: %s.\n%s.\n\n", p.Machine, strings.Join(p.Programs, "; "), p.Method)
}

// defaultRatios returns the first table of docs/benchmarks.md, or "" if none of its rows was measured.
func (p *report) defaultRatios(cases []string) string {
	w := &strings.Builder{}
	for _, name := range cases {
		base, one, three := p.find(name, pgbouncer), p.find(name, defaultOne), p.find(name, defaultThree)
		if base != nil && one != nil && three != nil {
			fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", name, throughput.ratioCell(one, base, true), throughput.ratioCell(three, base, true),
				perUnit.ratioCell(one, base, false), perUnit.ratioCell(three, base, false))
		}
	}
	if w.Len() == 0 {
		return ""
	}
	return p.conditions() + "| workload | throughput / PgBouncer, one server | three servers | proxy CPU / PgBouncer, one server | three servers |\n" +
		"|---|--:|--:|--:|--:|\n" + w.String()
}

// ratioTable returns a table for docs/benchmarks.md. It has the columns whose base was measured.
func (p *report) ratioTable() string {
	shown := slices.DeleteFunc(slices.Clone(columns), func(c column) bool {
		return !slices.ContainsFunc(p.Results, func(r *result) bool { return r.System == c.base })
	})
	if p.find(pacedCase, latencyColumn.base) != nil {
		shown = append(shown, latencyColumn)
	}
	w := &strings.Builder{}
	fmt.Fprint(w, p.conditions(), "| workload | system |")
	for _, c := range shown {
		fmt.Fprintf(w, " %s |", c.title)
	}
	fmt.Fprintf(w, " reads on standbys |\n|---|---|%s\n", strings.Repeat("--:|", len(shown)+1))
	for _, r := range p.Results {
		isBase := func(c column) bool { return c.base == r.System }
		hasBase := func(c column) bool { return p.find(r.Case, c.base) != nil }
		if !r.hasRatios() || slices.ContainsFunc(shown, isBase) || !slices.ContainsFunc(shown, hasBase) {
			continue
		}
		fmt.Fprintf(w, "| %s | %s |", r.Case, r.System)
		for _, c := range shown {
			fmt.Fprintf(w, " %s |", c.metric.ratioCell(r, p.find(r.Case, c.base), c.spread))
		}
		share := "-"
		if r.Unit == readsUnit && r.Err == "" {
			share = fmt.Sprintf("%.0f %%", r.StandbyShare)
		}
		fmt.Fprintf(w, " %s |\n", share)
	}
	return w.String()
}

// otherTable returns a table that compares pgproxy with the binary of the flag -other, or "" if that was not
// measured.
func (p *report) otherTable() string {
	w := &strings.Builder{}
	for _, r := range p.Results {
		base := p.find(r.Case, r.System+otherSuffix)
		if base == nil || !r.hasRatios() {
			continue
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s | %s |\n", r.Case, r.System,
			throughput.ratioCell(r, base, true), perUnit.ratioCell(r, base, true),
			servers.ratioCell(r, base, false), p99.ratioCell(r, base, false))
	}
	if w.Len() == 0 {
		return ""
	}
	return "\n### Median ratios to the other build\n\n" +
		"| workload | system | throughput | proxy CPU | server CPU | 99th percentile |\n|---|---|--:|--:|--:|--:|\n" + w.String()
}
