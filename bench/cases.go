package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
)

// load is put on a system and measured.
type load func(context.Context, *testbed, *system) (measurement, error)

type benchCase struct {
	name string
	unit string             // tx, MB; reads or session where something else is measured than what one costs
	on   func(*system) bool // whom it makes sense for; nil: all
	load load
}

const (
	sessionUnit = "session" // of cases that measure memory
	readsUnit   = "reads"   // of those that measure who answers
)

func isProxy(s *system) bool    { return s.name != direct }
func knowsUsers(s *system) bool { return s.name != direct && s.name != haproxy }
func encrypts(s *system) bool   { return s.Mode != "" }
func shares(s *system) bool     { return s.Mode == "transaction" } // server connections, between transactions
func balances(s *system) bool   { return s.name == pgpool || s.Balance == "statement" && s.Loops == 0 }

// stages in the order of the report.
func stages(o options) []stage {
	const few = 500        // that each system can take part in: pgpool-II has a process for each
	const defaultSize = 20 // PgBouncer's default_pool_size
	idleName := fmt.Sprintf("%d idle clients", o.idle)
	return []stage{
		{systems: systems(defaultSize, few+20), alone: true, cases: []benchCase{
			{fmt.Sprintf("%d idle sessions", few), sessionUnit, isProxy, idle(few, "")},
		}},
		{systems: systems(defaultSize, o.idle+20), alone: true, cases: []benchCase{
			{idleName, sessionUnit, shares, idle(o.idle, "")},
			{idleName + ", TLS", sessionUnit, shares, idle(o.idle, "sslmode=require")},
		}},
		{systems: systems(defaultSize, 80), cases: loadCases()},
		{systems: systems(o.crowdServers, o.crowd+20), cases: crowdCases(o)},
	}
}

func loadCases() []benchCase {
	var all []benchCase
	add := func(name string, load pgbench, on func(*system) bool) {
		all = append(all, benchCase{name, "tx", on, load.run})
	}
	for _, mode := range []string{"simple", "extended", "prepared"} {
		for _, clients := range []int{1, 16, 64} {
			load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", clients, mode)}
			add(fmt.Sprintf("select %s, c=%d", mode, clients), load, nil)
		}
	}
	add("tpc-b, c=16", pgbench{args: "-c 16 -b tpcb-like"}, nil)
	add("tpc-b, c=64", pgbench{args: "-c 64 -b tpcb-like"}, nil)
	for _, mode := range []string{"extended", "prepared"} {
		for _, load := range []struct{ name, script string }{
			{"pipeline of 20 reads", "pipeline-reads.sql"},
			{"pipeline of 20 writes", "pipeline-writes.sql"},
			{"pipeline of a tpc-b", "pipeline-tpcb.sql"},
		} {
			add(fmt.Sprintf("%s, %s, c=16", load.name, mode), pgbench{args: "-c 16 -f " + load.script + " -M " + mode}, nil)
		}
	}
	add("nine reads to a write, c=16", pgbench{args: "-c 16 -b select-only@9 -f write.sql@1"}, nil)
	add("a function that sets the tenant, c=16", pgbench{args: "-c 16 -f tenant.sql"}, nil)
	add("select with a function, c=64", pgbench{args: "-c 64 -f plain.sql"}, nil)
	add("select with a function that needs a reset, c=64", pgbench{args: "-c 64 -f reset.sql"}, nil)
	add("tpc-b with a function that needs a reset, c=64", pgbench{args: "-c 64 -f reset-tpcb.sql"}, nil)
	all = append(all, benchCase{
		"select beside 1000 writes a second to another table, c=16", readsUnit, balances, readsBesideWrites,
	})
	add("connect per transaction, scram, c=16", pgbench{args: "-c 16 -S -C"}, nil)
	add("connect per transaction, trust, c=16", pgbench{args: "-c 16 -S -C", params: "user=trusted"}, knowsUsers)
	add("select simple, c=16, TLS", pgbench{args: "-c 16 -S", params: "sslmode=require"}, encrypts)
	add("connect per transaction, scram, c=16, TLS", pgbench{args: "-c 16 -S -C", params: "sslmode=require"}, encrypts)
	return append(all,
		benchCase{"result of 200 MB", "MB", nil, bulk(readResult)},
		benchCase{"copy out of 200 MB", "MB", nil, bulk(copyOut)},
		benchCase{"copy in of 200 MB", "MB", nil, bulk(copyIn)})
}

// crowdCases: the time of a transaction is nearly all waiting for a server connection. With a hundred clients for
// each it is 99 parts of 100, and the 99th percentile over the median says how fair the queue is. Each client runs a
// number of transactions: a time would begin before all are connected (pgbench -T), and that takes seconds.
func crowdCases(o options) []benchCase {
	var all []benchCase
	for _, mode := range []string{"simple", "extended", "prepared"} {
		name := fmt.Sprintf("select %s, %d clients on %d servers", mode, o.crowd, o.crowdServers)
		load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", o.crowd, mode), transactions: 20}
		all = append(all, benchCase{name, "tx", shares, load.run})
	}
	return all
}

// stage is systems that run at the same time, and the cases that they are given in interleaved rounds.
type stage struct {
	systems []*system
	cases   []benchCase
	// alone: each system is started for each case and stopped after it, once, so that no memory of an earlier load is
	// counted.
	alone bool
}

// on returns the systems that the command line asks for a case on.
func (st stage) on(c benchCase, o options) (all []*system) {
	for _, s := range st.systems {
		if (c.on == nil || c.on(s)) && (s.name != other || o.other != "") &&
			o.cases.MatchString(c.name) && (len(o.systems) == 0 || slices.Contains(o.systems, s.name)) &&
			(!o.targets || slices.ContainsFunc(targets(o), func(t target) bool { return t.needs(c.name, s.name) })) {
			all = append(all, s)
		}
	}
	return all
}

// run measures the wanted cases of the stage, and prints each number at once.
func (st stage) run(ctx context.Context, b *testbed, report *report) error {
	defer func() {
		for _, s := range st.systems {
			s.stop()
		}
	}()
	for _, c := range st.cases {
		on, rounds := st.on(c, b.options), b.rounds
		if len(on) == 0 {
			continue
		}
		if st.alone {
			rounds = 1
		}
		for round := range rounds {
			// Whoever runs right after the load of another has an advantage or not; each has each place as often as
			// the rounds allow.
			for i := range on {
				s := on[(i+round)%len(on)]
				m, err := b.measure(ctx, c, s)
				if err != nil {
					return err
				}
				line, _ := json.Marshal(m) // numbers and a text
				fmt.Fprintf(os.Stderr, "%s: %s: %s\n", c.name, s.name, line)
				report.add(c, s.name, m)
				if st.alone {
					s.stop()
				}
			}
		}
	}
	return nil
}

// measure runs a case once. What a system cannot do is a result; only the end of the program, or a system that does
// not start, is an error.
func (b *testbed) measure(ctx context.Context, c benchCase, s *system) (m measurement, err error) {
	if s.Dir == "" {
		if err := b.start(ctx, s); err != nil {
			return m, fmt.Errorf("start %s: %w\n%s", s.name, err, s.logTail())
		}
	}
	if err := b.WaitForCatchup(ctx); err != nil { // with what was measured before
		return m, err
	}
	defer s.pause()
	if err = s.resume(ctx); err == nil {
		m, err = c.load(ctx, b, s)
	}
	if err != nil && ctx.Err() == nil {
		fmt.Fprintf(os.Stderr, "%s\n", s.logTail())
		m = measurement{Err: err.Error()}
	}
	return m, ctx.Err()
}
