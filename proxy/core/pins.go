package core

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// pin is a set of reasons why a session must keep its current primary connection (pinBound) or must read from
// the primary (pinReads).
type pin uint16

const (
	pinUnknown      pin = 1 << iota // the session has state that cannot be reproduced on another connection
	pinTemporary                    // temporary relations, which hide permanent ones of the same name
	pinIsolation                    // the session's default transaction mode may differ from READ COMMITTED, READ WRITE
	pinListen                       // the session listens on its own connection
	pinLock                         // session-level advisory locks
	pinCursor                       // WITH HOLD cursors
	pinSettings                     // a standby rejected the session's settings
	pinUnclassified                 // a statement called unknown functions and must be classified again
	pinNeedsQuery                   // the server must be queried for the session's pins and settings
	pinDeferred                     // the primary has yet to accept a setting (deferred_settings.go)

	// pinReads includes pinLock, because a lock's holder takes any successful statement as proof that it still has the lock.
	pinReads = pinUnknown | pinLock | pinTemporary | pinIsolation | pinSettings | pinUnclassified | pinNeedsQuery | pinDeferred
	pinBound = pinUnknown | pinUnclassified | pinNeedsQuery | pinTemporary | pinListen | pinLock | pinCursor
)

// largeObjects lists the OIDs (from pg_proc.dat) of the large object functions that libpq calls with
// FunctionCall messages (fe-lobj.c). These functions leave no session state.
var largeObjects = []uint32{715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172}

var unsafeCall = &lb.Verdict{Statements: 1, Effects: lb.EffectMayChangeState | lb.EffectSurvivesReset, MayLock: true}

// callVerdict returns the verdict on a FunctionCall message with the given body. It returns nil for the large object
// functions. Any other function is assumed to leave unknown session state.
func callVerdict(body []byte) *lb.Verdict {
	if len(body) >= 4 && slices.Contains(largeObjects, binary.BigEndian.Uint32(body)) {
		return nil
	}
	return unsafeCall
}

// unclassified is a statement that must be classified again after the catalog has been read.
type unclassified struct {
	sql      []byte
	beforeTx bool // the statement ran before the current transaction began
	// stale is true if the cached catalog was missing or could not be trusted when the statement ran. settings then
	// lists the settings that code in that catalog changes.
	stale    bool
	settings []string
}

// maxUnclassified limits the number of statements per session that wait for the catalog.
const maxUnclassified = 16

// anyStatement waits for the catalog in place of the statements that exceed maxUnclassified, or whose text was not kept.
// The classifier assumes that EXECUTE may run any code in the database, so its verdict asks for all that such code can change.
var anyStatement = []byte("EXECUTE unknown(0)")

// pinned reports whether the session has any of the given pins.
func (own *settings) pinned(by pin) bool { return own.pins&by != 0 }

// pin adds the given pins to the session, and unpin removes them.
func (own *settings) pin(by pin)   { own.pins |= by }
func (own *settings) unpin(by pin) { own.pins &^= by }

