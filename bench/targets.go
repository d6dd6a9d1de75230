package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// A metric is a value of a measurement for which a target can be set.
type metric struct {
	name           string
	of             func(measurement) float64
	higherIsBetter bool // true if higher values are better
}

var (
	perUnit    = metric{"CPU", func(m measurement) float64 { return m.CPU }, false}
	throughput = metric{"throughput", func(m measurement) float64 { return m.Throughput }, true}
	p50        = metric{"p50", func(m measurement) float64 { return m.P50 }, false}
	p99        = metric{"p99", func(m measurement) float64 { return m.P99 }, false}
	memoryKiB  = metric{"KiB for each", func(m measurement) float64 { return m.SessionMemory / 1024 }, false}
	idleCore   = metric{"% of a core", func(m measurement) float64 { return m.IdleCPU }, false}
	servers    = metric{"servers' CPU", func(m measurement) float64 { return m.ServerCPU }, false}
	machine    = metric{"machine's CPU", func(m measurement) float64 { return m.MachineCPU }, false}
	standbys   = metric{"% by standbys", func(m measurement) float64 { return m.StandbyShare }, true}
)

// ratio returns the median of the per-round ratios between two systems. The speed of a machine varies from
// minute to minute, so a ratio of the medians could compare a fast minute with a slow one.
func (m metric) ratio(runs, base []measurement) float64 {
	ratios := make([]float64, len(runs))
	for round := range runs {
		ratios[round] = m.of(runs[round]) / m.of(base[round])
	}
	return median(ratios)
}

// A target is a limit on a metric of one system in one case.
type target struct {
	benchCase string
	metric    metric
	of        string
	// baseline is optional. If it names a system, the metric is divided by that system's value. If it names a
	// case, that case's value is subtracted. If it is empty, the limit is absolute.
	baseline string
	bound    float64
}

// targets returns pgproxy's performance targets. Unless a target names a variant, pgproxy runs with load
// balancing, read-your-writes, metrics and health checks enabled, and in the same pool mode as PgBouncer.
func targets(o options) []target {
	var all []target
	for _, load := range []string{"select simple, ", "select extended, ", "select prepared, ", "tpc-b, "} {
		bound := 0.90
		if load == "tpc-b, " {
			bound = 1
		}
		all = append(all,
			target{load + "c=16", perUnit, pgproxy, pgbouncer, bound},
			target{load + "c=64", perUnit, pgproxy, pgbouncer, bound},
			target{load + "c=16", machine, pgproxy, pgbouncer, 1},
			target{load + "c=64", machine, pgproxy, pgbouncer, 1},
			target{load + "c=16", perUnit, pgproxy, pgproxyE, 0.95},
			target{load + "c=16", perUnit, pgproxy, pgpool, 0.35},
			target{load + "c=64", perUnit, pgproxy, pgpool, 0.35})
	}
	idle := fmt.Sprintf("%d idle clients", o.idle)
	return append(all, []target{
		{"select simple, c=1", p50, pgproxy, pgbouncer, 1.10},
		{"select simple, c=64", p99, pgproxy, pgbouncer, 1},
		{"select extended, c=64", p99, pgproxy, pgbouncer, 1},
		{"tpc-b, c=64", p99, pgproxy, pgbouncer, 1},
		// With load balancing, three servers compete with the proxy for CPUs. These targets isolate pgproxy's
		// own cost by using only the primary, as PgBouncer does.
		{"select simple, c=64", perUnit, pgproxyP, pgbouncer, 1.10},
		{"select simple, c=64", machine, pgproxyP, pgbouncer, 1},
		{"select simple, c=64", p99, pgproxyP, pgbouncer, 1},
		{"select extended, c=64", perUnit, pgproxyP, pgbouncer, 1.10},
		{"select extended, c=64", machine, pgproxyP, pgbouncer, 1},
		{"select extended, c=64", p99, pgproxyP, pgbouncer, 1},

		{"result of 200 MB", perUnit, pgproxy, pgbouncer, 0.60},
		{"result of 200 MB", throughput, pgproxy, direct, 0.8},
		{"copy out of 200 MB", perUnit, pgproxy, pgbouncer, 1},
		{"copy out of 200 MB", throughput, pgproxy, direct, 0.8},
		{"copy in of 200 MB", perUnit, pgproxy, pgbouncer, 0.85},
		{"copy in of 200 MB", throughput, pgproxy, direct, 0.8},

		// Throughput should equal PgBouncer's. The factor 0.95 allows for noise.
		{"connect per transaction, scram, c=16", perUnit, pgproxy, pgbouncer, 1.5},
		{"connect per transaction, scram, c=16", throughput, pgproxy, pgbouncer, 0.95},
		{"connect per transaction, trust, c=16", perUnit, pgproxy, pgbouncer, 1.15},
		{"connect per transaction, trust, c=16", throughput, pgproxy, pgbouncer, 0.95},

		{"select with a function that needs a reset, c=64", servers, pgproxyP, "select with a function, c=64", 20},
		{"tpc-b with a function that needs a reset, c=64", servers, pgproxyP, "tpc-b, c=64", 40},
		{"select beside 1000 writes a second to another table, c=16", standbys, pgproxy, "", 50},
		{"select simple, c=16, TLS", perUnit, pgproxy, pgbouncer, 1.3},
		{"select simple, c=64", throughput, pgproxy, pgproxy1, 1.7},
		{idle, memoryKiB, pgproxy, "", 4},
		{idle, idleCore, pgproxy, "", 1},
		{idle + ", TLS", memoryKiB, pgproxy, "", 20},
	}...)
}

