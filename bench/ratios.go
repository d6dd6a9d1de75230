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
}

var (
	perUnit    = metric{"CPU", func(m measurement) float64 { return m.CPU }, false}
	throughput = metric{"throughput", func(m measurement) float64 { return m.Throughput }, true}
	p99        = metric{"p99", func(m measurement) float64 { return m.P99 }, false}
	servers    = metric{"servers' CPU", func(m measurement) float64 { return m.ServerCPU }, false}
	standbys   = metric{"% by standbys", func(m measurement) float64 { return m.StandbyShare }, true}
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
	case m.of(of.measurement) == 0 || m.of(base.measurement) == 0:
		return "-"
	}
	ratios := m.ratios(of, base)
	text := fmt.Sprintf("%.2f", median(ratios))
	if quarter := len(ratios) / 4; spread && quarter > 0 {
		text += fmt.Sprintf(" (%.2f to %.2f)", ratios[quarter], ratios[len(ratios)-1-quarter])
	}
	return text
}

// ratioTable returns the table of docs/benchmarks.md, which compares each proxy with PgBouncer and with a direct
// connection.
func (p *report) ratioTable() string {
	w := &strings.Builder{}
	fmt.Fprintf(w, "\nMachine: %s.\nSoftware: %s.\n%s.\n\n", p.Machine, strings.Join(p.Programs, "; "), p.Method)
	fmt.Fprintln(w, "| workload | system | throughput / PgBouncer | throughput / direct | proxy CPU / PgBouncer | server CPU / PgBouncer | reads on standbys |")
	fmt.Fprintln(w, "|---|---|--:|--:|--:|--:|--:|")
	for _, r := range p.Results {
		bouncer, plain := p.find(r.Case, pgbouncer), p.find(r.Case, direct)
		if r.Unit == sessionUnit || r == bouncer || r == plain || bouncer == nil && plain == nil {
			continue
		}
		share := "-"
		if r.Unit == readsUnit && r.Err == "" {
			share = fmt.Sprintf("%.0f %%", r.StandbyShare)
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s | %s | %s |\n", r.Case, r.System,
			throughput.ratioCell(r, bouncer, true), throughput.ratioCell(r, plain, false),
			perUnit.ratioCell(r, bouncer, false), servers.ratioCell(r, bouncer, false), share)
	}
	return w.String()
}

// otherTable returns a table that compares pgproxy with the binary of the flag -other, or "" if that was not
// measured.
func (p *report) otherTable() string {
	w := &strings.Builder{}
	for _, r := range p.Results {
		base := p.find(r.Case, other)
		if base == nil || r == base || r.Unit == sessionUnit || !strings.HasPrefix(r.System, pgproxy) {
			continue
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s | %s |\n", r.Case, r.System,
			throughput.ratioCell(r, base, true), perUnit.ratioCell(r, base, true),
			servers.ratioCell(r, base, false), p99.ratioCell(r, base, false))
	}
	if w.Len() == 0 {
		return ""
	}
	return "\n### Median ratios to " + other + "\n\n" +
		"| workload | system | throughput | proxy CPU | server CPU | 99th percentile |\n|---|---|--:|--:|--:|--:|\n" + w.String()
}
