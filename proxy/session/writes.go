package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// maxWrites bounds the sets of tables that are kept of a transaction. One with more counts as writing
// to any table.
const maxWrites = 16

// noteStatement is called when a statement is sent. v nil: it may do anything.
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

// addWrites adds tables to those that the open transaction writes to.
func (s *server) addWrites(t lb.Tables) {
	same := func(o lb.Tables) bool {
		return !o.Known && (o.Shared || !t.Shared) || o.Known && t.Known && slices.Equal(o.Buckets, t.Buckets)
	}
	switch {
	case t.Known && len(t.Buckets) == 0, slices.ContainsFunc(s.writes, same):
	case !t.Known, len(s.writes) == maxWrites:
		s.writes = append(s.writes[:0], lb.Tables{Shared: t.Shared})
	default:
		s.writes = append(s.writes, t)
	}
}

// needsNoData reports a statement that only concerns the session or its transaction: SET, SHOW, BEGIN,
// COMMIT, LOCK TABLE.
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

// reportWrites is called when the primary has answered a batch. It reports writes to Env.NoteWrites.
// Others see those of a transaction when that has ended.
func (s *server) reportWrites(env Env) {
	if !s.writing {
		return
	}
	if s.writing = s.clientPending > 0; !s.writing {
		defer env.SetWritesInFlight(nil) // after NoteWrites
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

// reportLostWrites does so when the connection is lost before the answer: the write may have been
// committed.
func (s *server) reportLostWrites(env Env) {
	if s.writing {
		env.NoteWrites(s.writes)
		env.SetWritesInFlight(nil)
		s.writing = false
	}
}
