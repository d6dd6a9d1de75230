package core

import (
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// In transaction mode a server connection passes from one session to the next, and no session may see the
// state of another. State left in a connection is handled as follows:
//
//  1. Settings changed by plain SET statements are tracked and follow the session (settings.go).
//  2. Most statements are proven to leave no other state (lb.Verdict.Clean), or only sequence values.
//     Sequence values are discarded before another session could read them (sequences.go).
//  3. After any other statement the connection is reset. If no session is waiting for the connection, the
//     reset happens immediately. Otherwise the next session sends it before its first batch, in the same
//     packet.
//  4. If a reset cannot remove the state (lb.EffectSurvivesReset), the connection is closed when the session
//     ends.
//
// A proof is valid for one version of the schema. After a schema change (Sharing.Proof), every connection
// must be reset.
//
// A reset fails closed: an error during the reset terminates the connection before the server reads the
// following batch. The batch then goes to another connection (canReplayQueued). If the connection is lost
// without such an error, the batch may have run.

// residue is a set of flags for the kinds of state that sessions may have left in a server connection.
type residue uint8

const (
	residueSequences residue = 1 << iota // sequence values (currval, lastval, cached numbers)
	residueAny                           // any state that a reset removes

	residueAll = residueSequences | residueAny
)

// failClosed is a prefix that makes any error in the rest of a Query terminate the connection. RESET ALL
// undoes its effect, so the SET LOCAL must be repeated after a RESET ALL.
const failClosed = "SET LOCAL exit_on_error = on; "

// resetSession is the query that resets a connection. It is plain ASCII without string literals, so that the
// previous session's settings cannot change its meaning. RESET ALL comes last because it restores the login's
// statement_timeout, which could interrupt a slow DISCARD TEMP. Prepared statements are kept because sessions
// share them (shared_statements.go). Cached plans are kept as well (plans.go).
const resetSession = failClosed + "RESET SESSION AUTHORIZATION; RESET ROLE; DISCARD TEMP; UNLISTEN *; CLOSE ALL; " +
	"SELECT pg_catalog.pg_advisory_unlock_all(); RESET ALL; SET LOCAL exit_on_error = on"

// noteResidue records the state that a statement may leave in its connection. It is called when the statement
// is sent. A nil v means that the statement may do anything.
func (x *exchange) noteResidue(s *server, v *lb.Verdict) {
	switch {
	case v == nil || !v.Clean || !v.Read && x.sharing.Proof == 0 && mayWrite(v):
		s.residue |= residueAll
		s.markDirty(connResettable)
	case !v.NoNextval:
		s.residue |= residueSequences
	}
	if (v == nil || !v.NoNextval) && s.slot == Primary { // a standby cannot run nextval
		x.sequences.invalidateLastval(s, v)
	}
	// a cached plan may contain the value of one of this session's settings as a constant
	if x.sharing.FoldsSettings && mayCallFunctions(v) {
		s.residue |= residueAny
		s.markDirty(connResettable)
	}
	if x.sharing.TypesByPath {
		s.movedPath = s.movedPath || v != nil && v.MovesPath
		if mayCompile(v) {
			s.noteCompiled(x.settings.pathKey(), v != nil && v.OtherPath || x.settings.pathUnknown())
		}
	}
	if x.pooled() && keepsPlans(v) {
		s.notePlans(x.settings.currentParseKey(s))
	}
}

// mayWrite reports whether a statement may write to a table, and so fire its triggers.
func mayWrite(v *lb.Verdict) bool { return !v.Writes.Known || len(v.Writes.Buckets) > 0 }

// mayCallFunctions reports whether a statement may call functions, directly or through the tables it uses. A
// nil v means that the statement may do anything.
func mayCallFunctions(v *lb.Verdict) bool {
	return v == nil || v.Evaluates || !v.Reads.Known || len(v.Reads.Buckets) > 0 || mayWrite(v)
}

// canReplayQueued reports whether all queued messages can be kept and sent again on another connection. If
// so, they need not wait for the primary to answer the queries that reset the connection and apply settings,
// because a failure of those queries ends the connection before the messages run. It always returns false in
// session mode, and for a deferred setting, whose syntax error would not end the connection.
func (x *exchange) canReplayQueued() bool {
	replay := &x.replay
	if !x.pooled() || x.settings.pinned(pinDeferred) || replay.incomplete || len(replay.buf)+x.input.queuedLen > maxQueued {
		return false
	}
	return !slices.ContainsFunc(x.input.queued, func(m message) bool { return m.received < m.n })
}

// setupFailed handles an error in a query that resets the connection or applies a setting. It returns false
// if e is not such a query or the server is shutting down.
//
// After a failed reset, the session continues on another connection. It also continues if the query for a
// setting was canceled or ran out of resources, or if the setting is a custom one that can be dropped
// (dropSetting). Any other failed setting ends the session, and so does every failure while one is deferred.
func (c *Core) setupFailed(e *pendingResponse, body []byte) bool {
	s, code := c.exchange.conn(Primary), string(pgwire.ErrorField(body, 'C'))
	switch {
	case e == nil || !e.purpose.setsUp() || code == pgerrcode.AdminShutdown || code == pgerrcode.CrashShutdown || code == pgerrcode.CannotConnectNow:
		return false
	case e.purpose != purposeReset && c.settings.pinned(pinDeferred):
		c.End(deferredRejection(body))
	case e.purpose == purposeSetting && c.settings.dropSetting(e.name, code):
	case e.purpose != purposeReset && code != pgerrcode.QueryCanceled && !strings.HasPrefix(code, "53"):
		c.exchange.toClient(None, pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.AdminShutdown,
			"pgproxy: terminating connection: the session's settings cannot be restored on another connection", "", ""))
		c.phase = sessionClosed
	}
	s.status = serverRefused
	return true
}

