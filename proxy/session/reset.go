package session

import (
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Nobody inherits. In transaction mode a server connection goes from one session to the next. What the
// first one leaves there is handled like this:
//
//  1. What a plain statement sets is known, and follows the session (settings.go).
//  2. Most statements are proven to leave nothing else (lb.Verdict, Clean), or only values of
//     sequences. These are discarded before a session might ask for them (sequences.go).
//  3. After anything else the connection is reset: at once if nobody waits for it, else by the next
//     session, in front of its first batch and in the same packet.
//  4. What a reset does not undo ends the connection with the session (lb.EffectSurvivesReset).
//
// A proof holds for one schema. After a change of the schema (Sharing.Proof) every connection must be
// reset.
//
// A reset fails closed: an error in it ends the connection before the server has read the batch behind
// it. The batch goes to another connection (repeatsAll). If the connection is lost without that error,
// the batch may have run.

// residue is what sessions may have left in a server connection.
type residue uint8

const (
	residueSequences residue = 1 << iota // values of sequences
	residueAny                           // anything that a reset undoes

	residueAll = residueSequences | residueAny
)

// failClosed begins a Query in which an error ends the connection. It holds to the end of the Query.
// RESET ALL undoes it, so that it must be repeated behind that.
const failClosed = "SET LOCAL exit_on_error = on; "

// resetSession is the text of a reset. It is in ASCII and without literals, so that no setting of the
// former session changes its meaning. RESET ALL comes last, because it brings the login's
// statement_timeout back, which might hit a slow DISCARD TEMP. Prepared statements stay, because they are
// shared (shared_statements.go), and so do plans (plans.go).
const resetSession = failClosed + "RESET SESSION AUTHORIZATION; RESET ROLE; DISCARD TEMP; UNLISTEN *; CLOSE ALL; " +
	"SELECT pg_catalog.pg_advisory_unlock_all(); RESET ALL; SET LOCAL exit_on_error = on"

// noteResidue is called when a statement is sent, and notes what it may leave in its connection. v nil:
// anything.
func (x *exchange) noteResidue(s *server, v *lb.Verdict) {
	switch {
	case v == nil || !v.Clean || !v.Read && x.sharing.Proof == 0 && mayWrite(v):
		s.residue |= residueAll
		s.markDirty(connResettable)
	case !v.NoNextval:
		s.residue |= residueSequences
	}
	if v == nil || !v.NoNextval {
		s.usedSequences = true
		x.sequences.invalidateLastval()
	}
	if x.sharing.FoldsSettings && mayCallFunctions(v) { // a plan may contain a setting of this session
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

// writes reports that a statement may write to a table, and so run its triggers.
func mayWrite(v *lb.Verdict) bool { return !v.Writes.Known || len(v.Writes.Buckets) > 0 }

// runs reports that a statement may call functions, itself or through its tables. v nil: it may do
// anything.
func mayCallFunctions(v *lb.Verdict) bool {
	return v == nil || v.Evaluates || !v.Reads.Known || len(v.Reads.Buckets) > 0 || mayWrite(v)
}

// repeatsAll reports that the queued messages may be sent behind a setup that the primary has not
// answered: if it fails they have not run, and all of them can run on the next connection.
func (x *exchange) canReplayQueued() bool {
	replay := &x.replay
	if !x.pooled() || replay.incomplete || len(replay.buf)+x.input.queuedLen > maxQueued {
		return false
	}
	return !slices.ContainsFunc(x.input.queued, func(m message) bool { return m.received < m.n })
}

// setupFailed handles a fatal error in answer to a setup, and returns true if it has. Another connection
// will do after a reset, which an earlier session has made necessary, and after a setting that was
// cancelled, lacked memory or was dropped. If any other setting fails the session ends.
func (c *Core) setupFailed(e *pendingResponse, code string) bool {
	s := c.exchange.conn(Primary)
	switch {
	case e == nil || !e.purpose.setsUp() || code == pgerrcode.AdminShutdown || code == pgerrcode.CrashShutdown || code == pgerrcode.CannotConnectNow:
		return false
	case e.purpose == purposeSetting && c.settings.dropSetting(e.name, code):
	case e.purpose != purposeReset && code != pgerrcode.QueryCanceled && !strings.HasPrefix(code, "53"):
		c.exchange.toClient(None, pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.AdminShutdown,
			"pgproxy: terminating connection: the session's settings cannot be restored on another connection", "", ""))
		c.phase = sessionClosed
	}
	s.status = serverRefused
	return true
}

// NeedsReset reports that the connection must be reset before another session uses it.
func (state *ConnState) NeedsReset() bool {
	return state != nil && (state.residue|state.inherited)&residueAny != 0
}

// Discard returns what is left in the connection behind DISCARD ALL: functions stay compiled, and custom
// settings known. nil: nothing.
func (state *ConnState) Discard() *ConnState {
	if state == nil || state.path == "" && len(state.custom) == 0 {
		return nil
	}
	return &ConnState{path: state.path, custom: state.custom}
}

// beginProof notes the schema (Sharing.Proof) for which the verdicts on what is sent now hold: the one from before they
// were asked for.
func (s *server) beginProof(now uint64) {
	switch {
	case !s.proven:
		s.proof, s.proven = now, true
	case s.proof != now:
		s.residue |= residueAll
	}
}

// unprove has the connection reset if the schema has changed since.
func (s *server) checkProof(now uint64) {
	if s.proven && s.proof != now {
		s.residue |= residueAll
	}
}

// reset undoes what sessions have left, in front of whatever is sent next. Nothing of the session may
// be in flight there. login is the key of its settings after its login. folds: plans may contain settings.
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

// sendSetup sends a Query of our own that must succeed before anything behind it runs.
func (s *server) sendSetup(sql string, why purpose) {
	s.injectQuery(sql, why)
	if s.slot == Primary {
		s.setupPending++
	}
}

// applySettings gives a connection the session's settings before a batch. Inside of a transaction it
// does nothing: what was set there ends with it. (COMMIT AND CHAIN may have begun that.)
func (x *exchange) applySettings(slot Slot) {
	s := x.server[slot]
	if s.tx != pgwire.TxIdle && !s.rollingBack {
		return
	}
	if s.inherited&residueAny != 0 {
		s.reset(x.settings.loginSettings(s.loginAppName), x.sharing.FoldsSettings)
		s.beginProof(x.sharing.Proof) // for what is sent behind the reset
	}
	pending := s.pending()
	if x.settings.apply(s); x.readOnlySession.set && s.pending() > pending { // one of them may switch the default off
		x.defaultToReadOnly(s)
	}
}
