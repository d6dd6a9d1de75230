// Command measure runs the clients of test/clients through many failovers and switchovers, against pgproxy
// and optionally pgpool-II. It prints the results side by side. It needs root.
//
//	go run ./test/clients/measure -clients 200 -failovers 20 -switchovers 20 -pool transaction -target pgproxy,pgpool
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
	"github.com/pgproxy/pgproxy/test/clients"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// errViolated is returned after the violations have been printed.
var errViolated = errors.New("pgproxy violated its guarantees to clients")

func main() { installation.Main("measure", run) }

func run(ctx context.Context) error {
	var o clients.Options
	flag.IntVar(&o.Clients, "clients", 200, "total number of clients")
	flag.DurationVar(&o.Pace, "pace", 500*time.Millisecond, "pause between a client's operations")
	flag.IntVar(&o.Failovers, "failovers", 5, "number of failovers, each caused by killing the primary")
	flag.IntVar(&o.Switchovers, "switchovers", 5, "number of switchovers")
	flag.StringVar(&o.Pool, "pool", "transaction", "pgproxy's pool.mode")
	flag.IntVar(&o.PoolSize, "size", 20, "pgproxy's pool.size")
	flag.BoolVar(&o.Asynchronous, "async", false, "run without a synchronous standby")
	flag.BoolVar(&o.Patient, "patient", false, "use long timeouts, for a machine that is too slow for this many clients")
	flag.StringVar(&o.Sections, "config", "", "additional sections for pgproxy.yaml")
	flag.StringVar(&o.LogLevel, "log", "info", "pgproxy's log.level")
	flag.StringVar(&o.Events, "events", "", "write all client events of the last target to this file")
	flag.StringVar(&o.Logs, "logs", "", "copy pgproxy's logs to this existing directory")
	targets := flag.String("target", clients.Pgproxy, "comma-separated proxies to measure, from "+clients.Pgproxy+", "+clients.Pgpool)
	bin := flag.String("bin", "", "directory with pgproxy's binaries; if empty, they are built")
	flag.Parse()
	o.Log = func(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }
	dir, err := os.MkdirTemp("", "pgproxy-measure-")
	if err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	defer os.RemoveAll(dir)
	o.Programs = installation.In(*bin)
	if *bin == "" {
		if o.Programs, err = installation.Build(ctx, dir); err != nil {
			return err
		}
	}
	unlock, err := suitelock.Acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	var results []*clients.Result
	for target := range strings.SplitSeq(*targets, ",") {
		o.Target = target
		r, err := clients.Run(ctx, o)
		if err != nil {
			clients.Print(os.Stdout, results) // The results of the earlier targets are still valid.
			return fmt.Errorf("%s: %w", target, err)
		}
		results = append(results, r)
	}
	clients.Print(os.Stdout, results)
	return violated(results)
}

// violated prints pgproxy's violations and returns errViolated if there are any. It ignores other targets,
// which run only for comparison.
func violated(results []*clients.Result) error {
	for _, r := range results {
		if r.Target != clients.Pgproxy || len(r.Violations) == 0 {
			continue
		}
		fmt.Printf("\nguarantees that %s violated:\n  %s\n", r.Target, strings.Join(r.Violations, "\n  "))
		return errViolated
	}
	return nil
}
