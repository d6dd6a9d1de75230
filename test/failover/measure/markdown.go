package main

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"
)

// markdown formats the results of all scenarios as one Markdown table.
func markdown(tables []*table) string {
	var b strings.Builder
	fmt.Fprintf(&b, "\nMeasured on Linux with %d CPUs.\n\n", runtime.NumCPU())
	b.WriteString("| failure | runs | median time without writes | longest | lost rows | lost sessions |\n|---|--:|--:|--:|--:|--:|\n")
	for _, t := range tables {
		if len(t.results) == 0 {
			fmt.Fprintf(&b, "| %s | %d failed | | | | |\n", t.scenario.What, t.failed)
			continue
		}
		var gaps []time.Duration
		lost, sessions := 0, 0
		for _, r := range t.results {
			gaps = append(gaps, r.Account.Gap)
			lost, sessions = lost+len(r.Account.Lost), sessions+r.Account.Sessions
		}
		runs := fmt.Sprint(len(t.results))
		if t.failed > 0 {
			runs += fmt.Sprintf(", %d failed", t.failed)
		}
		fmt.Fprintf(&b, "| %s | %s | %.2f s | %.2f s | %d | %d |\n",
			t.scenario.What, runs, median(gaps).Seconds(), slices.Max(gaps).Seconds(), lost, sessions)
	}
	b.WriteString("\n")
	return b.String()
}
