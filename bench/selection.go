package main

import (
	"slices"
	"strings"
)

// A selection lists the systems that run each case. A system in a case costs 35 seconds, or 100 with many clients.
type selection map[string][]string

func (s selection) has(benchCase, system string) bool { return slices.Contains(s[benchCase], system) }

// all reports whether f is true for each pair of a case and a system.
func (s selection) all(f func(benchCase, system string) bool) bool {
	for benchCase, systems := range s {
		if slices.ContainsFunc(systems, func(system string) bool { return !f(benchCase, system) }) {
			return false
		}
	}
	return true
}

// manualTables returns the tables of docs/benchmarks.md by the names of their markers. Each must take less than
// 30 minutes.
func manualTables(o options) map[string]selection {
	return map[string]selection{
		databasesTable: {databasesCase(o): {pgbouncer, pgproxyP}},
		"bench": {
			"select simple, c=64":                  {pgbouncer, pgproxy},
			selectCase:                             {direct, pgbouncer, pgproxy, pgproxyP, preparing},
			joinCase:                               {direct, pgbouncer, preparing},
			simpleJoinCase:                         {pgbouncer, frameworks},
			pageCase:                               {pgbouncer, frameworks},
			simplePageCase:                         {pgbouncer, frameworks},
			formCase:                               {pgbouncer, frameworks},
			slowPageCase:                           {pgbouncer, frameworks},
			scalingCase:                            {pgbouncer, pgpool, pgproxy},
			transactionsCase:                       {pgbouncer, pgpool, untilWrite},
			"tpc-b, c=16":                          {pgbouncer, pgproxy},
			"connect per transaction, scram, c=16": {pgbouncer, pgproxy},
			"result of 200 MB":                     {pgbouncer, pgproxy},
			crowdCase(o, "simple"):                 {pgbouncer, pgproxy, equalPools},
		},
		"odyssey": {
			selectCase:        {odyssey, pgproxyP, preparing}, // The first table compares these with PgBouncer.
			tenantCase:        {pgbouncer, odyssey, oneStandby},
			tenantScalingCase: {pgbouncer, odyssey, threeServers},
		},
		"cpus": {
			pacedCase:     {pgbouncer, pgproxyP, pgproxy1},
			saturatedCase: {pgbouncer, pgproxyP, pgproxy1},
		},
		"overload": {
			stormCase(o, rsaKey):   {pgbouncer, pgproxyP},
			stormCase(o, ecdsaKey): {pgbouncer, pgproxyP},
			rsaLoginCase:           {pgbouncer, pgproxyP},
			ecdsaLoginCase:         {pgbouncer, pgproxyP},
			lockCase(o):            {pgbouncer, pgproxyP},
			tlsReadCase:            {pgbouncer, pgproxyP},
			tlsWriteCase:           {pgbouncer, pgproxyP},
		},
	}
}

// comparison is what the flag -other measures by default, with both builds.
var comparison = selection{
	selectCase:       {pgproxy, preparing},
	simpleJoinCase:   {frameworks},
	pageCase:         {frameworks},
	transactionsCase: {untilWrite},
	formCase:         {frameworks},
	"tpc-b, c=16":    {pgproxy},
}

// defaults returns what is measured without the flags -run and -systems.
func (o options) defaults() (all []selection) {
	if o.other != "" && o.table == "" && !o.targets {
		return []selection{comparison}
	}
	for name, table := range manualTables(o) {
		if o.table == "" || o.table == name {
			all = append(all, table)
		}
	}
	return all
}

// selects reports whether the command-line options ask for a measurement of a case on a system.
func (o options) selects(benchCase, system string) bool {
	if original, ok := strings.CutSuffix(system, otherSuffix); ok {
		return o.other != "" && o.selects(benchCase, original)
	}
	var byDefault []string
	for _, s := range o.defaults() {
		byDefault = append(byDefault, s[benchCase]...)
	}
	switch {
	case o.cases == nil && byDefault == nil,
		o.cases != nil && !o.cases.MatchString(benchCase),
		o.targets && !slices.ContainsFunc(targets(o), func(t target) bool { return t.needs(benchCase, system) }):
		return false
	case len(o.systems) > 0:
		return slices.Contains(o.systems, system)
	}
	return o.cases != nil || slices.Contains(byDefault, system)
}

// completeTables returns the manual's tables of which everything is measured.
func (o options) completeTables() map[string]selection {
	complete := map[string]selection{}
	for name, table := range manualTables(o) {
		if table.all(o.selects) {
			complete[name] = table
		}
	}
	return complete
}
