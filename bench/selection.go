package main

import (
	"slices"
	"strings"
)

// A selection lists the systems that run each case. A system in a case costs 25 seconds, or 70 with many clients.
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

const defaultsTable = "defaults"

// defaultCases returns the rows of the first table, which shows what a user gets without any option.
func defaultCases(o options) []string {
	return []string{
		selectCase, simpleSelectCase, "select extended, c=1", "select simple, c=64", rangeCase,
		joinCase, simpleJoinCase, scalingCase, pageCase, tpcbCase, simpleTPCBCase, tlsReadCase, tlsWriteCase,
		resultCase, copyOutCase, copyInCase,
		crowdCase(o.crowd/5, "extended"), crowdCase(o.crowd, "simple"), ecdsaLoginCase, stormCase(o, ecdsaKey),
	}
}

// manualTables returns the tables of docs/benchmarks.md by the names of their markers. Each must take less than
// 30 minutes. A measurement that several tables have is made once.
func manualTables(o options) map[string]selection {
	defaults := selection{}
	for _, name := range defaultCases(o) {
		defaults[name] = []string{pgbouncer, defaultOne, defaultThree}
	}
	return map[string]selection{
		defaultsTable: defaults,
		"fresh": {
			scalingCase:      {defaultThree, userThree},
			mixedScalingCase: {defaultThree, userThree},
			seriesCase:       {defaultThree, offThree},
			busySeriesCase:   {defaultThree, offThree},
		},
		databasesTable: {databasesCase(o): {pgbouncer, pgproxyP}},
		"bench": {
			selectCase:       {direct, pgbouncer, pgproxyP, preparing},
			joinCase:         {direct, pgbouncer, preparing},
			simpleJoinCase:   {pgbouncer, frameworks},
			pageCase:         {pgbouncer, frameworks},
			simplePageCase:   {pgbouncer, frameworks},
			formCase:         {pgbouncer, frameworks},
			slowPageCase:     {pgbouncer, frameworks},
			scalingCase:      {pgbouncer, pgpool, defaultThree},
			transactionsCase: {pgbouncer, pgpool, untilWrite},
		},
		"odyssey": {
			selectCase:        {odyssey, pgproxyP, preparing}, // The table "bench" compares these with PgBouncer.
			tenantCase:        {pgbouncer, odyssey, oneStandby},
			tenantScalingCase: {pgbouncer, odyssey, threeServers},
		},
		"cpus": {
			pacedCase:     {pgbouncer, pgproxyP, pgproxy1},
			saturatedCase: {pgbouncer, pgproxyP, pgproxy1},
		},
		"overload": {
			stormCase(o, rsaKey): {pgbouncer, pgproxyP},
			rsaLoginCase:         {pgbouncer, pgproxyP},
			lockCase(o):          {pgbouncer, pgproxyP},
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
	simpleTPCBCase:   {pgproxy},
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