// predictPins pins the session for all state that a statement could create, whether or not the statement
// succeeds. It is called when the statement is sent. The core may later ask the server which state really
// exists, and clear the other pins.
func (own *settings) predictPins(s *server, v *lb.Verdict) {
	if v == nil {
		return
	}
	s.parseSettingsDiffer = s.parseSettingsDiffer || changesParseSettings(v)
	if v.MayLock { // a rollback would not release the lock
		own.pinsBeforeTx |= pinUnknown | pinUndecided
	}
	if v.Effects == 0 && !v.Asks {
		return
	}
	if v.Asks {
		precaution := s.tx == pgwire.TxIdle && own.isPrecautionRead(v)
		if own.scheduleStateQuery(s, v); precaution {
			own.onlyPrecaution = true
		}
	}
	if v.Unread {
		own.ensureRare()
		own.query.changed = true
		// The statement's text was not analyzed. It may have run PREPARE or setseed, which no later query can
		// detect, so no other session may use the connection.
		s.markDirty(connUnusable)
	}
	if v.Effects&(lb.EffectUnpin|lb.EffectTemp|lb.EffectListen|lb.EffectSessionLock|lb.EffectWithHold) != 0 {
		if v.Effects&lb.EffectUnpin != 0 {
			own.recheckPins = true
			own.noteRemoval(v)
		}
		if v.Effects&lb.EffectListen != 0 {
			s.residue |= residueAny
		}
		for i := range AllPins {
			p := &AllPins[i]
			// More state of a kind that already pins the session changes nothing. Asking the server each time would take
			// quadratic time, because it lists all of that state.
			if v.Effects&p.effect == 0 || own.pinned(p.pin) {
				continue
			}
			if own.recheckPins = true; !(p.pin == pinListen && own.sharesListens && (v.Name != "" || v.Steps)) {
				own.pins |= p.pin
			}
		}
	}
	unknown := lb.EffectMayChangeState | lb.EffectUnknownInSession
	if own.pooled {
		unknown |= lb.EffectSurvivesReset
	}
	if v.Effects&unknown != 0 {
		own.pins |= pinUnknown
	}
	if v.Effects&(lb.EffectMayChangeState|lb.EffectSurvivesReset) != 0 {
		s.markDirty(connUnusable)
	}
	if v.Effects&lb.EffectCustom != 0 {
		own.noteCustom(s, v.Custom)
	}
}

// scheduleStateQuery handles a statement that may change session state in ways that its text does not reveal.
// It records what the core must ask the primary after the transaction. The core cannot ask a standby, so a
// statement that runs there pins the session with pinUnknown instead.
func (own *settings) scheduleStateQuery(s *server, v *lb.Verdict) {
	// Test for the standby, because s may also be the placeholder for an empty slot (noServer). In that case
	// the next primary connection runs the query for the session's state.
	if s.slot == Standby {
		own.pins |= pinUnknown
		return
	}
	own.querySettings(v.AskedSettings...)
	if !v.OnlySettings {
		own.query.pins = true
		own.voidCounts(pinBound)
	}
}

// maxQueriedSettings limits the number of settings that the core fetches from the server in one query.
// PostgreSQL allows at most 1664 result columns.
const maxQueriedSettings = 1024

// querySettings arranges for the core to fetch the values of the named settings from the primary after the
// transaction.
func (own *settings) querySettings(names ...string) {
	own.pins |= pinNeedsQuery
	own.recheckPins = true
	own.ensureRare()
	own.onlyPrecaution = false
	// Recording a new session_authorization discards the recorded role, so fetch the role as well.
	if slices.Contains(names, sessionAuthorization) {
		names = append(slices.Clone(names), "role")
	}
	for _, name := range names {
		if len(own.query.settings) >= maxQueriedSettings {
			own.pins |= pinUnknown
			return
		}
		if !slices.Contains(own.query.settings, name) {
			own.query.settings = append(own.query.settings, name)
		}
	}
}

