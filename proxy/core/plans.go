package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A PL/pgSQL function caches the plans of its statements in the server connection. Constants in those plans
// are interpreted with the settings of the first call. For example, the literal in at >= '2024-01-01' depends
// on TimeZone. Plans from other sessions are therefore discarded before a function runs with different
// settings. DISCARD PLANS also forces prepared statements to be planned again, so it is sent only when
// necessary.

const discardPlans = "DISCARD PLANS"

// cachedPlans describes the plans that functions may have cached in a connection.
type cachedPlans struct {
	made      bool // the connection may hold cached plans
	inherited bool // some plans may come from earlier sessions
	// parseKey identifies the settings, such as TimeZone, under which the plans were made. It is
	// unknownSettings if they varied or are unknown.
	parseKey string
}

// keepsPlans reports whether a statement may run functions that cache plans. A nil v means that the statement
// may do anything.
func keepsPlans(v *lb.Verdict) bool { return mayCallFunctions(v) && (v == nil || !v.NoPlans) }

// changesParseSettings reports whether a statement may change a setting that affects parsing, such as
// search_path or TimeZone.
func changesParseSettings(v *lb.Verdict) bool {
	const effects = lb.EffectMeaning | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectUnknownInSession | lb.EffectMayChangeState
	return v.Unread || v.Unknown || v.MovesMeaning || v.Effects&effects != 0 || v.Asks && slices.ContainsFunc(v.AskedSettings, lb.DecidesMeaning)
}

// unsettledParseKey is the placeholder for a parse key that is currently uncertain. A parse key identifies
// the values of the settings that affect parsing, such as search_path. It is uncertain while the connection's
// settings may differ from those recorded for the session.
const unsettledParseKey = "\x02"

// currentParseKey returns a key that identifies the settings, such as search_path, under which s currently
// parses statements. It returns unsettledParseKey if they may differ from those recorded for the session.
func (own *settings) currentParseKey(s *server) string {
	if s.parseSettingsDiffer || own.pins&(pinUnknown|pinUnclassified) != 0 || slices.ContainsFunc(own.query.settings, lb.DecidesMeaning) {
		return unsettledParseKey
	}
	return own.parseKey
}

// notePlans records that a statement being sent may cache plans. now identifies the connection's current
// settings that affect parsing (settings.currentParseKey).
func (s *server) notePlans(now string) {
	meaning := now
	if meaning == unsettledParseKey || s.plans.made && s.plans.parseKey != meaning {
		meaning = unknownSettings
	}
	s.plans.made, s.plans.parseKey = true, meaning
}

// discardForeignPlans sends DISCARD PLANS if the next messages, or the rest of their batch or transaction,
// may use plans that other sessions cached under different settings. now identifies the current settings
// (settings.currentParseKey). A BEGIN counts as a use of the plans, because a DISCARD sent later, inside the
// transaction, would take the transaction's snapshot.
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

// configuresParseSettings reports whether the statement's set_config calls may change a setting that affects
// parsing.
func configuresParseSettings(env Env, st *statement) bool {
	changes, ok := st.setConfig(env, st.sqlText())
	return !ok || slices.ContainsFunc(changes, func(change lb.ConfigChange) bool { return lb.DecidesMeaning(change.Name) })
}