// NeedsReset reports whether the connection must be reset before another session uses it.
func (state *ConnState) NeedsReset() bool {
	return state != nil && (state.residue|state.inherited)&residueAny != 0
}

// Discard returns the state that remains in the connection after DISCARD ALL: compiled functions and the
// names of custom settings. It returns nil if nothing remains.
func (state *ConnState) Discard() *ConnState {
	if state == nil || state.path == "" && len(state.custom) == 0 {
		return nil
	}
	return &ConnState{path: state.path, custom: state.custom}
}

// beginProof records the schema version for which the next statements were classified. now is the value of
// Sharing.Proof from before their classification. If earlier statements on the connection were classified for
// another version, they may have left state after all, so the connection is marked for a reset.
func (s *server) beginProof(now uint64) {
	switch {
	case !s.proven:
		s.proof, s.proven = now, true
	case s.proof != now:
		s.residue |= residueAll
	}
}

// checkProof marks the connection for a reset if the schema has changed since its statements were classified.
func (s *server) checkProof(now uint64) {
	if s.proven && s.proof != now {
		s.residue |= residueAll
	}
}

// reset sends the query that removes session state from the connection, except for sequence values. No client
// message may be in flight. login identifies the settings that the connection had right after login, to which
// it now returns. If folds is true, cached plans may contain the values of settings, so they are discarded
// too.
func (s *server) reset(login string, folds bool) {
	sql := resetSession
	if folds {
		sql += "; " + discardPlans
		s.plans = cachedPlans{}
	}
	s.sendSetup(sql, purposeReset)
	s.noteMinMessages(nil)
	s.residue, s.inherited, s.proven = s.residue&residueSequences, s.inherited&residueSequences, false
	s.settings = login
	s.parseSettingsDiffer = false
}

// sendSetup sends an internal Query that must succeed before any later message runs.
func (s *server) sendSetup(sql string, why purpose) {
	s.injectQuery(sql, why)
	if s.slot == Primary {
		s.setupPending++
	}
}

// applySettings gives a connection the session's settings before a batch, resetting it first if necessary. It
// does nothing inside a transaction, such as one started by COMMIT AND CHAIN, because a rollback would undo
// the settings.
func (x *exchange) applySettings(slot Slot) {
	s := x.server[slot]
	if s.tx != pgwire.TxIdle && !s.rollingBack {
		return
	}
	if s.inherited&residueAny != 0 {
		s.reset(x.settings.loginSettings(s.loginAppName), x.sharing.FoldsSettings)
		s.beginProof(x.sharing.Proof) // record the schema version again, because the reset cleared it
	}
	pending := s.pending()
	// In a read-only session, turn default_transaction_read_only on again, because the settings just applied
	// may have turned it off.
	if x.settings.apply(s); x.readOnlySession.set && s.pending() > pending {
		x.defaultToReadOnly(s)
	}
	if x.settings.pinned(pinDeferred) && slot == Primary && s.setupPending == 0 {
		x.settings.confirmDeferred(s)
	}
}
