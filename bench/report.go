package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/pgproxy/pgproxy/test/document"
)

// A measurement is the result of one run of one case on one system.
type measurement struct {
	Throughput    float64 `json:"throughput,omitempty"`        // units per second
	P50           float64 `json:"p50_ms,omitempty"`            // median transaction latency
	P99           float64 `json:"p99_ms,omitempty"`            // 99th percentile of the latency
	P999          float64 `json:"p999_ms,omitempty"`           // 99.9th percentile of the latency
	Connect       float64 `json:"connect_ms,omitempty"`        // mean connection time, with pgbench -C
	CPU           float64 `json:"cpu_us,omitempty"`            // proxy's CPU time per unit
	ServerCPU     float64 `json:"server_cpu_us,omitempty"`     // all servers' CPU time per unit
	MachineCPU    float64 `json:"machine_cpu_us,omitempty"`    // whole machine's CPU time per unit
	SessionMemory float64 `json:"bytes_per_session,omitempty"` // proxy's memory per idle session
	IdleCPU       float64 `json:"idle_core_percent,omitempty"` // proxy's CPU usage with idle sessions
	StandbyShare  float64 `json:"standby_percent,omitempty"`   // share of reads served by standbys
	Instructions  float64 `json:"instructions,omitempty"`      // proxy's instructions per transaction
	Err           string  `json:"error,omitempty"`             // error that ended the run
}

// medians returns the median of each field over all runs. If any run failed, it returns that failure instead,
// because the remaining runs would hide it.
func medians(runs []measurement) (m measurement) {
	for _, run := range runs {
		if run.Err != "" {
			return measurement{Err: run.Err}
		}
	}
	fields := reflect.ValueOf(&m).Elem()
	for i := range fields.NumField() {
		if !fields.Field(i).CanFloat() {
			continue
		}
		var all []float64
		for _, run := range runs {
			all = append(all, reflect.ValueOf(run).Field(i).Float())
		}
		fields.Field(i).SetFloat(median(all))
	}
	return m
}

// median sorts all in place and returns its median. The slice must not be empty.
func median(all []float64) float64 {
	slices.Sort(all)
	return (all[(len(all)-1)/2] + all[len(all)/2]) / 2
}

// A result holds all runs of one case on one system, and their medians.
type result struct {
	Case   string `json:"case"`
	System string `json:"system"`
	Unit   string `json:"unit"`
	measurement
	Runs []measurement `json:"runs"`
}

// A report collects the measurements for the Markdown tables and the JSON file.
type report struct {
	Started  time.Time   `json:"started"`
	Machine  string      `json:"machine"`
	Programs []string    `json:"programs"` // names and versions of the software
	Method   string      `json:"method"`
	Results  []*result   `json:"results"`
	Targets  []targetRow `json:"targets,omitempty"`
}

func newReport(ctx context.Context, b *testbed) *report {
	p := &report{
		Started: time.Now().UTC().Truncate(time.Second),
		Machine: fmt.Sprintf("%d CPUs", runtime.NumCPU()),
		Method: fmt.Sprintf("Each figure is the median of %d rounds of %.0f s, at pgbench scale %d, with shared_buffers in %s pages. "+
			"Event loops of pgproxy and worker threads of Odyssey: %d, unless CPUs are imitated or pgproxy keeps its defaults",
			b.rounds, b.duration.Seconds(), scale, map[bool]string{true: "huge", false: "ordinary"}[b.hugePages], b.loops),
	}
	if fs, err := procfs.NewDefaultFS(); err == nil {
		if cpus, err := fs.CPUInfo(); err == nil && len(cpus) > 0 {
			p.Machine += " (" + cpus[0].ModelName + ")"
		}
	}
	postgres, client := b.Primary().Command(ctx, "postgres").Path, b.client(ctx).Path
	for _, command := range []string{
		"uname -sr", postgres + " --version", client + " --version", "pgbouncer --version", "pgpool --version",
		"odyssey --version", "haproxy -v", b.pgproxy + " version",
	} {
		// pgpool prints its version to stderr.
		out, err := exec.CommandContext(ctx, "sh", "-c", command).CombinedOutput()
		if err == nil { // A program may be missing if no selected case needs it.
			// The benchmark's own build of pgproxy has no commit.
			p.Programs = append(p.Programs, strings.Replace(firstLine(string(out)), ", commit unknown", "", 1))
		}
	}
	return p
}

// find returns the result of a case on a system, or nil if there is none.
func (p *report) find(name, system string) *result {
	for _, r := range p.Results {
		if r.Case == name && r.System == system {
			return r
		}
	}
	return nil
}

// only returns a copy of p with only the selected results.
func (p *report) only(s selection) *report {
	part := *p
	part.Results = slices.DeleteFunc(slices.Clone(p.Results), func(r *result) bool { return !s.has(r.Case, r.System) })
	return &part
}

