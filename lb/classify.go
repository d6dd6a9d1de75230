package lb

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/routing"
)

// Classifier decides whether a query string may run on a standby and how it affects its session. It is safe
// for concurrent use.
type Classifier struct {
	readFunctions, writeFunctions map[string]bool
	sessionFunctions              map[string]bool // functions that are configured as leaving the session unchanged
	patterns                      []*regexp.Regexp
	seed                          maphash.Seed
	cache                         *cache
	denylist                      denylist
}

// NewClassifier returns a classifier that uses the function lists, patterns and cache size in cfg. The error
// lists every pattern that is not a valid regular expression.
func NewClassifier(cfg Config) (*Classifier, error) {
	c := &Classifier{
		readFunctions:    make(map[string]bool),
		writeFunctions:   make(map[string]bool),
		sessionFunctions: make(map[string]bool),
		seed:             maphash.MakeSeed(),
		cache:            newCache(cfg.CacheSize),
	}
	for _, f := range cfg.SessionFunctions {
		c.sessionFunctions[f] = true
	}
	for _, f := range cfg.ReadFunctions {
		c.readFunctions[f] = true
	}
	for _, f := range cfg.WriteFunctions {
		c.writeFunctions[f] = true
	}
	var errs []error
	for i, p := range cfg.PrimaryPatterns {
		re, err := regexp.Compile(p)
		if err != nil {
			errs = append(errs, fmt.Errorf("compile primary_patterns[%d] %q: %w", i, p, err))
			continue
		}
		c.patterns = append(c.patterns, re)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return c, nil
}

// declaredSessionNeutral reports whether the configuration declares that the named function or procedure
// leaves the session unchanged.
func (c *Classifier) declaredSessionNeutral(name string) bool {
	return c.sessionFunctions[name] || c.readFunctions[name]
}

// Scratch is a buffer that is reused between calls of Classify. It keeps the fingerprint of the last
// classified query string, which Classifier.Denied reads. Only one goroutine may use it at a time. The zero
// value is ready to use.
type Scratch struct {
	key         []byte // cache key: the fingerprint, its flags byte, the catalog ID and the client's encoding
	fingerprint int    // length of the fingerprint in key, including the flags byte
}

// noCatalog is the catalog ID that is used while no catalog is loaded.
var noCatalog [16]byte

// maxScratch is the capacity in bytes above which a Scratch buffer is not reused.
const maxScratch = 64 << 10

// fill computes the cache key for sql.
func (s *Scratch) fill(cat *Catalog, settings LexSettings, sql []byte) {
	if cap(s.key) > maxScratch {
		s.key = nil
	}
	s.key = appendFingerprint(s.key[:0], settings, sql)
	s.fingerprint = len(s.key)
	if cat == nil {
		s.key = append(s.key, noCatalog[:]...)
	} else {
		s.key = append(append(s.key, cat.id[:]...), settings.Encoding...)
		s.key = append(s.key, byte(len(settings.Encoding)))
	}
}

// Classify returns the verdict for sql, which is the query string of a Query or Parse message without the
// trailing NUL. cat is nil if the catalog of the session's database is not loaded. The verdict is shared and
// must not be modified.
func (c *Classifier) Classify(cat *Catalog, settings LexSettings, sql []byte, scratch *Scratch) *Verdict {
	scratch.fill(cat, settings, sql)
	hash := maphash.Bytes(c.seed, scratch.key)
	e := c.cache.get(hash, scratch.key)
	if e == nil {
		fingerprint := scratch.key[:scratch.fingerprint]
		v := c.verdict(cat, settings.Encoding, fingerprint)
		v.Summary = summarize(fingerprint)
		c.addConditions(&v, cat, settings.Encoding, fingerprint)
		e = newEntry(hash, scratch.key, v)
		c.cache.put(e)
	}
	// Match balance.primary_patterns on every call instead of caching the result. A pattern may depend on
	// literals and comments, which the cache key omits.
	if e.verdict.Read || e.verdict.Setter || e.verdict.Conditions != nil {
		for _, p := range c.patterns {
			if p.Match(sql) {
				return &e.patternVerdict
			}
		}
	}
	return &e.verdict
}

// trackedStateEffects are the effects that change prepared statements or settings. In a query string with
// several statements, the session can track these changes only if it knows which statement made them.
const trackedStateEffects = EffectPrepare | EffectDeallocate | EffectSet | EffectResetAll | EffectDiscardAll

// verdict classifies all statements of a query string and combines the results. fingerprint is the tokenized
// query string, followed by one byte of flags.
func (c *Classifier) verdict(cat *Catalog, encoding string, fingerprint []byte) Verdict {
	return c.verdictAssuming(cat, encoding, fingerprint, false)
}

// verdictAssuming implements verdict. If sameSettings is true, it assumes that current_setting returns the same values on
// every server (custom_settings.go).
func (c *Classifier) verdictAssuming(cat *Catalog, encoding string, fingerprint []byte, sameSettings bool) Verdict {
	flags := fingerprint[len(fingerprint)-1]
	fingerprint = fingerprint[:len(fingerprint)-1]
	b := newBudget(len(fingerprint))
	statements := split(b.decode(fingerprint))
	v := Verdict{Read: true, Statements: len(statements)}
	switch {
	case flags&flagHintPrimary != 0:
		v.Hint = ToPrimary
	case flags&flagHintStandby != 0:
		v.Hint = ToStandby
	}
	settings := true
	proven := proof{complete: flags&unreliableTokenFlags == 0}
	if flags&flagRelativeTime != 0 {
		proven.facts |= factsOfRelativeTime
	}
	v.Quiet = flags&(flagBroken|flagAmbiguousString|flagUnsafeEncoding|flagUnicodeName|flagUnsafeBytes) == 0
	for i, st := range statements {
		if b.exceeded = b.exceeded || b.visits < 0; b.exceeded {
			break
		}
		p := classification{c: c, cat: cat, encoding: encoding, budget: b, standbyHint: v.Hint == ToStandby, sameSettings: sameSettings}
		p.statement(st)
		b.visits -= len(p.proof.settings)
		v.ReadWriteDefault = v.ReadWriteDefault || st.setsReadWriteDefault()
		v.Vacates = v.Vacates || st.mayVacate()
		if p.effects&(EffectPrepare|EffectDeallocate) != 0 {
			if v.Renames = append(v.Renames, p.name); p.name != "" {
				v.Named = append(v.Named, p.name)
			}
		}
		runsUnknownCode := p.effects&EffectMayChangeState != 0 && (p.unknown || p.effects&EffectCall != 0)
		v.MayLock = v.MayLock || p.facts&factLocks != 0 || runsUnknownCode
		v.ReadWrite = v.ReadWrite || st.readWrite(flags&flagUnicodeName != 0)
		proven.add(&p.proof)
		proven.complete = proven.complete && p.complete
		v.Effects |= p.effects
		if p.effects&(EffectBegin|EffectEnd) != 0 {
			v.OpensTx = p.effects&(EffectBegin|EffectChain) != 0
		}
		v.SetsPath = v.SetsPath || p.setsPath
		v.SetsTxTimeout = v.SetsTxTimeout || p.setsTxTimeout
		v.Custom = append(v.Custom, p.custom...)
		v.Executes = append(v.Executes, p.executes...)
		v.Settings = append(v.Settings, p.settings...)
		settings = settings && p.effects&EffectSet != 0
		// certain is false if the query string is invalid or ambiguous. It is used only if there is a single
		// statement.
		certain := v.Quiet
		v.Quiet = v.Quiet && p.quiet
		v.Unknown = v.Unknown || p.unknown
		v.Evaluates = v.Evaluates || p.evaluates
		if reason := p.countedAs(st); i == 0 {
			v.Reason = reason
		} else {
			v.Reason = combineReasons(v.Reason, reason)
		}
		if !p.read {
			v.Read, v.Why = false, p.reason
		}
		if len(statements) == 1 {
			v.Show, v.Name, v.Inner = p.show, p.name, p.inner
			v.WaitsForLSN = certain && st.words(0, "wait", "for", "lsn")
			v.Signals = certain && st.signals(cat)
			v.InnerQuiet = certain && p.innerQuiet
			v.Savepoint, v.Rollback, v.TwoPhase = p.savepoint, p.rollback, p.twoPhase
			v.ValidControl = certain && p.validControl
			v.Setter = certain && p.setter
			v.Keyed = v.Quiet && cat != nil && cat.closure.isKeyed(st)
		}
	}
	if b.exceeded {
		return unclassifiedVerdict(cat, fingerprint, flags)
	}
	v.Executes, v.Named = sorted(v.Executes), sorted(append(v.Named, v.Executes...))
	v.Missing = v.Unknown || proven.missing
	v.confined = flags&(flagBroken|flagUnsafeBytes|flagUnicodeName) == 0 && proven.facts&factEscapesReadOnly == 0 && v.Effects&(EffectDDL|EffectTemp) == 0
	v.namesSetConfig = bytes.Contains(fingerprint, []byte("set_config"))
	switch {
	case flags&flagBroken != 0:
		v.deny(routing.Catalog, "not lexically valid")
	case flags&(flagAmbiguousString|flagUnsafeEncoding|flagUnicodeName) != 0:
		v.deny(routing.Catalog, "ambiguous text")
	case v.Hint == ToPrimary:
		v.deny(routing.Configured, "hint")
	}
	if flags&(flagUnsafeBytes|flagUnicodeName) != 0 {
		v.Effects |= EffectMayChangeState | EffectUnknownInSession
		v.Savepoint = NoSavepoint
	}
	if len(statements) == 1 && flags&unreliableTokenFlags == 0 && v.Effects&EffectSetConfig != 0 {
		if _, ok := statements[0].setConfig(false); ok {
			v.Effects &^= EffectMayChangeState | EffectSurvivesReset
			v.Setter = !cat.overloads("set_config")
		}
	}
	v.conclude(&proven)
	switch {
	case !settings || len(v.Settings) == 0 || v.Effects&EffectUnknownInSession != 0,
		// With several statements, the verdict cannot tell which settings return to their defaults. The
		// caller must use Steps for that.
		len(statements) > 1 && v.Effects&EffectToDefault != 0:
		v.Settings = nil
		v.Steps = v.hasSteps(statements, flags)
		if len(statements) > 1 && v.Effects&trackedStateEffects != 0 && !v.Steps {
			v.Effects |= EffectUnknownInSession
		}
	case len(v.Settings) == 1:
		v.Setting, v.Settings = v.Settings[0], nil
	}
	return v
}

// deny records that the query must run on the primary, for the given reason.
func (v *Verdict) deny(reason routing.Reason, why string) {
	if v.Reason != routing.None {
		v.Reason = reason
	}
	v.Read, v.Inner, v.Conditions = false, false, nil
	v.Why = why
}

// classification collects the verdict for a single statement.
type classification struct {
	c            *Classifier
	cat          *Catalog
	encoding     string // see LexSettings.Encoding
	budget       *budget
	nested       bool // true for the statement inside EXPLAIN or PREPARE
	standbyHint  bool // true if the query string has the comment hint pgproxy:standby
	sameSettings bool // see verdictAssuming
	// parameters lists the parameter types declared by PREPARE. Their domain constraints run when the
	// statement is executed.
	parameters []string

	read, unknown, inner bool
	evaluates, quiet     bool
	innerQuiet           bool
	reason               string
	effects              Effect
	show, name           string
	settings, custom     []string
	executes             []string
	savepoint            Savepoint
	rollback, twoPhase   bool
	validControl         bool
	setsPath             bool
	setsTxTimeout        bool
	setter               bool
	proof
}

// markNotRead records that the statement must run on the primary, for the given reason.
func (p *classification) markNotRead(why string) { p.read, p.reason = false, why }

// scan searches st for reasons to run it on the primary, and adds its session effects to p. queries is true
// if st evaluates expressions. In that case, a call of a function that is not in the catalog is assumed to
// change the session, unless the query has the pgproxy:standby hint.
func (p *classification) scan(st statement, queries bool) scan {
	s := scan{c: p.c, cat: p.cat, queries: queries, sameSettings: p.sameSettings}
	s.run(st)
	if p.cat != nil {
		var u uses
		u.collect(st, false, p.budget)
		u.typeNames = append(u.typeNames, p.parameters...)
		if p.sameSettings && slices.Contains(u.calls, currentSetting) { // only a user-defined function of this name counts
			u.calls = slices.DeleteFunc(u.calls, func(name string) bool { return name == currentSetting })
			u.possibleCalls = append(u.possibleCalls, currentSetting)
		}
		proven := p.follow(&u, true)
		proven.schema = proven.schema || !schemaIndependent(st)
		if p.cat.closure.looksUpConstant(st, &u) {
			proven.facts |= factFolds
		}
		if proven.facts&factZonedRows != 0 && p.cat.closure.usesZonedColumn(st, &u, p.budget) {
			proven.facts |= factZonedColumn
		}
		s.addProof(&proven)
		p.proof.add(&proven)
	}
	p.effects |= s.effects
	p.evaluates = true
	p.unknown = p.unknown || s.unknown != "" || p.cat == nil
	if s.unknown != "" {
		p.facts |= factsOfHost
	}
	if s.unknown != "" && !p.standbyHint {
		p.effects |= EffectMayChangeState
	}
	return s
}

// query classifies a SELECT, VALUES, TABLE or WITH statement, possibly in parentheses, or a list of
// expressions.
func (p *classification) query(st statement) {
	s := p.scan(st, true)
	if s.unknown == "" && p.cat == nil {
		s.unknown = "the catalog"
	}
	p.quiet = s.hardReason == "" && s.unknown == "" && !s.sideEffects && p.effects == 0
	switch {
	case s.hardReason != "":
		p.markNotRead(s.hardReason)
		p.into(st)
	case p.standbyHint:
		p.read, p.unknown = true, false
	case s.softReason != "":
		p.markNotRead(s.softReason)
	case s.unknown != "":
		p.markNotRead(s.unknown + " is not known")
	default:
		p.read = true
	}
}

// into records whether a SELECT INTO creates a temporary or a permanent table. It skips INSERT INTO and MERGE
// INTO, except inside a SELECT, where insert or merge before INTO is a column name.
func (p *classification) into(st statement) {
	depth, selectAt := 0, -1 // selectAt is the parenthesis depth of the outermost open SELECT, or -1
	for i, t := range st {
		switch {
		case t.self('('):
			depth++
		case t.self(')'):
			if depth--; depth < selectAt {
				selectAt = -1
			}
		case t.is("select") && selectAt < 0:
			selectAt = depth
		}
		if !t.is("into") || selectAt < 0 && (st.at(i-1).is("insert") || st.at(i-1).is("merge")) {
			continue
		}
		if st.at(i+1).is("local") || st.at(i+1).is("global") {
			i++
		}
		if next := st.at(i + 1); next.is("temp") || next.is("temporary") || strings.HasPrefix(next.text, "pg_temp") {
			p.effects |= EffectTemp
		} else {
			p.effects |= EffectDDL
		}
		return
	}
}
