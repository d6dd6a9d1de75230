package proxy

import (
	"cmp"
	"hash/crc32"
	"time"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/prepare"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

const (
	// preparePeriod is how long a statement that pool.prepare has prepared is used at most.
	preparePeriod = time.Minute
	// sampleEvery is the number of batches for which one is examined while pool.prepare does not apply. It is
	// a prime, so that a client that repeats a short sequence of statements has all of them sampled.
	sampleEvery = 17
	// shortSession is the number of plain reads for which a session in session mode prepares nothing. Its statements end
	// with it, so it would pay for them and not gain.
	shortSession = 16
	// prepareAtOnceVariable is the environment variable with which tests set upstream.Settings.PrepareAtOnce.
	prepareAtOnceVariable = "PGPROXY_TEST_PREPARE_AT_ONCE"
	// untimedVariable is the environment variable with which tests switch off the timing of prepared reads. On a busy
	// machine, a read that a test expects to be prepared could otherwise run as sent.
	untimedVariable = "PGPROXY_TEST_PREPARE_UNTIMED"
)

// prepareState is a session's view of pool.prepare and pool.prepare_by_key.
type prepareState struct {
	rules       *prepare.Rules  // the rules from which rule was chosen
	rule        *prepare.Rule   // nil if none applies to the session
	timing      *prepare.Timing // of the last read; nil until a read is timed
	roleHash    uint32          // checksum of the session's role; set with rule
	untilSample uint8           // batches until the next sample
	firstReads  uint8           // counts up to shortSession
	// declined is the reason why the read that is counted next stays unnamed, if it is a plain read.
	declined routing.Reason
}

// prepareRule returns the rule that applies to the session, or nil.
func (e *sessionEnv) prepareRule() *prepare.Rule {
	p := &e.prepare
	if now := e.cluster.Settings().Prepare; now != p.rules {
		p.rules, p.rule = now, now.Match(e.session.client.User, e.session.client.Database)
		p.roleHash = crc32.ChecksumIEEE([]byte(e.session.client.role()))
	}
	return p.rule
}

// PrepareTerms implements core.Env.
func (e *sessionEnv) PrepareTerms() (core.PrepareMode, core.PrepareTerms) {
	p, terms := &e.prepare, core.PrepareTerms{ByKey: e.cluster.Settings().Pools.PrepareByKey}
	switch {
	case e.prepareRule() != nil:
		terms.Rule, terms.Period = p.rule.ID, uint32(e.time()/int64(preparePeriod))
		terms.Proof, terms.Round, terms.Roles = e.database.PrepareProof()
		return core.PrepareOn, terms
	case p.untilSample > 0:
		p.untilSample--
		return core.PrepareOff, terms
	}
	p.untilSample = sampleEvery - 1
	return core.PrepareSample, terms
}

// ShouldPrepare reports whether a statement repeats, is not listed in except, and is neither slow nor unfit.
func (e *sessionEnv) ShouldPrepare(hash uint32, sql []byte) bool {
	p, atOnce := &e.prepare, e.cluster.Settings().PrepareAtOnce
	switch {
	case !atOnce && !e.session.client.transactionMode && p.firstReads < shortSession:
		p.firstReads++
		p.declined = routing.Infrequent
	case e.cluster.Plans.IsSlow(e.planKey(hash), e.time()):
		p.declined = routing.SlowPlan
	case !atOnce && !e.database.Repeats(e.sightKey(hash), e.time()):
		if p.declined = routing.Infrequent; e.repeatsWithoutComments(sql) && !p.rule.Excepts(sql) {
			p.declined = routing.Comment
		}
	case p.rule.Excepts(sql):
		p.declined = routing.Infrequent
	case e.database.IsUnfit(hash, e.Sharing().Schema):
		p.declined = routing.Ineligible
	default:
		return true
	}
	return false
}

// sightKey identifies a statement among those that repeat. In session mode, it must repeat within the session.
func (e *sessionEnv) sightKey(hash uint32) uint32 {
	if e.session.client.transactionMode {
		return hash
	}
	return hash + uint32(e.session.id)
}

// Guards implements core.Env.
func (e *sessionEnv) Guards(sql []byte, byKey bool) (lb.Guards, bool) {
	if byKey {
		return lb.KeyGuards(sql, e.settings)
	}
	return e.database.Catalog.Current().Catalog.TableGuards(sql, e.settings)
}

// repeatsWithoutComments counts a sight of a query string that has comments, and reports whether the rest of it repeats.
func (e *sessionEnv) repeatsWithoutComments(sql []byte) bool {
	bare := lb.WithoutComments(sql)
	return len(bare) < len(sql) && e.database.Repeats(e.sightKey(crc32.ChecksumIEEE(bare)), e.time())
}

// planKey identifies a statement in prepare.Plans. It includes the role, whose policies and settings affect the plan.
func (e *sessionEnv) planKey(hash uint32) uint64 {
	return uint64(e.prepare.roleHash)<<32 | uint64(hash^e.database.NameHash())
}

// timesReads reports whether prepared reads are timed. If so, prepareState.timing is set.
func (e *sessionEnv) timesReads() bool {
	if p := &e.prepare; p.timing == nil && !e.cluster.Settings().PrepareUntimed {
		p.timing = new(prepare.Timing)
	}
	return e.prepare.timing != nil
}

// BeginKeyedRead implements core.Env.
func (e *sessionEnv) BeginKeyedRead(first *[5]time.Duration, spent *int) {
	if e.timesReads() {
		*e.prepare.timing = prepare.BeginKeyed((*prepare.FirstRuns)(first), spent, e.time())
	}
}

// BeginRead implements core.Env.
func (e *sessionEnv) BeginRead(hash uint32, first *[5]time.Duration) bool {
	p := &e.prepare
	if !e.timesReads() {
		return true
	}
	var run prepare.Run
	switch run, *p.timing = e.cluster.Plans.Begin(e.planKey(hash), (*prepare.FirstRuns)(first), e.time()); run {
	case prepare.AsSentInTrial:
		p.declined = routing.PlanTrial
	case prepare.AsSentSlow:
		p.declined = routing.SlowPlan
	case prepare.Prepared:
	}
	return run == prepare.Prepared
}

// EndRead implements core.Env.
func (e *sessionEnv) EndRead(timedOut bool) {
	if m := e.prepare.timing; m != nil {
		e.cluster.Plans.End(*m, e.time(), timedOut)
	}
}

// ReplacesConstants implements core.Env.
func (e *sessionEnv) ReplacesConstants() bool {
	rule := e.prepareRule()
	return rule != nil && rule.Constants != nil
}

// FindParameters implements core.Env. It matches except against each query as the client sent it, so that a
// pattern can exclude single values.
func (e *sessionEnv) FindParameters(sql []byte, byKey bool, found *lb.Constants) bool {
	rule := e.prepare.rule
	switch {
	case rule.Excepts(sql):
		e.NoteRead(0, core.RunUnnamed)
		return false
	case !found.Find(sql, e.settings):
		return false
	case !byKey && !e.cluster.Settings().PrepareAtOnce && rule.Constants != nil: // a reload may just have changed the rule
		rule.Constants.KeepVarying(e.database.NameHash(), sql, found)
	}
	return true
}

// NoteParameters implements core.Env.
func (e *sessionEnv) NoteParameters(n int) { e.stats.Add(stats.ReplacedConstants, uint64(n)) }

// NoteUnfit implements core.Env.
func (e *sessionEnv) NoteUnfit(hash uint32, schema uint64) { e.database.NoteUnfit(hash, schema) }

// NoteRead counts a plain read.
func (e *sessionEnv) NoteRead(hash uint32, run core.ReadRun) {
	switch run {
	case core.RunUnnamed:
		e.stats.Add(stats.UnnamedReads, 1)
		e.prepare.declined = cmp.Or(e.prepare.declined, routing.Infrequent)
	case core.RunPrepared:
		e.stats.Add(stats.PreparedReads, 1)
	case core.RunAgain:
		e.stats.Add(stats.RetriedReads, 1)
		e.database.ForgetRepeats(e.sightKey(hash), e.time()) // a statement that always fails must not always run twice
	case core.RunSampled:
		if e.database.Repeats(hash, e.time()) {
			e.stats.Add(stats.PreparableReads, sampleEvery)
		}
	}
}
