package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"
)

// A target is a limit on a metric of one system in one case.
type target struct {
	benchCase string
	metric    metric
	of        string
	baseline  string // system by whose value the metric is divided; empty if the limit is absolute
	bound     float64
}

// targets returns pgproxy's performance targets. They guard against regressions, so each must hold on any idle
// machine. Ratios differ by about a fifth between machines, and the bounds leave about that margin or more.
func targets(o options) []target {
	all := []target{
		{selectCase, throughput, defaultOne, pgbouncer, 1},
		{simpleSelectCase, throughput, defaultOne, pgbouncer, 0.8},
		{scalingCase, throughput, defaultThree, userThree, 0.8},
		{mixedScalingCase, throughput, defaultThree, userThree, 0.8},
		{seriesCase, throughput, defaultThree, offThree, 0.7},
		{busySeriesCase, throughput, defaultThree, offThree, 0.7},
		{selectCase, perUnit, pgproxyP, pgbouncer, 1.8},
		{selectCase, throughput, preparing, pgbouncer, 1},
		{joinCase, throughput, preparing, pgbouncer, 1.65},
		{joinCase, throughput, preparing, direct, 1.4},
		{simpleJoinCase, throughput, frameworks, pgbouncer, 1.4},
		{pageCase, throughput, frameworks, pgbouncer, 1.4},
		{simplePageCase, throughput, frameworks, pgbouncer, 1.4},
		{formCase, throughput, frameworks, pgbouncer, 0.95},
		{slowPageCase, throughput, frameworks, pgbouncer, 3},
		{scalingCase, throughput, defaultThree, pgbouncer, 1.5},
		{transactionsCase, standbys, untilWrite, "", 50},
		{tenantCase, throughput, oneStandby, pgbouncer, 0.7},
		{tenantScalingCase, throughput, threeServers, pgbouncer, 2},
		{simpleTPCBCase, throughput, defaultThree, pgbouncer, 0.7},
		{ecdsaLoginCase, throughput, defaultThree, pgbouncer, 0.7},
		{crowdCase(o.crowd, "simple"), throughput, defaultThree, pgbouncer, 0.55},
		{crowdCase(o.crowd, "simple"), perUnit, defaultThree, pgbouncer, 2},
		{pacedCase, perUnit, pgproxyP, pgproxy1, 1.25},
		{pacedCase, p50, pgproxyP, pgproxy1, 1.25},
		{saturatedCase, throughput, pgproxyP, pgproxy1, 0.9}, // equal, apart from noise
		// With RSA, PgBouncer's rate triples if it finishes before the clients' timeout, so the median has no useful bound.
		{stormCase(o, rsaKey), worstRound, pgproxyP, pgbouncer, 0.35},
		{stormCase(o, ecdsaKey), throughput, defaultOne, pgbouncer, 0.9},
		{stormCase(o, ecdsaKey), worstRound, defaultOne, pgbouncer, 0.7},
		{rsaLoginCase, perUnit, pgproxyP, pgbouncer, 1.95},
		{ecdsaLoginCase, perUnit, defaultOne, pgbouncer, 1.4},
		{lockCase(o), throughput, pgproxyP, "", float64(time.Second / requestInterval)}, // all requests; PgBouncer may serve none
		{tlsReadCase, throughput, defaultOne, pgbouncer, 0.95},
		{tlsWriteCase, throughput, defaultOne, pgbouncer, 0.95},
		{databasesCase(o), servers, pgproxyP, pgbouncer, databasesBound(o)},
	}
	// Each other row of the first table has the same bound.
	for _, name := range defaultCases(o) {
		if !slices.ContainsFunc(all, func(t target) bool { return t.needs(name, defaultOne) && t.metric.name == throughput.name }) {
			all = append(all, target{name, throughput, defaultOne, pgbouncer, 0.7})
		}
	}
	return all
}

// needs reports whether t requires a measurement of the given case on the given system.
func (t target) needs(benchCase, system string) bool {
	return benchCase == t.benchCase && (system == t.of || system == t.baseline)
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
	of, base := p.find(t.benchCase, t.of), p.find(t.benchCase, cmp.Or(t.baseline, t.of))
	if of == nil || base == nil {
		return row, false
	}
	row.Target = fmt.Sprintf("%s: %s of %s", t.benchCase, t.metric.name, t.of)
	row.Measured = t.metric.of(of.measurement)
	if t.baseline != "" {
		row.Target += " / " + t.baseline
		row.Measured = t.metric.overRounds(t.metric.ratios(of, base))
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

// judge checks the targets against the results, records the outcomes in p and prints them. It returns an
// error if a target was missed, or if one of its runs failed.
func (p *report) judge(w io.Writer, targets []target) error {
	var missed []error
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, t := range targets {
		row, ok := t.judge(p)
		if !ok {
			continue
		}
		p.Targets = append(p.Targets, row)
		fmt.Fprintf(table, "%s\t%.2f\t%s\t%s\n", row.Target, row.Measured, row.Bound, row.Verdict)
		if row.Verdict != "met" {
			missed = append(missed, fmt.Errorf("target missed: %s %s", row.Target, row.Bound))
		}
	}
	_ = table.Flush() // The JSON file has the same data, and errors in writing it are reported.
	return errors.Join(missed...)
}
