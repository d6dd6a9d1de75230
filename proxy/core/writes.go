package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// maxWrites limits the number of table sets recorded for a transaction. A transaction with more is assumed to
// write to every table.
const maxWrites = 16

// noteStatement records the tables that a statement may write, when the statement is sent. A nil v means that
// the statement may do anything.
func (s *server) noteStatement(v *lb.Verdict) {
	if v != nil && (v.Read || v.Show != "") {
		return
	}
	s.writing = true
	s.markDirty(connResettable)
	switch {
	case v == nil:
		s.addWrites(lb.Tables{})
	case !v.Quiet && !needsNoData(v):
		s.addWrites(v.Writes)
	}
}

// addWrites adds t to the tables written by the open transaction.
func (s *server) addWrites(t lb.Tables) {
	same := func(o lb.Tables) bool {
		if !o.Known && !o.Presumed {
			return o.Shared || !t.Shared
		}
		return o.Known == t.Known && o.Presumed == t.Presumed && slices.Equal(o.Buckets, t.Buckets)
	}
	switch {
	case t.Known && len(t.Buckets) == 0, slices.ContainsFunc(s.writes, same):
	case !t.Known && !t.Presumed, len(s.writes) == maxWrites:
		s.writes = append(s.writes[:0], lb.Tables{Shared: t.Shared})
	default:
		s.writes = append(s.writes, t)
	}
}

// needsNoData reports whether a statement affects only the session or its transaction, such as SET, SHOW,
// BEGIN, COMMIT or LOCK TABLE.
func needsNoData(v *lb.Verdict) bool {
	const own = lb.EffectBegin | lb.EffectReadOnly | lb.EffectEnd | lb.EffectChain | lb.EffectSavepoint |
		lb.EffectSet | lb.EffectSetLocal | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectIsolation |
		lb.EffectDeallocate | lb.EffectCustom | lb.EffectUnpin | lb.EffectMeaning | lb.EffectListen | lb.EffectLockTable
	switch {
	case v.Statements != 1:
		return v.Statements == 0
	case v.Read || v.Evaluates:
		return false
	}
	return v.Show != "" || v.Quiet || v.Effects != 0 && v.Effects&^own == 0
}

// reportWritesInFlight calls Env.SetWritesInFlight if the primary may be writing. It must be called whenever client
// messages have been sent.
func (s *server) reportWritesInFlight(env Env) {
	if s.slot == Primary && s.writing && len(s.writes) > 0 {
		env.SetWritesInFlight(s.writes)
	}
}

// reportWrites calls Env.NoteWrites after the primary has completed a batch that may write. The tables of a
// transaction are reported only when it ends, because other sessions cannot see its writes earlier.
func (s *server) reportWrites(env Env) {
	if !s.writing {
		return
	}
	if s.writing = s.clientPending > 0; !s.writing {
		// Clear the writes in flight only after NoteWrites has reported them as completed. Otherwise another
		// session could read from a standby in between without waiting for them.
		defer env.SetWritesInFlight(nil)
	}
	if s.txState != txOutside && !s.committed {
		env.NoteWrites(nil)
		return
	}
	env.NoteWrites(s.writes)
	s.committed = false
	if !s.writing && s.txState == txOutside {
		s.writes = s.writes[:0]
	}
}

// reportLostWrites calls Env.NoteWrites when the connection is lost or left with a write in flight, because the
// write may have committed.
func (s *server) reportLostWrites(env Env) {
	if s.writing {
		env.NoteWrites(s.writes)
		env.SetWritesInFlight(nil)
		s.writing = false
	}
}
