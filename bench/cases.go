package main

import (
	"context"
	"fmt"
	"strings"
	"time"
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
	joinCase          = "join extended, c=16"
	scalingCase       = "join extended, c=16, a quarter of a CPU per server"
	transactionsCase  = "reads in a transaction, extended, c=16"
	simpleJoinCase    = "join simple, c=16"
	pageCase          = "page extended, c=16"
	simplePageCase    = "page simple, c=16"
	formCase          = "form extended, c=16"
	slowPageCase      = "page with waits of 10 ms, 200 clients on 10 servers"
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

func balances(s *system) bool { return s.name == pgpool || s.Balance == "statement" }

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
		{systems: systems(o.crowdServers, o.crowd+20, o.loops), cases: crowdCases(o)},
		manyCPUsStage(defaultSize),
	}, overloadStages(o, defaultSize)...)
}

// overloadStages returns the stages that compare pgproxy with PgBouncer under overload and with TLS.
func overloadStages(o options, size int) []stage {
	pair := func(size int, tls encryption) (all []*system) {
		// A proxy may still count the connections that clients have given up.
		for _, s := range systems(size, 10000, o.loops) {
			if s.name == pgbouncer || strings.TrimSuffix(s.name, otherSuffix) == pgproxyP {
				s.oneServer, s.TLS = true, tls
				all = append(all, s)
			}
		}
		return all
	}
	withTLS := func(args string) load { return pgbench{args: args, params: "sslmode=require"}.run }
	login := withTLS("-c 16 -S -C")
	return []stage{
		{systems: pair(size, encryption{RSA: true}), cases: []benchCase{
			{stormCase(o, rsaKey), "tx", nil, loginStorm, nil},
			{rsaLoginCase, "tx", nil, login, nil},
		}},
		{systems: pair(size, encryption{}), cases: []benchCase{
			{stormCase(o, ecdsaKey), "tx", nil, loginStorm, nil},
			{ecdsaLoginCase, "tx", nil, login, nil},
		}},
		{systems: pair(lockPoolSize, encryption{}), alone: true, cases: []benchCase{{lockCase(o), "tx", nil, afterLock, nil}}},
		{systems: pair(size, encryption{ToServers: true}), cases: []benchCase{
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
	join := pgbench{args: "-c 16 -f join.sql -M extended"}
	add(joinCase, join, nil)
	add(simpleJoinCase, pgbench{args: "-c 16 -f join.sql -M simple"}, nil)
	add(pageCase, pgbench{args: "-c 16 -f page.sql -M extended"}, nil)
	add(simplePageCase, pgbench{args: "-c 16 -f page.sql -M simple"}, nil)
	all = append(all,
		benchCase{scalingCase, readsUnit, nil, withStandbyShare(join.run), []setup{countStatements, limitServers}},
		benchCase{
			transactionsCase, readsUnit, nil,
			withStandbyShare(pgbench{args: "-c 16 -f transaction.sql -M extended"}.run),
			[]setup{countStatements},
		})
	tenants := withStandbyShare(pgbench{args: "-c 16 -f row-security.sql -M extended", checksRows: true}.run)
	all = append(all,
		benchCase{tenantCase, readsUnit, nil, tenants, []setup{addTenants, countStatements}},
		benchCase{tenantScalingCase, readsUnit, nil, tenants, []setup{addTenants, countStatements, limitServers}})
	add(formCase, pgbench{args: "-c 16 -f form.sql -M extended"}, nil)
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
		[]setup{countStatements},
	})
	add("connect per transaction, scram, c=16", pgbench{args: "-c 16 -S -C"}, nil)
	add("connect per transaction, trust, c=16", pgbench{args: "-c 16 -S -C", params: "user=trusted"}, authenticates)
	add("select simple, c=16, TLS", pgbench{args: "-c 16 -S", params: "sslmode=require"}, encrypts)
	add("connect per transaction, scram, c=16, TLS", pgbench{args: "-c 16 -S -C", params: "sslmode=require"}, encrypts)
	return append(all,
		benchCase{"result of 200 MB", "MB", nil, bulk(readResult), nil},
		benchCase{"copy out of 200 MB", "MB", nil, bulk(copyOut), nil},
		benchCase{"copy in of 200 MB", "MB", nil, bulk(copyIn), nil})
}

// crowdCases returns the cases in which many clients share few server connections. With 100 clients per
// connection, a transaction spends 99% of its time waiting for one, so the ratio of the 99th percentile to
// the median shows how fair the queue is.
//
// The clients log in without a password, and a run lasts three seconds longer, because its duration includes the
// time that they need to connect.
func crowdCases(o options) []benchCase {
	var all []benchCase
	for _, mode := range []string{"simple", "extended", "prepared"} {
		load := pgbench{args: fmt.Sprintf("-c %d -S -M %s", o.crowd, mode), longer: 3 * time.Second, params: "user=trusted"}
		all = append(all, benchCase{crowdCase(o, mode), "tx", sharesConnections, load.run, nil})
	}
	return all
}

func crowdCase(o options, mode string) string {
	return fmt.Sprintf("select %s, %d clients on %d servers", mode, o.crowd, o.crowdServers)
}
