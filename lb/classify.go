package lb

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"
	"regexp"
	"strings"
)

// Classifier tells reads from everything else. It is safe for concurrent use.
type Classifier struct {
	reads, writes map[string]bool
	harmless      map[string]bool // they leave the session as it was
	patterns      []*regexp.Regexp
	seed          maphash.Seed
	cache         *cache
	denylist      denylist
}

// NewClassifier returns a classifier for the lists, patterns and cache size of cfg.
// Its error names every pattern that is not a regular expression.
func NewClassifier(cfg Config) (*Classifier, error) {
	c := &Classifier{
		reads:    make(map[string]bool),
		writes:   make(map[string]bool),
		harmless: make(map[string]bool),
		seed:     maphash.MakeSeed(),
		cache:    newCache(cfg.CacheSize),
	}
	for _, f := range cfg.SessionFunctions {
		c.harmless[f] = true
	}
	for _, f := range cfg.ReadFunctions {
		c.reads[f] = true
	}
	for _, f := range cfg.WriteFunctions {
		c.writes[f] = true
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

// vouchedFor tells whether the operator says that a function or procedure leaves the
// session as it was.
func (c *Classifier) vouchedFor(name string) bool { return c.harmless[name] || c.reads[name] }

// Scratch is a buffer that is reused between calls, by one goroutine at a time. The zero value is
// ready. Denied reads the fingerprint that the last Classify left in it.
type Scratch struct {
	key         []byte // fingerprint, its flags, the catalog's identity
	fingerprint int    // length of the fingerprint with its flags
}

// noCatalog is the identity of a catalog that is not loaded.
var noCatalog [16]byte

// maxScratch is the size above which a buffer is not kept.
const maxScratch = 64 << 10

// fill computes the key of a text.
func (s *Scratch) fill(cat *Catalog, settings LexSettings, sql []byte) {
	if cap(s.key) > maxScratch {
		s.key = nil
	}
	s.key = appendFingerprint(s.key[:0], settings, sql)
	s.fingerprint = len(s.key)
	if cat == nil {
		s.key = append(s.key, noCatalog[:]...)
	} else {
		s.key = append(s.key, cat.id[:]...)
	}
}

// Classify classifies sql, the text of a simple query or of a Parse message without its
// trailing NUL. cat is nil while the catalog of the session's database is not
// loaded. The verdict is shared and must not be changed.
func (c *Classifier) Classify(cat *Catalog, settings LexSettings, sql []byte, scratch *Scratch) *Verdict {
	scratch.fill(cat, settings, sql)
	hash := maphash.Bytes(c.seed, scratch.key)
	e := c.cache.get(hash, scratch.key)
	if e == nil {
		e = newEntry(hash, scratch.key, c.verdict(cat, scratch.key[:scratch.fingerprint]))
		c.cache.put(e)
	}
	// A pattern may look at literals and comments, which the fingerprint lacks.
	if e.verdict.Read {
		for _, p := range c.patterns {
			if p.Match(sql) {
				return &e.matched
			}
		}
	}
	return &e.verdict
}

// inSession are the effects after which a session that cannot tell which statement
// of several had them has lost track of its names and settings.
const inSession = EffectPrepare | EffectDeallocate | EffectSet | EffectResetAll | EffectDiscardAll

// verdict classifies the statements of a fingerprint.
func (c *Classifier) verdict(cat *Catalog, fingerprint []byte) Verdict {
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
	proven := proof{covers: flags&unsure == 0}
	if flags&flagMoment != 0 {
		proven.facts |= factClock
	}
	v.Quiet = flags&(flagBroken|flagDoubtful|flagUnsafe|flagNames|flagEncoding) == 0
	for _, st := range statements {
		if b.exceeded = b.exceeded || b.visits < 0; b.exceeded {
			break
		}
		p := classification{c: c, cat: cat, budget: b, vouched: v.Hint == ToStandby}
		p.statement(st)
		b.visits -= len(p.proof.settings)
		v.ReadWriteDefault = v.ReadWriteDefault || st.setsReadWriteDefault()
		if p.effects&(EffectPrepare|EffectDeallocate) != 0 && p.name != "" {
			v.Named = append(v.Named, p.name)
		}
		v.ReadWrite = v.ReadWrite || st.readWrite(flags&flagNames != 0)
		proven.add(&p.proof)
		proven.covers = proven.covers && p.covers
		v.Effects |= p.effects
		v.Custom = append(v.Custom, p.custom...)
		v.Executes = append(v.Executes, p.executes...)
		v.Settings = append(v.Settings, p.settings...)
		settings = settings && p.effects&EffectSet != 0
		certain := v.Quiet // that the text was understood
		v.Quiet = v.Quiet && p.quiet
		v.Unknown = v.Unknown || p.unknown
		v.Evaluates = v.Evaluates || p.evaluates
		if !p.read {
			v.Read, v.Why = false, p.reason
		}
		if len(statements) == 1 {
			v.Show, v.Name, v.Inner = p.show, p.name, p.inner
			v.InnerQuiet = certain && p.innerQuiet
			v.Savepoint, v.Rollback, v.TwoPhase = p.savepoint, p.rollback, p.twoPhase
		}
	}
	if b.exceeded {
		return unread(cat, fingerprint, flags)
	}
	v.Executes, v.Named = sorted(v.Executes), sorted(append(v.Named, v.Executes...))
	v.Missing = v.Unknown || proven.missing
	v.confined = flags&(flagBroken|flagEncoding|flagNames) == 0 && proven.facts&factEscapes == 0 && v.Effects&(EffectDDL|EffectTemp) == 0
	v.namesSetConfig = bytes.Contains(fingerprint, []byte("set_config"))
	switch {
	case flags&flagBroken != 0:
		v.deny("not lexically valid")
	case flags&(flagDoubtful|flagUnsafe|flagNames) != 0:
		v.deny("ambiguous text")
	case v.Hint == ToPrimary:
		v.deny("hint")
	}
	if flags&(flagEncoding|flagNames) != 0 {
		v.Effects |= EffectMayChangeState | EffectUnknownInSession
		v.Savepoint = NoSavepoint
	}
	if len(statements) == 1 && flags&unsure == 0 && v.Effects&EffectSetConfig != 0 {
		if _, ok := statements[0].setConfig(false); ok {
			v.Effects &^= EffectMayChangeState | EffectSurvivesReset
		}
	}
	v.conclude(&proven)
	switch {
	case !settings || len(v.Settings) == 0 || v.Effects&EffectUnknownInSession != 0,
		len(statements) > 1 && v.Effects&EffectToDefault != 0: // which of them it is about only Steps tells
		v.Settings = nil
		v.Steps = v.steps(statements, flags)
		if len(statements) > 1 && v.Effects&inSession != 0 && !v.Steps {
			v.Effects |= EffectUnknownInSession
		}
	case len(v.Settings) == 1:
		v.Setting, v.Settings = v.Settings[0], nil
	}
	return v
}

// deny makes the text no read.
func (v *Verdict) deny(why string) {
	v.Read, v.Inner = false, false
	v.Why = why
}

// classification is the verdict on one statement in the making.
type classification struct {
	c       *Classifier
	cat     *Catalog
	budget  *budget
	nested  bool // it is the statement inside of EXPLAIN or PREPARE
	vouched bool // by the hint for a standby
	// parameters are the types that PREPARE gives them: their checks run with the statement.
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
	proof
}

// no says why the statement is not a read.
func (p *classification) no(why string) { p.read, p.reason = false, why }

// scan scans st and adds its effects. A call of a function that the catalog lacks may
// change the session.
func (p *classification) scan(st statement, queries bool) scan {
	s := scan{c: p.c, cat: p.cat, queries: queries}
	s.run(st)
	if p.cat != nil {
		var u uses
		u.collect(st, false, p.budget)
		u.typeNames = append(u.typeNames, p.parameters...)
		proven := p.follow(&u, true)
		proven.schema = proven.schema || !ownNamesOnly(st)
		s.addProof(&proven)
		p.proof.add(&proven)
	}
	p.effects |= s.effects
	p.evaluates = true
	p.unknown = p.unknown || s.unknown != "" || p.cat == nil
	if s.unknown != "" && !p.vouched {
		p.effects |= EffectMayChangeState
	}
	return s
}

// query classifies a SELECT, VALUES, TABLE or WITH, parenthesised or not, or a list of
// expressions.
func (p *classification) query(st statement) {
	s := p.scan(st, true)
	if s.unknown == "" && p.cat == nil {
		s.unknown = "the catalog"
	}
	p.quiet = s.structure == "" && s.unknown == "" && !s.sideEffects && p.effects == 0
	switch {
	case s.structure != "":
		p.no(s.structure)
		p.into(st)
	case p.vouched:
		p.read, p.unknown = true, false
	case s.doubt != "":
		p.no(s.doubt)
	case s.unknown != "":
		p.no(s.unknown + " is not known")
	default:
		p.read = true
	}
}

// into finds what SELECT INTO creates. After SELECT, the words insert and merge before INTO are names of columns.
func (p *classification) into(st statement) {
	depth, selectAt := 0, -1 // selectAt is the depth of the outermost open SELECT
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