// predictTextPins pins the session for the state that a statement could create, as predictPins does. It also
// records the effects that only the SQL text reveals, such as the settings changed by set_config. st is the
// prepared statement for sql, or nil.
func (own *settings) predictTextPins(s *server, v *lb.Verdict, st *statement, sql []byte) {
	// If the statement calls a function that is not in the cached catalog, decide whether to pin the session
	// after the catalog has been reloaded. This also covers such a statement on a standby if the core would
	// have to query the server for the session's state, which it cannot do on a standby.
	if v != nil && v.Unknown && (v.Effects&lb.EffectMayChangeState != 0 || v.AsksLater || v.Asks && s.slot != Primary) && own.recheckLater(v, sql) {
		known := *v
		known.Asks = false
		known.Effects &^= lb.EffectMayChangeState | lb.EffectSurvivesReset
		v = &known
	}
	own.predictPins(s, v)
	if v == nil {
		return
	}
	if v.SetsPath && v.Effects&lb.EffectMeaning != 0 && mayNameTemp(sql) {
		own.pins |= pinTemporary
		own.recheckPins = true
	}
	s.movedPath = s.movedPath || own.setsPath(v)
	if v.Effects&(lb.EffectResetAll|lb.EffectDiscardAll|lb.EffectUnknownInSession) != 0 {
		s.noteMinMessages(nil)
	} else if v.Effects&(lb.EffectSet|lb.EffectSetLocal|lb.EffectSetConfig) != 0 {
		s.noteMinMessages(sql)
	}
	if v.Effects&lb.EffectSetConfig == 0 {
		return
	}
	changes, ok := st.setConfig(own.env, sql)
	if !ok {
		own.pins |= pinUnknown
		s.parseSettingsDiffer = true
		s.noteMinMessages(nil)
		s.markDirty(connUnusable)
		return
	}
	pathChecked := false
	for _, change := range changes {
		s.movedPath = s.movedPath || affectsPath(change.Name)
		switch {
		case strings.Contains(change.Name, "."):
			own.noteCustom(s, []string{change.Name}) // custom settings do not affect parsing
			continue
		case change.Name == "search_path" && !pathChecked:
			if pathChecked = true; mayNameTemp(sql) {
				own.pins |= pinTemporary
				own.recheckPins = true
			}
		}
		s.parseSettingsDiffer = s.parseSettingsDiffer || lb.DecidesMeaning(change.Name)
	}
}

