package lb

import "slices"

// override returns how the configuration (write_functions, read_functions or session_functions) says to treat
// the named function.
func (c *Classifier) override(name string) override {
	switch {
	case c.writeFunctions[name]:
		return overrideWrite
	case c.readFunctions[name]:
		return overrideRead
	case c.sessionFunctions[name]:
		return overrideSession
	}
	return overrideNone
}

// proof collects what the catalog shows about a statement: what it may do, which settings it may change, and
// which tables it reads and writes.
type proof struct {
	// complete is true if all code that the statement runs was analyzed. If it is false, the absence of a
	// fact proves nothing.
	complete      bool
	facts         facts
	why           string
	settings      []string
	settingsRead  []SettingRead
	reads, writes []uint16
	schema        bool // the result depends on the schema; see Tables.Schema
	missing       bool // the statement names a table that is not in the catalog
}

// add merges o, the proof for another statement or part of a statement, into p.
func (p *proof) add(o *proof) {
	p.facts |= o.facts
	if p.why == "" {
		p.why = o.why
	}
	p.settings = append(p.settings, o.settings...)
	p.settingsRead = append(p.settingsRead, o.settingsRead...)
	p.reads = append(p.reads, o.reads...)
	p.writes = append(p.writes, o.writes...)
	p.schema = p.schema || o.schema
	p.missing = p.missing || o.missing
}

// manyNames is the number of names in a statement above which duplicates are removed before the names are
// looked up. Repeated lookups can be expensive, because one name may stand for a table in each of thousands
// of schemas.
const manyNames = 256

// follow looks up the names in u in the catalog and returns everything that the code may do, directly or
// indirectly. direct is true if u comes from the client's statement itself and not from a routine. In that
// case it omits the session effects of the built-in functions in u, because the token scan has already
// recorded them.
func (p *classification) follow(u *uses, direct bool) proof {
	if p.cat == nil {
		return proof{facts: u.facts | factsUnknown, settings: u.settings}
	}
	g := p.cat.closure
	if len(u.names) > manyNames {
		u.compact()
	}
	u, work := g.spellings.respell(u, p.encoding)
	out := proof{facts: u.facts, settings: u.settings}
	nodes, f := g.startNodes(u)
	out.facts |= f
	out.missing = f&factReadsAny != 0
	// These names were looked up only among user-defined functions so far. Also check whether a built-in
	// function of that name could escape from a read-only transaction.
	for _, name := range u.possibleCalls {
		for _, n := range g.builtins.functions[name] {
			out.facts |= g.at(n).facts & factEscapesReadOnly
		}
	}
	out.schema = slices.ContainsFunc(u.typeNames, g.hasType) // a user-defined type may shadow a built-in one
	for _, name := range u.calls {
		effects, _ := serverDependent(name)
		called, unseen := g.resolveCall(name)
		if direct && effects != 0 {
			unseen &^= factsOfSession
		}
		if p.c.override(name) == overrideRead {
			unseen = unseen&^factsNotOfRead | factNeedsTx
		}
		out.facts |= unseen
		for _, n := range called {
			if direct && g.at(n).about().builtin && effects != 0 {
				out.facts |= g.at(n).facts &^ factsOfSession
			} else {
				nodes = append(nodes, n)
			}
		}
	}
	found := g.follow(nodes, g.spellings.overrides(p.c))
	p.budget.visits -= found.visits + len(g.operators) + work
	out.facts |= found.facts
	out.why = found.why
	out.settings = append(out.settings, found.settings...)
	out.reads, out.writes, out.settingsRead = found.reads, found.writes, found.settingsRead
	out.settings = g.expandFacts(&out.facts, out.settings)
	return out
}

// effects returns the session effects that f implies.
func (f facts) effects() (e Effect) {
	if f&factUnqueryable != 0 {
		e |= EffectMayChangeState
	}
	if f&factSurvivesReset != 0 {
		e |= EffectSurvivesReset
	}
	if f&factCurrval != 0 {
		e |= EffectLastValue
	}
	return e
}

// conclude fills in the fields of v that are derived from the catalog. p is the combined result of the
// catalog analysis for all statements of the query string.
func (v *Verdict) conclude(p *proof) {
	const state = EffectMayChangeState | EffectSurvivesReset
	f := p.facts
	v.Asks = f&factAsks != 0
	v.LeavesState = v.Asks
	if v.Asks {
		v.AskedSettings = sorted(p.settings)
	}
	v.Clock, v.Folds, v.NeedsTx = f&factClock != 0, f&factFolds != 0, f&factNeedsTx != 0
	v.Partitions = f&factPartitions != 0
	v.OtherPath, v.MovesPath = f&factOwnPath != 0, f&factMovesPath != 0
	v.MovesMeaning, v.SetsIndirectly = f&factMovesMeaning != 0, f&factSets != 0
	v.ReadsSetting, v.settingsRead = f&factCurrentSetting != 0, compactReads(p.settingsRead)
	v.Writes.Shared = f&factShared != 0
	if v.HostData = f.hostData(); !p.complete || v.Unknown {
		if v.Evaluates {
			v.HostData = AllHostData
		}
		return
	}
	v.OnlySettings = v.Asks && f&(factPins|factUnknown) == 0
	v.Clean = f&factsOfSession == 0 && v.Effects&state == 0
	v.Untyped = f&(factPathDependentTypes|factUnknown) == 0
	v.NoPlans = f&(factPlans|factUnknown) == 0
	v.NoNextval = f&(factNextval|factUnknown) == 0
	v.NoCurrval = f&(factCurrval|factCachedSequence|factUnknown) == 0
	if f&factReadsAny == 0 {
		v.Reads = Tables{Known: true, Buckets: sorted(p.reads), Schema: p.schema}
	}
	if f&factWritesAny == 0 {
		v.Writes = Tables{Known: true, Buckets: sorted(p.writes)}
	}
}

// sorted returns a sorted copy of values without duplicates, or nil if values is empty.
func sorted[T string | uint16](values []T) []T {
	if len(values) == 0 {
		return nil
	}
	out := slices.Clone(values)
	slices.Sort(out)
	return slices.Clip(slices.Compact(out))
}
