package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A load runs a workload against a system and measures it.
type load func(context.Context, *testbed, *system) (measurement, error)

type benchCase struct {
	name string
	// unit is the unit of work that costs are divided by, "tx" or "MB". Cases that do not measure a cost use
	// sessionUnit, readsUnit or instructionsUnit.
	unit string
	// on reports whether the case applies to a system. If on is nil, the case applies to all systems.
	on   func(*system) bool
	load load
	// setups change the servers for the duration of the case.
	setups []setup
}

// A setup changes the servers. The caller must call undo, even if err is not nil.
type setup func(context.Context, *testbed) (undo func() error, err error)

const (
	sessionUnit = "session" // unit of the cases that measure memory
	readsUnit   = "reads"   // unit of the cases that measure the standbys' share of reads
)

const (
	selectCase        = "select extended, c=16"
	simpleSelectCase  = "select simple, c=16"
	rangeCase         = "range of 100 rows, extended, c=16"
	joinCase          = "join extended, c=16"
	scalingCase       = "join extended, c=60, a quarter of a CPU per server"
	mixedScalingCase  = "join extended with 5 % of inserts, c=60, a quarter of a CPU per server"
	seriesCase        = "series of selects, extended, c=1"
	busySeriesCase    = "series of selects beside 500 commits a second, extended, c=1"
	transactionsCase  = "reads in a transaction, extended, c=16"
	simpleJoinCase    = "join simple, c=16"
	pageCase          = "page extended, c=16"
	simplePageCase    = "page simple, c=16"
	formCase          = "form extended, c=16"
	slowPageCase      = "page with waits of 10 ms, 200 clients on 10 servers"
	tpcbCase          = "tpc-b extended, c=16"
	simpleTPCBCase    = "tpc-b simple, c=16"
	resultCase        = "result of 200 MB"
	copyOutCase       = "copy out of 200 MB"
	copyInCase        = "copy in of 200 MB"
	tenantCase        = "tenant extended, c=16"
	tenantScalingCase = "tenant extended, c=16, a quarter of a CPU per server"
	rsaLoginCase      = "login with TLS, RSA 2048, c=16"
	ecdsaLoginCase    = "login with TLS, ECDSA P-256, c=16"
	tlsReadCase       = "select prepared, TLS on both sides, c=16"
	tlsWriteCase      = "tpc-b prepared, TLS on both sides, c=16"
)

const (
	rsaKey   = "RSA 2048"
	ecdsaKey = "ECDSA P-256"
)

func stormCase(o options, key string) string {
	return fmt.Sprintf("storm of %d logins with TLS, %s", o.storm, key)
}

func lockCase(o options) string {
	return fmt.Sprintf("requests %.0f s after a lock of %.0f s", o.recoveryTime.Seconds(), o.lockTime.Seconds())
}

func isProxy(s *system) bool       { return s.name != direct }
func authenticates(s *system) bool { return s.name != direct && s.name != haproxy }
func encrypts(s *system) bool      { return s.Mode != "" }

// sharesConnections reports whether the clients of s share server connections between transactions.
func sharesConnections(s *system) bool { return s.Mode == "transaction" }

func balances(s *system) bool {
	return s.name == pgpool || s.name == defaultThree || s.Balance == "statement"
}

// stages returns the stages of the benchmark in the order of the report.
func stages(o options) []stage {
	// few is a number of clients that every system can serve. pgpool-II needs a process for each client.
	const few = 500
	const defaultSize = 20 // PgBouncer's default_pool_size
	idleName := fmt.Sprintf("%d idle clients", o.idle)
	return append([]stage{
		{systems: systems(defaultSize, few+20, o.loops), alone: true, cases: []benchCase{
			{fmt.Sprintf("%d idle sessions", few), sessionUnit, isProxy, idle(few, ""), nil},
		}},
		{systems: systems(defaultSize, o.idle+20, o.loops), alone: true, cases: []benchCase{
			{idleName, sessionUnit, sharesConnections, idle(o.idle, ""), nil},
			{idleName + ", TLS", sessionUnit, sharesConnections, idle(o.idle, "sslmode=require"), nil},
		}},
		databasesStage(o, defaultSize),
		{systems: systems(10, 220, o.loops), cases: []benchCase{
			{slowPageCase, "tx", sharesConnections, pgbench{args: "-c 200 -f slow-page.sql -M extended", params: "user=trusted"}.run, nil},
		}},
		{systems: systems(defaultSize, 80, o.loops), cases: loadCases()},
		{systems: forCrowds(systems(o.crowdServers, o.crowd+20, o.loops)), cases: crowdCases(o)},
		manyCPUsStage(defaultSize),
		instructionsStage(defaultSize),
	}, overloadStages(o, defaultSize)...)
}

