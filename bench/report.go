package main

import (
	"context"
	"encoding/json"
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
)

// measurement is one run of one case on one system.
type measurement struct {
	Throughput    float64 `json:"throughput,omitempty"`        // units per second
	P50           float64 `json:"p50_ms,omitempty"`            // of a transaction, in milliseconds
	P99           float64 `json:"p99_ms,omitempty"`            // likewise
	P999          float64 `json:"p999_ms,omitempty"`           // likewise
	Connect       float64 `json:"connect_ms,omitempty"`        // mean time to connect, where each transaction does
	CPU           float64 `json:"cpu_us,omitempty"`            // processor time of the proxy per unit, in microseconds
	ServerCPU     float64 `json:"server_cpu_us,omitempty"`     // likewise of all PostgreSQL servers
	MachineCPU    float64 `json:"machine_cpu_us,omitempty"`    // likewise of everything, the clients included
	SessionMemory float64 `json:"bytes_per_session,omitempty"` // what an idle session adds to the proxy
	IdleCPU       float64 `json:"idle_core_percent,omitempty"` // of one core, with all of them idle
	StandbyShare  float64 `json:"standby_percent,omitempty"`   // of the reads, answered by standbys
	Err           string  `json:"error,omitempty"`             // why there is no number
}

// medians of each number by itself. A system that failed once has failed: its other runs would be compared as if all
// was well.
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

// median sorts the numbers, of which there is one at least.
func median(all []float64) float64 {
	slices.Sort(all)
	return (all[(len(all)-1)/2] + all[len(all)/2]) / 2
}

// result is one case on one system: the medians of its rounds.
type result struct {
	Case   string `json:"case"`
	System string `json:"system"`
	Unit   string `json:"unit"`
	measurement
	Runs []measurement `json:"runs"`
}

// report collects the measurements and becomes the tables and the JSON file.
type report struct {
	Started  time.Time   `json:"started"`
	Machine  string      `json:"machine"`
	Programs []string    `json:"programs"` // with their versions
	Method   string      `json:"method"`
	Results  []*result   `json:"results"`
	Targets  []targetRow `json:"targets,omitempty"`
}

func newReport(ctx context.Context, b *testbed) *report {
	p := &report{
		Started: time.Now().UTC().Truncate(time.Second),
		Machine: fmt.Sprintf("%d processors", runtime.NumCPU()),
		Method: fmt.Sprintf("Medians of %d rounds of %.0f s each, scale %d, the servers' buffers in %s pages",
			b.rounds, b.duration.Seconds(), scale, map[bool]string{true: "huge", false: "ordinary"}[b.hugePages]),
	}
	if fs, err := procfs.NewDefaultFS(); err == nil {
		if cpus, err := fs.CPUInfo(); err == nil && len(cpus) > 0 {
			p.Machine += " (" + cpus[0].ModelName + ")"
		}
	}
	postgres, client := b.Primary().Command(ctx, "postgres").Path, b.client(ctx).Path
	for _, command := range []string{
		"uname -sr", postgres + " --version", client + " --version", "pgbouncer --version", "pgpool --version", "haproxy -v",
		b.pgproxy + " version",
	} {
		out, err := exec.CommandContext(ctx, "sh", "-c", command).CombinedOutput() // pgpool writes to standard error
		if err == nil {                                                            // not every case needs all of them
			p.Programs = append(p.Programs, firstLine(string(out)))
		}
	}
	return p
}

// find returns the result of a case on a system, nil when there is none.
func (p *report) find(name, system string) *result {
	for _, r := range p.Results {
		if r.Case == name && r.System == system {
			return r
		}
	}
	return nil
}

// add takes one run and computes the medians anew.
func (p *report) add(c benchCase, system string, m measurement) {
	r := p.find(c.name, system)
	if r == nil {
		r = &result{Case: c.name, System: system, Unit: c.unit}
		p.Results = append(p.Results, r)
	}
	r.Runs = append(r.Runs, m)
	r.measurement = medians(r.Runs)
}

// write makes the JSON file.
func (p *report) write(name string) error {
	content, err := json.MarshalIndent(p, "", "  ")
	if err != nil {
		return fmt.Errorf("encode results: %w", err)
	}
	fmt.Fprintln(os.Stderr, "results in", name)
	return os.WriteFile(name, append(content, '\n'), 0o644)
}

// cell formats a number that may be missing.
func cell(format string, v float64) string {
	if v == 0 {
		return "-"
	}
	return fmt.Sprintf(format, v)
}

// markdown is what readers compare. The JSON file has everything.
func (p *report) markdown() string {
	w := &strings.Builder{}
	fmt.Fprintf(w, "\nMeasured on %s: %s.\nPrograms: %s.\n%s.\n",
		p.Started.Format(time.DateOnly), p.Machine, strings.Join(p.Programs, "; "), p.Method)
	p.markdownTable(w, "Processor time for a transaction, in microseconds: of the proxy; of all servers", "tx",
		func(r *result) string { return cell("%.1f", r.CPU) + "; " + cell("%.0f", r.ServerCPU) })
	p.markdownTable(w, "Transactions per second; latency in milliseconds, median / 99 %", "tx",
		func(r *result) string { return fmt.Sprintf("%.0f; %.2f / %.1f", r.Throughput, r.P50, r.P99) })
	p.markdownTable(w,
		"Large results: processor time of the proxy for a megabyte, in microseconds; megabytes per second", "MB",
		func(r *result) string { return cell("%.0f", r.CPU) + fmt.Sprintf("; %.0f", r.Throughput) })
	p.markdownTable(w, "Reads that standbys answer; reads per second", readsUnit,
		func(r *result) string { return fmt.Sprintf("%.0f %%; %.0f", r.StandbyShare, r.Throughput) })
	p.markdownTable(w, "Idle clients: KiB for each; share of a processor for all", sessionUnit,
		func(r *result) string { return fmt.Sprintf("%.1f; %.2f %%", r.SessionMemory/1024, r.IdleCPU) })

	// By system and error: the same one ends many cases.
	failed := map[string][]string{}
	for _, r := range p.Results {
		if r.Err != "" {
			failure := fmt.Sprintf("%s: `%s`", r.System, strings.Join(strings.Fields(r.Err), " "))
			failed[failure] = append(failed[failure], r.Case)
		}
	}
	if len(failed) > 0 {
		fmt.Fprint(w, "\n### What fails\n\n")
	}
	for _, failure := range slices.Sorted(maps.Keys(failed)) {
		fmt.Fprintf(w, "- %s (%s)\n", failure, strings.Join(failed[failure], "; "))
	}
	return w.String()
}

// markdownTable writes one number of all cases of a unit: a line for each case, a column for each system that has
// any.
func (p *report) markdownTable(w io.Writer, title, unit string, show func(*result) string) {
	var cases, systems []string
	for _, r := range p.Results {
		if r.Unit == unit && !slices.Contains(cases, r.Case) {
			cases = append(cases, r.Case)
		}
	}
	for _, system := range systemNames() {
		if system != pgproxy1 && slices.ContainsFunc(cases, func(name string) bool { return p.find(name, system) != nil }) {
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
