package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// options holds the command-line options.
type options struct {
	pgproxy, other string         // binary to measure; optional second binary to compare it with
	peers          string         // directory with the other proxies and pgbench
	cases          *regexp.Regexp // cases to measure; nil means those of options.defaults
	systems        []string       // systems to measure; empty means all, or those of options.defaults if cases is nil
	targets        bool           // measure only the cases that have a target
	table          string         // the one table of the manual to measure; empty means all
	loops          int            // pgproxy's listen.loops, and the number of Odyssey's worker threads
	rounds         int
	duration       time.Duration // length of one pgbench run

	idle                int           // number of clients in the idle cases
	idleTime            time.Duration // how long the idle clients are observed
	crowd, crowdServers int           // numbers of clients and server connections in crowdCases
	storm               int           // number of clients in loginStorm
	lockTime            time.Duration // how long afterLock holds its lock
	recoveryTime        time.Duration // time from the end of that lock to the measurement
	databases           int           // number of databases in databasesCase
	databasesTime       time.Duration // how long that case is measured

	output, markdown string // JSON output file; optional Markdown file for the tables of ratios
}

func main() {
	// A child process dies with the thread that started it (Pdeathsig). All children are started from this
	// goroutine, so lock it to a thread that lives as long as the process.
	runtime.LockOSThread()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	o, err := parseOptions(os.Args[1:])
	if err == nil {
		_, err = suitelock.Acquire(ctx) // the exit releases the lock
	}
	if err == nil {
		err = run(ctx, o)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func parseOptions(args []string) (options, error) {
	o := options{idle: 10000, idleTime: 10 * time.Second, storm: 1500, lockTime: 5 * time.Second, recoveryTime: 25 * time.Second}
	o.databases, o.databasesTime = 500, time.Minute // autovacuum visits each database once a minute
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	quick := flags.Bool("quick", false, "run one round of one second with fewer clients (about five minutes)")
	originals := slices.DeleteFunc(systemNames(), func(name string) bool { return strings.HasSuffix(name, otherSuffix) })
	names := flags.String("systems", "", "comma-separated systems to measure, from "+strings.Join(originals, ","))
	flags.Func("run", "measure the cases that match this regular `expression` on all systems (default: the tables in docs/benchmarks.md)",
		func(pattern string) (err error) {
			o.cases, err = regexp.Compile(pattern)
			return err
		})
	flags.BoolVar(&o.targets, "targets", false, "measure only the cases and systems that have a performance target")
	flags.StringVar(&o.table, "table", "", "measure only this table of docs/benchmarks.md: defaults, fresh, bench, odyssey, cpus, overload or databases")
	flags.IntVar(&o.loops, "loops", (runtime.GOMAXPROCS(0)+1)/2, "pgproxy's listen.loops, and the number of Odyssey's worker threads")
	flags.IntVar(&o.rounds, "rounds", 10, "number of runs of each case on each system; the median is reported")
	flags.DurationVar(&o.duration, "duration", 2*time.Second, "length of one pgbench run, in whole seconds")
	flags.StringVar(&o.pgproxy, "pgproxy", "bin/pgproxy", "pgproxy binary to measure")
	flags.StringVar(&o.other, "other", "", "second pgproxy binary to compare with; its systems have the suffix "+otherSuffix)
	flags.StringVar(&o.peers, "peers", "bin/peers/bin", "directory with the other proxies and pgbench; missing programs are taken from this machine")
	flags.IntVar(&o.crowd, "crowd", 5000, "number of clients in the cases with the most clients; others have a fifth of it")
	flags.IntVar(&o.crowdServers, "servers", 50, "number of server connections that the -crowd clients share, unless pgproxy keeps its defaults")
	flags.StringVar(&o.output, "o", "bench.json", "file for the results in JSON")
	flags.StringVar(&o.markdown, "markdown", "", "also write each table that is measured completely to this Markdown file, between its markers")
	_ = flags.Parse(args) // Parse exits if a flag is invalid.
	if *quick {
		o.rounds, o.duration, o.idleTime = 1, time.Second, time.Second
		o.idle, o.crowd, o.crowdServers = 500, 500, 5
		o.storm, o.lockTime, o.recoveryTime = 150, time.Second, time.Second
		o.databases, o.databasesTime = 30, visitInterval
	}
	if *names != "" {
		o.systems = strings.Split(*names, ",")
	}
	for _, name := range o.systems {
		if !slices.Contains(systemNames(), name) {
			return o, fmt.Errorf("unknown system %q", name)
		}
	}
	if flags.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if o.rounds < 1 || o.loops < 1 || o.duration < time.Second {
		return o, errors.New("rounds and loops must be at least 1, duration at least 1s")
	}
	if o.table != "" && manualTables(o)[o.table] == nil {
		return o, fmt.Errorf("unknown table %q", o.table)
	}
	if o.markdown != "" && len(o.completeTables()) == 0 {
		return o, errors.New("-markdown needs all measurements of a table: select one with -table")
	}
	return o, nil
}

// run runs all measurements. It stops the servers and proxies at the end, even after an error.
func run(ctx context.Context, o options) (err error) {
	// Go raises the limit on open files for this process, but children inherit the higher limit only if it is
	// set explicitly.
	var files syscall.Rlimit
	err = errors.Join(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files), syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files))
	if err != nil {
		return fmt.Errorf("raise limit of open files: %w", err)
	}
	if o.peers, err = filepath.Abs(o.peers); err != nil {
		return err
	}
	// Debian installs daemons in /usr/sbin, which is not in an ordinary user's PATH.
	os.Setenv("PATH", o.peers+":"+os.Getenv("PATH")+":/usr/sbin")
	b := &testbed{options: o, hugePages: addHugePages(hugePages)}
	if b.hugePages {
		defer addHugePages(-hugePages)
	}
	if err := b.startServers(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close(context.WithoutCancel(ctx))) }()
	if err := b.fill(ctx); err != nil {
		return err
	}
	report := newReport(ctx, b)
	for _, st := range stages(o) {
		if err := st.run(ctx, b, report); err != nil {
			return err
		}
	}
	return report.publish(os.Stdout, o)
}
