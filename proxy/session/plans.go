package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A function in PL/pgSQL keeps the plans of its statements in the server connection. They have the constants
// as the settings say under which it ran first: at >= '2024-01-01' by TimeZone. So the plans of other sessions
// are discarded before a function runs under other settings. Prepared statements are planned again, too, so
// that nothing is discarded without that need.

const discardPlans = "DISCARD PLANS"

// plans tells what functions have left in a connection.
type cachedPlans struct {
	made      bool   // there may be some
	inherited bool   // earlier sessions may have made some
	parseKey  string // settings.meaning of when they were made; unknownSettings: several, or not known
}

// keepsPlans reports that a statement may run functions that keep plans. v nil: it may do anything.
func keepsPlans(v *lb.Verdict) bool { return mayCallFunctions(v) && (v == nil || !v.NoPlans) }

// changesMeaning reports a statement behind which other settings may hold than the session is known to
// have, of those that decide what texts mean.
func changesParseSettings(v *lb.Verdict) bool {
	const effects = lb.EffectMeaning | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectUnknownInSession | lb.EffectMayChangeState
	return v.Unread || v.Unknown || v.MovesMeaning || v.Effects&effects != 0 || v.Asks && slices.ContainsFunc(v.AskedSettings, lb.DecidesMeaning)
}

// unsettled is the meaning where other settings may hold than the session is known to have.
const unsettledParseKey = "\x02"

// now returns settings.meaning as it is for what the connection parses now.
func (own *settings) currentParseKey(s *server) string {
	if s.parseSettingsDiffer || own.pins&(pinUnknown|pinUnclassified) != 0 || slices.ContainsFunc(own.query.settings, lb.DecidesMeaning) {
		return unsettledParseKey
	}
	return own.parseKey
}

// notePlans is called when a statement is sent that may run functions. now is settings.now.
func (s *server) notePlans(now string) {
	meaning := now
	if meaning == unsettledParseKey || s.plans.made && s.plans.parseKey != meaning {
		meaning = unknownSettings
	}
	s.plans.made, s.plans.parseKey = true, meaning
}

// ownPlans discards the plans of other sessions if the messages that come next, or the rest of their batch or
// transaction, may use them under other settings. Inside of a transaction DISCARD would take its snapshot.
func (s *server) discardForeignPlans(env Env, next []message, now string) {
	if !s.plans.inherited || s.tx == pgwire.TxFailed {
		return
	}
	differ := s.plans.parseKey != now
	uses := !next[len(next)-1].endsBatch()
	for i := range next {
		switch m := &next[i]; m.typ {
		case pgwire.Query, pgwire.Execute:
			differ = differ || m.verdict != nil && (changesParseSettings(m.verdict) || m.verdict.Effects&lb.EffectSetConfig != 0 && configuresParseSettings(env, m.st))
			uses = uses || keepsPlans(m.verdict) || m.verdict != nil && m.verdict.Effects&lb.EffectBegin != 0
		case pgwire.FunctionCall:
			uses = true
		}
	}
	if differ && uses {
		s.plans = cachedPlans{}
		s.injectQuery(discardPlans, purposeDiscardPlans)
	}
}

// configuresMeaning reports a statement with set_config that may change a setting which decides what texts mean.
func configuresParseSettings(env Env, st *statement) bool {
	changes, ok := st.setConfig(env, st.sqlText())
	return !ok || slices.ContainsFunc(changes, func(change lb.ConfigChange) bool { return lb.DecidesMeaning(change.Name) })
}