// base returns the case and system that t is compared with. For an absolute target, it returns t's own case
// and system.
func (t target) base() (benchCase, system string) {
	if slices.Contains(systemNames(), t.baseline) {
		return t.benchCase, t.baseline
	}
	return cmp.Or(t.baseline, t.benchCase), t.of
}

// needs reports whether t requires a measurement of the given case on the given system.
func (t target) needs(benchCase, system string) bool {
	baseCase, baseSystem := t.base()
	return benchCase == t.benchCase && system == t.of || benchCase == baseCase && system == baseSystem
}

// A targetRow is the outcome of checking one target.
type targetRow struct {
	Target   string  `json:"target"`
	Measured float64 `json:"measured"`
	Bound    string  `json:"bound"`
	Verdict  string  `json:"verdict"` // "met", "missed", or the error of a failed run
}

// judge checks t against the results in p. It returns false if a required result was not measured.
func (t target) judge(p *report) (row targetRow, ok bool) {
	of, base := p.find(t.benchCase, t.of), p.find(t.base())
	if of == nil || base == nil {
		return row, false
	}
	row.Target = fmt.Sprintf("%s: %s of %s", t.benchCase, t.metric.name, t.of)
	row.Measured = t.metric.of(of.measurement)
	switch {
	case base.System != t.of:
		row.Target += " / " + t.baseline
		row.Measured = t.metric.ratio(of.Runs, base.Runs)
	case base.Case != t.benchCase:
		row.Target += " - " + t.baseline
		row.Measured -= t.metric.of(base.measurement)
	}
	row.Bound, row.Verdict = fmt.Sprintf("<= %.2f", t.bound), "missed"
	if t.metric.higherIsBetter {
		row.Bound = fmt.Sprintf(">= %.2f", t.bound)
	}
	if row.Measured == t.bound || (row.Measured > t.bound) == t.metric.higherIsBetter {
		row.Verdict = "met"
	}
	for _, r := range []*result{base, of} {
		if r.Err != "" {
			row.Measured, row.Verdict = 0, r.System+": "+r.Err
		}
	}
	return row, true
}

// judge checks the targets against the results, records the outcomes in p and prints them.
func (p *report) judge(w io.Writer, targets []target) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, t := range targets {
		row, ok := t.judge(p)
		if !ok {
			continue
		}
		p.Targets = append(p.Targets, row)
		fmt.Fprintf(table, "%s\t%.2f\t%s\t%s\n", row.Target, row.Measured, row.Bound, row.Verdict)
	}
	_ = table.Flush() // The JSON file has the same data, and errors in writing it are reported.
}