// mayNameTemp reports whether sql may put pg_temp in search_path. In that case CREATE TABLE can create a
// temporary table without the TEMP keyword. Backslashes and U& escapes also count, because they can hide the
// name.
func mayNameTemp(sql []byte) bool {
	return lb.Mentions(sql, "pg_temp") || lb.Mentions(sql, `\`) || lb.Mentions(sql, "u&")
}

// recheckLater schedules a statement to be classified again after the catalog has been read. It returns false
// if the query string is unknown or too many statements are waiting, unless anyStatement can stand for the statement.
func (own *settings) recheckLater(v *lb.Verdict, sql []byte) bool {
	own.ensureRare()
	waits := func(u unclassified) bool { return bytes.Equal(u.sql, sql) }
	if len(sql) == 0 || len(own.unclassified) >= maxUnclassified && !slices.ContainsFunc(own.unclassified, waits) {
		if !v.AsksLater || v.Effects&lb.EffectMayChangeState != 0 {
			return false
		}
		sql = anyStatement
	}
	i := slices.IndexFunc(own.unclassified, waits)
	if i < 0 {
		i = len(own.unclassified)
		own.unclassified = append(own.unclassified, unclassified{sql: bytes.Clone(sql)})
	}
	if u := &own.unclassified[i]; v.AsksLater {
		u.stale = true
		u.settings = slices.Compact(slices.Sorted(slices.Values(slices.Concat(u.settings, v.AskedSettings))))
	}
	// Wait for two catalog reads, because one that is already in progress may have started before this
	// statement.
	own.unclassifiedUntil = own.env.CatalogReads() + 2
	if own.isPrecautionRead(v) {
		own.onlyPrecaution = true // dropPrecaution classifies the statement again
	} else {
		own.notePrecaution(v)
	}
	own.pins |= pinUnclassified
	return true
}

// recheckUnclassified classifies again the statements that called functions missing from the cached catalog,
// and pins the session accordingly. If a function is still unknown after the catalog was read, it does not
// exist or the read failed. The core then asks the server for the session's state.
func (own *settings) recheckUnclassified(primary *server) {
	read := own.env.Sharing().Proof != 0 || own.env.CatalogReads() >= own.unclassifiedUntil
	for i, u := range own.unclassified {
		v := own.env.Classify(u.sql)
		own.notePrecaution(v)
		onlyPrecaution := own.onlyPrecaution // scheduleStateQuery clears the field
		var found pin
		switch {
		case v.Unknown && (v.Effects&lb.EffectMayChangeState != 0 || v.AsksLater) && (!read || v.AwaitsCatalog):
			own.unclassified = own.unclassified[i:]
			return
		case v.Effects&lb.EffectMayChangeState != 0 && !v.Unknown:
			found = pinUnknown
			if primary.attached() {
				primary.markDirty(connUnusable)
			}
		case v.Effects&lb.EffectMayChangeState != 0, v.Asks:
			found = pinNeedsQuery
			own.scheduleStateQuery(primary, v)
		}
		// The new catalog does not show which code the statement ran: a trigger may have been dropped since.
		// Ask for all that code in either catalog can change.
		if u.stale {
			if all := own.env.Classify(anyStatement); all.Asks || len(u.settings) > 0 {
				found |= pinNeedsQuery
				own.scheduleStateQuery(primary, &lb.Verdict{AskedSettings: slices.Concat(u.settings, all.AskedSettings)})
			}
		}
		own.onlyPrecaution = onlyPrecaution
		own.pins |= found
		if u.beforeTx {
			own.pinsBeforeTx |= found
		}
	}
	own.unclassified = nil
	own.pins &^= pinUnclassified
	own.pinsBeforeTx &^= pinUnclassified
}

// predictPinsInFlight pins the session again for the state that the statements in flight may create. It is
// called after the session's pins were cleared or replaced.
func (own *settings) predictPinsInFlight(s *server) {
	for i := s.head; i < len(s.responses); i++ {
		if e := &s.responses[i]; e.refused == notRefused {
			own.predictTextPins(s, e.verdict, e.st, e.sqlText())
		}
	}
}

// notePinsBeforeTx saves the current pins if the statement about to be sent begins a transaction. A rollback
// of that transaction does not remove these pins.
func (own *settings) notePinsBeforeTx(command txCommand, v *lb.Verdict) {
	switch {
	case command == commandBegin, command == commandCommitChain:
		own.pinsBeforeTx = own.pins
		for i := range own.unclassified {
			own.unclassified[i].beforeTx = true
		}
	case command == commandUnknown && (v == nil || v.Effects&(lb.EffectBegin|lb.EffectEnd) != 0):
		own.pinsBeforeTx = pinBound // assume every pin, because the query may create any state before its BEGIN
	}
}

// dropLostPins clears the pins for state that lived in the lost primary connection, and returns the pins
// whose state the client has lost. undone means that the open transaction was rolled back. State created by
// that transaction then does not count as lost, because the rollback would have removed it anyway. Advisory
// locks still count, because they survive a ROLLBACK.
func (own *settings) dropLostPins(undone bool) pin {
	lost := own.pins & pinBound
	if undone {
		lost &= own.pinsBeforeTx | pinLock
	}
	own.pins &^= pinBound
	own.voidCounts(pinBound)
	own.stopPresuming()
	return lost
}

// Pin describes, for operators, a reason why a session keeps its primary connection between transactions.
type Pin struct {
	Reason string // for example "temporary table" or "LISTEN"
	End    string // how the client can remove the pin

	pin    pin       // 0 in the entry for a prepared statement that is too large to retain
	effect lb.Effect // effect of the statements that cause the pin
	word   string    // word that represents the pin in the result of queryPins
}

// AllPins lists the reasons for which a session keeps its primary connection between transactions.
var AllPins = []Pin{
	{"temporary table", "DROP or DISCARD TEMP", pinTemporary, lb.EffectTemp, "temporary"},
	{"LISTEN", "UNLISTEN *", pinListen, lb.EffectListen, "listen"},
	{"advisory lock", "pg_advisory_unlock_all()", pinLock, lb.EffectSessionLock, "lock"},
	{"WITH HOLD cursor", "CLOSE ALL", pinCursor, lb.EffectWithHold, "cursor"},
	{"unknown state", "DISCARD ALL", pinUnknown | pinNeedsQuery, 0, ""},
	{"catalog load", "pgproxy has loaded the catalog", pinUnclassified, 0, ""},
	{"large statement", "Close, DEALLOCATE or DISCARD ALL", 0, 0, ""},
}

// Pinned reports whether the session holds an idle primary connection only because it is pinned.
func (c *Core) Pinned() bool {
	return c.exchange.pooled() && (c.settings.pinned(pinBound) || !c.statements.allRetained(false)) && c.exchange.conn(Primary).attached() && !c.OnPrimary()
}

// Pins returns the reasons why the session keeps its primary connection between transactions. It returns nil
// unless the session is in transaction mode.
func (c *Core) Pins() (all []Pin) {
	for _, p := range AllPins {
		if c.exchange.pooled() && (c.settings.pinned(p.pin) || p.pin == 0 && !c.statements.allRetained(false) && !c.settings.pinned(pinUnknown)) {
			all = append(all, p)
		}
	}
	return all
}

// onlyOnPrimary reports whether a session or transaction control statement must run on the primary. This
// applies to PREPARE TRANSACTION, and to statements that may remove state held by the primary connection
// (UNLISTEN, CLOSE, DISCARD TEMP). COMMIT, ROLLBACK and savepoint commands are exempt, because they remove no
// state from before the transaction.
func (own *settings) onlyOnPrimary(v *lb.Verdict) bool {
	return v.TwoPhase || v.Effects&lb.EffectUnpin != 0 && v.Effects&(lb.EffectEnd|lb.EffectSavepoint) == 0 && (own.pinned(pinBound) || own.sharesListens && len(own.channels) > 0)
}

// allowedInStandbyTx reports whether the message is a control statement, such as COMMIT, SAVEPOINT or SET
// LOCAL, that a transaction on a standby can run.
func (own *settings) allowedInStandbyTx(m *message) bool {
	v := m.verdict
	if m.st != nil {
		v = m.st.verdict
	}
	const allowed = lb.EffectEnd | lb.EffectChain | lb.EffectSavepoint | lb.EffectSetLocal | lb.EffectMeaning | lb.EffectUnpin
	return v != nil && v.Statements == 1 && !v.Evaluates && v.Effects != 0 && v.Effects&^allowed == 0 && !own.onlyOnPrimary(v)
}

// recheck schedules a query that asks the server whether the state behind the given pins still exists. It
// does nothing if the session has none of these pins.
func (own *settings) recheck(by pin) { own.recheckPins = own.recheckPins || own.pinned(by) }

// mayRelease reports whether the session may be able to release its primary connection. Either it is not
// pinned, or a query is due that checks whether its pins still apply.
func (own *settings) mayRelease() bool { return !own.pinned(pinBound) || own.recheckPins }

// canRecheckPins reports whether the core should now ask the server which of the session's pins still apply.
// It returns false while the session has unknown state or unclassified statements, because the answer could
// not unpin the session.
func (own *settings) canRecheckPins() bool {
	return own.recheckPins && own.pinned(pinBound) && !own.pinned(pinUnknown|pinUnclassified)
}

// onlySetsOrShows reports whether the queued messages contain only statements such as SET and SHOW, which
// access no data and may run in a read-only transaction on the standby. Their settings are applied to other
// connections later.
func (own *settings) onlySetsOrShows(queued []message) bool {
	const never = lb.EffectListen | lb.EffectIsolation | lb.EffectLockTable
	return !slices.ContainsFunc(queued, func(m message) bool {
		return m.verdict != nil && (!needsNoData(m.verdict) || m.verdict.Effects&never != 0 || own.onlyOnPrimary(m.verdict))
	})
}
