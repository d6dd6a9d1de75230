package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/test/failover/installation"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
	"github.com/pgproxy/pgproxy/test/failover/scenario"
)

// siteFlags holds the command-line flags for drawn installations.
type siteFlags struct {
	count, from  int
	crowds       int
	silences     int
	busy, power  int
	name, faults string
	tolerance    string
}

func (f *siteFlags) register() {
	flag.IntVar(&f.count, "installations", 0, "number of installations to draw; each gets -rounds faults and operations (6 if omitted)")
	flag.IntVar(&f.crowds, "crowds", 0, "number of further installations to draw, in which a crowd of TLS clients meets -rounds overloads (3 if omitted)")
	flag.IntVar(&f.silences, "silences", 0, "number of further installations to draw, in which hosts fall silent -rounds times (7 if omitted)")
	flag.IntVar(&f.busy, "busy", 0, "number of further installations to draw, in which -rounds operations and crashes meet slow disks or 500 sessions (4 if omitted)")
	flag.IntVar(&f.power, "power", 0, "number of further installations to draw, in which all hosts lose power and return -rounds times (4 if omitted)")
	flag.StringVar(&f.tolerance, "tolerance", "", "with -installation, the value of failover.tolerance, such as 0s or 10s")
	flag.IntVar(&f.from, "from", 1, "the number of the first drawn installation to run")
	flag.StringVar(&f.name, "installation", "", "one installation to run with -faults, such as fence/strict/own-files")
	flag.StringVar(&f.faults, "faults", "", "with -installation, the comma-separated faults of its rounds, each as NAME, NAME@primary, NAME@standby, a silence such as blackout@all:2s, a busy round such as slow-replay+promote or a power cut such as staggered/primary-late; with -rounds, the faults to draw from")
}

func (f *siteFlags) selected() bool { return *f != siteFlags{from: 1} }

// plans returns the installations that the flags select.
func (f *siteFlags) plans(seed uint64, rounds int) (_ []site.Plan, err error) {
	allowed := " seed bin logs all-logs n keep-going installations crowds silences busy power from rounds "
	if f.name != "" {
		allowed = " seed bin logs all-logs n installation tolerance faults rounds "
	}
	flag.Visit(func(given *flag.Flag) {
		if !strings.Contains(allowed, " "+given.Name+" ") {
			err = fmt.Errorf("-%s does not apply here; these flags do: %s", given.Name, strings.TrimSpace(allowed))
		}
	})
	switch {
	case err != nil:
		return nil, err
	case f.name != "" && f.faults == "":
		return nil, errors.New("-installation needs -faults")
	case f.name != "":
		s, err := site.Parse(f.name)
		faults := strings.Split(f.faults, ",")
		if rounds > 0 {
			faults = site.DrawFaults(seed, rounds, faults)
		}
		return []site.Plan{{Site: s, Faults: faults, Tolerance: f.tolerance}}, err
	case min(f.count, f.crowds, f.silences, f.busy, f.power) < 0 || f.from < 1 || f.from > f.count+f.crowds+f.silences+f.busy+f.power:
		return nil, errors.New("the number of installations must be positive, and -from must be between 1 and that number")
	}
	return slices.Concat(
		site.Draw(seed, f.count, cmp.Or(rounds, site.Rounds), scenario.Menu),
		site.DrawCrowds(seed, f.crowds, cmp.Or(rounds, len(site.Overloads))),
		site.DrawSilences(seed, f.silences, cmp.Or(rounds, site.SilenceRounds)),
		site.DrawBusy(seed, f.busy, cmp.Or(rounds, site.BusyRounds)),
		site.DrawPowerCuts(seed, f.power, cmp.Or(rounds, site.PowerRounds)),
	), nil
}

// run runs the selected installations one after the other. It shares the flags for logs, -n and -keep-going with p.
func (f *siteFlags) run(ctx context.Context, seed uint64, rounds int, bin string, p *partialRun) error {
	plans, err := f.plans(seed, rounds)
	if err != nil {
		return err
	}
	var failed []error
	for n := f.from; n <= len(plans) && ctx.Err() == nil && (failed == nil || p.keepGoing); n++ {
		plan := plans[n-1]
		repeat := fmt.Sprintf("-seed %d -installation %s -faults %s", seed, plan.Site, strings.Join(plan.Faults, ","))
		if plan.Tolerance != "" {
			repeat += " -tolerance " + plan.Tolerance
		}
		fmt.Printf("installation %d of %d: %s\n", n, len(plans), repeat)
		if p.dryRun {
			continue
		}
		if err := runSite(ctx, seed, plan, bin, p); err != nil {
			fmt.Printf("FAIL %v\n", err)
			failed = append(failed, fmt.Errorf("failed: %s", repeat))
		}
	}
	return errors.Join(append(failed, ctx.Err())...)
}

// runSite builds one installation and runs its rounds.
func runSite(ctx context.Context, seed uint64, plan site.Plan, bin string, p *partialRun) error {
	var timeline roundLog
	c, err := scenario.NewSiteChaos(seed, plan, timeline.echo)
	if err != nil {
		return err
	}
	options := c.Options()
	options.Disk = diskSize
	if version := plan.Site.SubscriberVersion(); version != 0 {
		if options.Postgres, err = installation.Postgres(ctx, version); err != nil {
			return err
		}
	}
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	in, err := installation.Start(starting, installation.In(bin), options)
	if err != nil {
		return err
	}
	length := randomFlags{rounds: len(plan.Faults)}
	err = length.runRounds(ctx, c, in, func(round int, missed error) error {
		return late.Passed(bin, fmt.Sprintf("chaos, seed %d, %s, round %d", seed, plan.Site, round), missed)
	})
	c.Close()
	if (err != nil || p.allLogs) && ctx.Err() == nil {
		dir := filepath.Join(p.logs, fmt.Sprintf("seed-%d-%s", seed, strings.ReplaceAll(plan.Site.String(), "/", "-")))
		fmt.Println("logs in", dir)
		timeline.printf("errors: %v", err)
		err = errors.Join(err, timeline.save(ctx, dir, in))
	}
	return errors.Join(err, in.Close())
}
