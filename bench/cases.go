package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
)

// A load runs a workload against a system and measures it.
type load func(context.Context, *testbed, *system) (measurement, error)

type benchCase struct {
	name string
	// unit is the unit of work that costs are divided by, "tx" or "MB". Cases that do not measure a cost use
	// sessionUnit or readsUnit.
	unit string
	// on reports whether the case applies to a system. If on is nil, the case applies to all systems.
	on   func(*system) bool
	load load
}

const (
	sessionUnit = "session" // unit of the cases that measure memory
	readsUnit   = "reads"   // unit of the cases that measure the standbys' share of reads
)

func isProxy(s *system) bool       { return s.name != direct }
func authenticates(s *system) bool { return s.name != direct && s.name != haproxy }
func encrypts(s *system) bool      { return s.Mode != "" }

// sharesConnections reports whether the clients of s share server connections between transactions.
func sharesConnections(s *system) bool { return s.Mode == "transaction" }

func balances(s *system) bool { return s.name == pgpool || s.Balance == "statement" && s.Loops == 0 }

// stages returns the stages of the benchmark in the order of the report.
func stages(o options) []stage {
	// few is a number of clients that every system can serve. pgpool-II needs a process for each client.
	const few = 500
	const defaultSize = 20 // PgBouncer's default_pool_size
	idleName := fmt.Sprintf("%d idle clients", o.idle)
	return []stage{
		{systems: systems(defaultSize, few+20), alone: true, cases: []benchCase{
			{fmt.Sprintf("%d idle sessions", few), sessionUnit, isProxy, idle(few, "")},
		}},
		{systems: systems(defaultSize, o.idle+20), alone: true, cases: []benchCase{
			{idleName, sessionUnit, sharesConnections, idle(o.idle, "")},
			{idleName + ", TLS", sessionUnit, sharesConnections, idle(o.idle, "sslmode=require")},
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
		"select beside 1000 writes a second to another table, c=16", readsUnit, balances, readsDuringWrites,
	})
	add("connect per transaction, scram, c=16", pgbench{args: "-c 16 -S -C"}, nil)
	add("connect per transaction, trust, c=16", pgbench{args: "-c 16 -S -C", params: "user=trusted"}, authenticates)
	add("select simple, c=16, TLS", pgbench{args: "-c 16 -S", params: "sslmode=require"}, encrypts)
	add("connect per transaction, scram, c=16, TLS", pgbench{args: "-c 16 -S -C", params: "sslmode=require"}, encrypts)
	return append(all,
		benchCase{"result of 200 MB", "MB", nil, bulk(readResult)},
		benchCase{"copy out of 200 MB", "MB", nil, bulk(copyOut)},
		benchCase{"copy in of 200 MB", "MB", nil, bulk(copyIn)})
}

// crowdCases returns the cases in which many clients share few server connections. With 100 clients per
// connection, a transaction spends 99% of its time waiting for one, so the ratio of the 99th percentile to
// the median shows how fair the queue is.
//
// Each client runs a fixed number of transactions. A fixed duration (pgbench -T) would include the seconds
// that the clients need to connect.
func crowdCases(o options) []benchCase {
	var all []benchCase
	for _, mode := range []string{"simple", "extended", "prepared"} {
		name := fmt.Sprintf("select %s, %d clients on %d servers", mode, o.crowd, o.crowdServers)
		load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", o.crowd, mode), transactions: 20}
		all = append(all, benchCase{name, "tx", sharesConnections, load.run})
	}
	return all
}

// A stage is a set of systems that are up at the same time, and the cases that they run in interleaved
// rounds.
type stage struct {
	systems []*system
	cases   []benchCase
	// If alone is true, each case runs for one round on a freshly started system, so that memory left from an
	// earlier load is not counted.
	alone bool
}

// on returns the systems on which case c is to run, given the command-line options.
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

// run measures the selected cases of the stage and prints each measurement as soon as it is available.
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
			// A system's position in the round may affect its result, so the order rotates from round to
			// round.
			for i := range on {
				s := on[(i+round)%len(on)]
				m, err := b.measure(ctx, c, s)
				if err != nil {
					return err
				}
				line, _ := json.Marshal(m) // A measurement contains only numbers and a string.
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

// measure runs a case once. If the system fails under the load, the failure is recorded in the measurement.
// measure returns an error only if the benchmark cannot continue, for example because ctx is canceled or the
// system does not start.
func (b *testbed) measure(ctx context.Context, c benchCase, s *system) (m measurement, err error) {
	if s.Dir == "" {
		if err := b.start(ctx, s); err != nil {
			return m, fmt.Errorf("start %s: %w\n%s", s.name, err, s.logTail())
		}
	}
	// Let the standbys replay the WAL of the previous measurement.
	if err := b.WaitForCatchup(ctx); err != nil {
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