// add records one run and recomputes the medians.
func (p *report) add(c benchCase, system string, m measurement) {
	r := p.find(c.name, system)
	if r == nil {
		r = &result{Case: c.name, System: system, Unit: c.unit}
		p.Results = append(p.Results, r)
	}
	r.Runs = append(r.Runs, m)
	r.measurement = medians(r.Runs)
}

// publish prints the tables and the verdicts, and writes the files. It returns an error if a target was missed.
func (p *report) publish(w io.Writer, o options) error {
	defaults := p.defaultRatios(defaultCases(o))
	if defaults != "" {
		fmt.Fprint(w, "\n### Without any option\n", defaults)
	}
	fmt.Fprintf(w, "%s%s\n### Ratios\n%s\n", p.markdown(), p.otherTable(), p.ratioTable())
	err := errors.Join(p.judge(w, targets(o)), p.write(o.output))
	if o.markdown != "" {
		for marker, table := range o.completeTables() {
			part := p.only(table)
			if marker == databasesTable {
				part.Method = databasesMethod(o)
			}
			text := part.ratioTable()
			if marker == defaultsTable {
				text = defaults
			}
			err = errors.Join(err, document.Fill(o.markdown, marker, text+"\n"))
		}
	}
	return err
}

// write writes the report to a JSON file.
func (p *report) write(name string) error {
	content, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return fmt.Errorf("encode results: %w", err)
	}
	fmt.Fprintln(os.Stderr, "results in", name)
	return os.WriteFile(name, append(content, '\n'), 0o644)
}

// cell formats v for a table. A zero value means "not measured" and is shown as "-".
func cell(format string, v float64) string {
	if v == 0 {
		return "-"
	}
	return fmt.Sprintf(format, v)
}

// markdown returns the main absolute figures as Markdown tables. The JSON file contains all figures.
func (p *report) markdown() string {
	w := &strings.Builder{}
	p.markdownTable(w, "CPU time per transaction in microseconds (proxy; all servers)", "tx",
		func(r *result) string { return cell("%.1f", r.CPU) + "; " + cell("%.0f", r.ServerCPU) })
	p.markdownTable(w, "Transactions per second; latency in milliseconds (median / 99th percentile)", "tx",
		func(r *result) string {
			return fmt.Sprintf("%.0f; %s / %s", r.Throughput, cell("%.2f", r.P50), cell("%.1f", r.P99))
		})
	p.markdownTable(w,
		"Bulk transfers (proxy CPU time per megabyte in microseconds; megabytes per second)", "MB",
		func(r *result) string { return cell("%.0f", r.CPU) + fmt.Sprintf("; %.0f", r.Throughput) })
	p.markdownTable(w, "Share of reads served by standbys; transactions per second", readsUnit,
		func(r *result) string { return fmt.Sprintf("%.0f %%; %.0f", r.StandbyShare, r.Throughput) })
	p.markdownTable(w, "Idle clients (memory per client in KiB; total usage of one CPU)", sessionUnit,
		func(r *result) string { return fmt.Sprintf("%.1f; %.2f %%", r.SessionMemory/1024, r.IdleCPU) })
	p.markdownTable(w, "Instructions of the proxy per transaction, outside the kernel", instructionsUnit,
		func(r *result) string { return cell("%.0f", r.Instructions) })

	// Group the failures by system and error, because one error often affects many cases.
	failed := map[string][]string{}
	for _, r := range p.Results {
		if r.Err != "" {
			failure := fmt.Sprintf("%s: `%s`", r.System, strings.Join(strings.Fields(r.Err), " "))
			failed[failure] = append(failed[failure], r.Case)
		}
	}
	if len(failed) > 0 {
		fmt.Fprint(w, "\n### Failed cases\n\n")
	}
	for _, failure := range slices.Sorted(maps.Keys(failed)) {
		fmt.Fprintf(w, "- %s (%s)\n", failure, strings.Join(failed[failure], "; "))
	}
	return w.String()
}

// markdownTable writes one table for the cases with the given unit. It has a row for each case and a column
// for each system with a result.
func (p *report) markdownTable(w io.Writer, title, unit string, show func(*result) string) {
	var cases, systems []string
	for _, r := range p.Results {
		if r.Unit == unit && !slices.Contains(cases, r.Case) {
			cases = append(cases, r.Case)
		}
	}
	for _, system := range systemNames() {
		if slices.ContainsFunc(cases, func(name string) bool { return p.find(name, system) != nil }) {
			systems = append(systems, system)
		}
	}
	if len(systems) == 0 {
		return
	}
	fmt.Fprintf(w, "\n### %s\n\n| | %s |\n", title, strings.Join(systems, " | "))
	fmt.Fprintf(w, "|---|%s\n", strings.Repeat("--:|", len(systems)))
	for _, name := range cases {
		fmt.Fprintf(w, "| %s |", name)
		for _, system := range systems {
			text := "-"
			if r := p.find(name, system); r != nil && r.Err != "" {
				text = "fails"
			} else if r != nil {
				text = show(r)
			}
			fmt.Fprintf(w, " %s |", text)
		}
		fmt.Fprintln(w)
	}
}