// overloadStages returns the stages that compare pgproxy with PgBouncer under overload and with TLS.
func overloadStages(o options, size int) []stage {
	rivals := func(size int, tls encryption) (all []*system) {
		// A proxy may still count the connections that clients have given up.
		for _, s := range systems(size, 10000, o.loops) {
			if name := strings.TrimSuffix(s.name, otherSuffix); slices.Contains([]string{pgbouncer, defaultOne, defaultThree, pgproxyP}, name) {
				s.oneServer, s.TLS = name != defaultThree, tls
				all = append(all, s)
			}
		}
		return all
	}
	withTLS := func(args string) load { return pgbench{args: args, params: "sslmode=require"}.run }
	login := withTLS("-c 16 -S -C")
	return []stage{
		{systems: forCrowds(rivals(size, encryption{RSA: true})), cases: []benchCase{{stormCase(o, rsaKey), "tx", nil, loginStorm, nil}}},
		{systems: rivals(size, encryption{RSA: true}), cases: []benchCase{{rsaLoginCase, "tx", nil, login, nil}}},
		{systems: forCrowds(rivals(size, encryption{})), cases: []benchCase{{stormCase(o, ecdsaKey), "tx", nil, loginStorm, nil}}},
		{systems: rivals(size, encryption{}), cases: []benchCase{{ecdsaLoginCase, "tx", nil, login, nil}}},
		{systems: rivals(lockPoolSize, encryption{}), alone: true, cases: []benchCase{{lockCase(o), "tx", sharesConnections, afterLock, nil}}},
		{systems: rivals(size, encryption{ToServers: true}), cases: []benchCase{
			{tlsReadCase, "tx", nil, withTLS("-c 16 -S -M prepared"), []setup{offerTLS}},
			{tlsWriteCase, "tx", nil, withTLS("-c 16 -b tpcb-like -M prepared"), []setup{offerTLS}},
		}},
	}
}

func loadCases() []benchCase {
	var all []benchCase
	add := func(name string, load pgbench, on func(*system) bool) {
		all = append(all, benchCase{name, "tx", on, load.run, nil})
	}
	for _, mode := range []string{"simple", "extended", "prepared"} {
		for _, clients := range []int{1, 16, 64} {
			load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", clients, mode)}
			add(fmt.Sprintf("select %s, c=%d", mode, clients), load, nil)
		}
	}
	// The join comes before the writes, which leave dead rows in its tables.
	add(joinCase, pgbench{args: "-c 16 -f join.sql -M extended"}, nil)
	add(rangeCase, pgbench{args: "-c 16 -f range.sql -M extended"}, nil)
	add(simpleJoinCase, pgbench{args: "-c 16 -f join.sql -M simple"}, nil)
	add(pageCase, pgbench{args: "-c 16 -f page.sql -M extended"}, nil)
	add(simplePageCase, pgbench{args: "-c 16 -f page.sql -M simple"}, nil)
	// These runs also need time for 60 logins, and for unlimitedStart.
	joins := pgbench{args: "-c 60 -f join.sql -M extended", longer: 3 * time.Second}
	mixed := pgbench{args: "-c 60 -f join.sql@95 -f insert.sql@5 -M extended", longer: 3 * time.Second}
	series := pgbench{args: "-c 1 -S -M extended"}
	all = append(all,
		benchCase{scalingCase, readsUnit, nil, withStandbyShare(joins.run), []setup{countStatements, limitServers}},
		benchCase{mixedScalingCase, readsUnit, nil, withStandbyShare(mixed.run), []setup{countStatements, limitServers}},
		benchCase{seriesCase, readsUnit, nil, withStandbyShare(series.run), []setup{countStatements}},
		benchCase{busySeriesCase, readsUnit, nil, readsDuringWrites{series, 500}.run, []setup{countStatements}},
		benchCase{
			transactionsCase, readsUnit, nil,
			withStandbyShare(pgbench{args: "-c 16 -f transaction.sql -M extended"}.run),
			[]setup{countStatements},
		})
	tenants := withStandbyShare(pgbench{args: "-c 16 -f row-security.sql -M extended", longer: unlimitedStart, checksRows: true}.run)
	all = append(all,
		benchCase{tenantCase, readsUnit, nil, tenants, []setup{addTenants, countStatements}},
		benchCase{tenantScalingCase, readsUnit, nil, tenants, []setup{addTenants, countStatements, limitServers}})
	add(formCase, pgbench{args: "-c 16 -f form.sql -M extended"}, nil)
	add(tpcbCase, pgbench{args: "-c 16 -b tpcb-like -M extended"}, nil)
	add(simpleTPCBCase, pgbench{args: "-c 16 -b tpcb-like"}, nil)
	add("tpc-b simple, c=64", pgbench{args: "-c 64 -b tpcb-like"}, nil)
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
		"select beside 1000 writes a second to another table, c=16", readsUnit, balances,
		readsDuringWrites{pgbench{args: "-c 16 -S"}, 1000}.run,
		[]setup{countStatements},
	})
	add("connect per transaction, scram, c=16", pgbench{args: "-c 16 -S -C"}, nil)
	add("connect per transaction, trust, c=16", pgbench{args: "-c 16 -S -C", params: "user=trusted"}, authenticates)
	add("select simple, c=16, TLS", pgbench{args: "-c 16 -S", params: "sslmode=require"}, encrypts)
	return append(all,
		benchCase{resultCase, "MB", nil, bulk(readResult), nil},
		benchCase{copyOutCase, "MB", nil, bulk(copyOut), nil},
		benchCase{copyInCase, "MB", nil, bulk(copyIn), nil})
}

// crowdCases returns the cases in which many clients share few server connections. With 100 clients per
// connection, a transaction spends 99% of its time waiting for one, so the ratio of the 99th percentile to
// the median shows how fair the queue is.
//
// The clients log in without a password, and a run lasts longer, because its duration includes the time that they need to
// connect.
func crowdCases(o options) []benchCase {
	var all []benchCase
	add := func(clients int, mode string, longer time.Duration) {
		load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", clients, mode), longer: longer, params: "user=trusted"}
		all = append(all, benchCase{crowdCase(clients, mode), "tx", sharesConnections, load.run, nil})
	}
	for _, mode := range []string{"simple", "extended", "prepared"} {
		add(o.crowd/5, mode, time.Second)
		add(o.crowd, mode, 3*time.Second)
	}
	return all
}

func crowdCase(clients int, mode string) string { return fmt.Sprintf("select %s, c=%d", mode, clients) }
