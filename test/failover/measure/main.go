// Command measure runs the failover scenarios repeatedly. For each scenario it prints the median and the
// maximum time without an acknowledged write, and the numbers of lost rows and sessions. On a busy cluster, it
// measures the time until the rate of transactions is back. It needs root.
//
//	go run ./test/failover/measure -n 10 -scenario kill-primary,cut-host -witness
//	go run ./test/failover/measure -n 5 -scenario busy-promote -scale 10
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/test/document"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// startTimeout limits the time to start a test cluster.
const startTimeout = 2 * time.Minute

// errFailed indicates a failed run whose details have already been printed.
var errFailed = errors.New("a scenario has failed")

func main() { installation.Main("measure", run) }

type options struct {
	runs    int
	names   string
	keep    bool
	verbose bool
	bin     string
	report  bool
	doc     string
	rig     rig.Options

	synchronous bool
	clients     int
}

// log prints a line of progress if -v is set.
func (o options) log(format string, args ...any) {
	if o.verbose {
		fmt.Printf("  "+format+"\n", args...)
	}
}

func run(ctx context.Context) error {
	var o options
	var busy busyBench
	busy.register()
	flag.IntVar(&o.runs, "n", 10, "number of runs of each scenario")
	flag.StringVar(&o.names, "scenario", "", "comma-separated names of the scenarios to run (default all)")
	flag.BoolVar(&o.keep, "keep-going", false, "continue on a new test cluster after a failed run")
	flag.BoolVar(&o.verbose, "v", false, "print the progress and the result of every run")
	flag.BoolVar(&o.report, "report", false, "print the logs of successful runs too")
	flag.StringVar(&o.doc, "markdown", "", "also write the table of results into this Markdown file, between its marker lines")
	flag.StringVar(&o.bin, "bin", "", "directory that contains the pgproxy and pgproxy-pcp binaries; they are built if this is omitted")
	flag.IntVar(&o.rig.Servers, "servers", 3, "number of hosts that run PostgreSQL")
	flag.BoolVar(&o.rig.Witness, "witness", false, "add a witness, which is a member without PostgreSQL")
	flag.StringVar(&o.rig.LogLevel, "log", "info", "value of log.level for the members")
	flag.StringVar(&o.rig.Sections, "config", "", "additional YAML for each member's pgproxy.yaml")
	flag.BoolVar(&o.synchronous, "synchronous", false, "set failover.synchronous to on instead of the default, and run the scenarios for that value")
	flag.IntVar(&o.clients, "clients", 0, "number of additional clients that each write one row per second")
	flag.Parse()
	if busy.scale < 1 || busy.rate < 0 || busy.warmUp <= 0 {
		return errors.New("-scale, -rate and -warm-up must be positive")
	}
	if o.synchronous {
		o.rig.Sections += "failover: {synchronous: on}\n"
	}
	dir, err := os.MkdirTemp("", "pgproxy-measure-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer os.RemoveAll(dir)
	programs := installation.In(o.bin)
	if o.bin == "" {
		if programs, err = installation.Build(ctx, dir); err != nil {
			return err
		}
	}
	chosen, err := choose(o)
	if err != nil {
		return err
	}
	unlock, err := suitelock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	var idle, loaded []scenario.Scenario
	for _, s := range chosen {
		if s.Clients = o.clients; strings.HasPrefix(s.Name, busyPrefix) {
			loaded = append(loaded, s)
		} else {
			idle = append(idle, s)
		}
	}
	idleErr := measureIdle(ctx, programs, o, idle)
	if len(loaded) == 0 || idleErr != nil && !errors.Is(idleErr, errFailed) {
		return idleErr
	}
	err = busy.run(ctx, programs, o, loaded)
	fmt.Print(busy.markdown(), busy.targets())
	if err == nil && o.doc != "" {
		err = document.Fill(o.doc, "busy failovers", busy.markdown())
	}
	return errors.Join(idleErr, err)
}

// measureIdle runs each scenario on an empty cluster of its own.
func measureIdle(ctx context.Context, programs installation.Programs, o options, chosen []scenario.Scenario) error {
	failed := false
	var all []*table
	for _, s := range chosen {
		t := &table{scenario: s}
		all = append(all, t)
		if err := t.run(ctx, programs, o); err != nil {
			if !errors.Is(err, errFailed) {
				return err
			}
			failed = true
		}
		fmt.Print(t)
	}
	if o.doc != "" && len(all) > 0 {
		if err := document.Fill(o.doc, "failovers", markdown(all)); err != nil {
			return err
		}
	}
	if failed {
		return errFailed
	}
	return nil
}

// choose returns the scenarios named by -scenario. Without that flag, it returns all scenarios for which the
// cluster has enough servers.
func choose(o options) ([]scenario.Scenario, error) {
	all := append(scenario.All(), scenario.Tolerances()...)
	if o.synchronous {
		all = scenario.Synchronous()
	}
	all = append(all, busyScenarios()...)
	var chosen []scenario.Scenario
	if o.names != "" {
		for name := range strings.SplitSeq(o.names, ",") {
			s, err := scenario.Find(all, name)
			if err != nil {
				return nil, err
			}
			chosen = append(chosen, s)
		}
		return chosen, nil
	}
	for _, s := range all {
		if o.rig.Servers >= s.Servers {
			chosen = append(chosen, s)
		}
	}
	return chosen, nil
}
