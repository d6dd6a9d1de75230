package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/prepare"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/session"
)

const (
	// preparePeriod is how long a statement that pool.prepare has prepared is used at most.
	preparePeriod = time.Minute
	// sampleEvery is the number of batches for which one is examined while pool.prepare does not apply. It is
	// a prime, so that a client that repeats a short sequence of statements has all of them sampled.
	sampleEvery = 17
	// prepareAtOnceVariable is the environment variable with which tests set prepare.Rule.AtOnce.
	prepareAtOnceVariable = "PGPROXY_TEST_PREPARE_AT_ONCE"
)

var (
	_ session.Preparation   = (*sessionEnv)(nil)
	_ session.Parameterizer = (*sessionEnv)(nil)
)

// prepareState is a session's view of pool.prepare.
type prepareState struct {
	rules       *prepare.Rules // the rules from which rule was chosen
	rule        *prepare.Rule  // nil if none applies to the session
	untilSample uint8          // batches until the next sample
	declined    bool           // the read that is counted next is a plain read that stays unnamed
}

// prepareRule returns the rule that applies to the session, or nil.
func (e *sessionEnv) prepareRule() *prepare.Rule {
	p := &e.prepare
	if now := e.cluster.Settings().Prepare; now != p.rules {
		p.rules, p.rule = now, now.Match(e.session.client.User, e.session.client.Database)
	}
	return p.rule
}

// PrepareTerms implements session.Preparation.
func (e *sessionEnv) PrepareTerms() (session.PrepareMode, session.PrepareTerms) {
	p := &e.prepare
	switch {
	case e.prepareRule() != nil:
		terms := session.PrepareTerms{Rule: p.rule.ID, Period: uint32(e.time() / int64(preparePeriod))}
		terms.Proof, terms.Round, terms.Roles = e.database.PrepareProof()
		return session.PrepareOn, terms
	case p.untilSample > 0:
		p.untilSample--
		return session.PrepareOff, session.PrepareTerms{}
	}
	p.untilSample = sampleEvery - 1
	return session.PrepareSample, session.PrepareTerms{}
}

// ShouldPrepare reports whether a statement repeats, is not listed in except, and has not failed with parameters.
func (e *sessionEnv) ShouldPrepare(hash uint32, sql []byte) bool {
	rule := e.prepare.rule
	if !rule.AtOnce && !e.database.Repeats(hash, e.time()) || rule.Excepts(sql) {
		return false
	}
	return rule.Constants == nil || !rule.Constants.IsUnfit(hash^e.database.NameHash(), e.Sharing().Proof)
}

// ReplacesConstants implements session.Parameterizer.
func (e *sessionEnv) ReplacesConstants() bool {
	rule := e.prepareRule()
	return rule != nil && rule.Constants != nil
}

// FindParameters implements session.Parameterizer. It matches except against each query as the client sent it, so that a
// pattern can exclude single values.
func (e *sessionEnv) FindParameters(sql []byte, found *lb.Constants) bool {
	rule := e.prepare.rule
	switch {
	case rule.Excepts(sql):
		e.NoteRead(0, session.RunUnnamed)
		return false
	case !found.Find(sql, e.settings):
		return false
	case !rule.AtOnce:
		found.List = rule.Constants.KeepVarying(e.database.NameHash(), sql, found.List)
	}
	return true
}

// NoteParameters implements session.Parameterizer.
func (e *sessionEnv) NoteParameters(n int) { e.stats.Add(stats.ReplacedConstants, uint64(n)) }

// NoteUnfit implements session.Parameterizer.
func (e *sessionEnv) NoteUnfit(hash uint32, proof uint64) {
	if e.ReplacesConstants() {
		e.prepare.rule.Constants.NoteUnfit(hash^e.database.NameHash(), proof)
	}
}

// NoteRead counts a plain read.
func (e *sessionEnv) NoteRead(hash uint32, run session.ReadRun) {
	switch run {
	case session.RunUnnamed:
		e.stats.Add(stats.UnnamedReads, 1)
		e.prepare.declined = true
	case session.RunPrepared:
		e.stats.Add(stats.PreparedReads, 1)
	case session.RunAgain:
		e.stats.Add(stats.RetriedReads, 1)
		e.database.ForgetRepeats(hash, e.time()) // a statement that always fails must not always run twice
	case session.RunSampled:
		if e.database.Repeats(hash, e.time()) {
			e.stats.Add(stats.PreparableReads, sampleEvery)
		}
	}
}
