package session

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// pin is a set of reasons why a session needs its present connection to the primary (pinBound), or why
// its reads must go there (pinReads).
type pin uint16

const (
	pinUnknown      pin = 1 << iota // something has changed the session that cannot be repeated elsewhere
	pinTemporary                    // temporary relations: they hide others of the same name
	pinIsolation                    // its transactions are not READ COMMITTED and read-write by default
	pinListen                       // it listens
	pinLock                         // advisory locks of the session
	pinCursor                       // cursors WITH HOLD
	pinSettings                     // a standby cannot have its settings
	pinUnclassified                 // the catalog must be read to tell whether there is a pinUnknown
	pinNeedsQuery                   // the server must be asked which pins there are, and for settings

	pinReads = pinUnknown | pinTemporary | pinIsolation | pinSettings | pinUnclassified | pinNeedsQuery
	pinBound = pinUnknown | pinUnclassified | pinNeedsQuery | pinTemporary | pinListen | pinLock | pinCursor
)

// largeObjects are the functions that libpq calls by FunctionCall (fe-lobj.c), by their OIDs in
// pg_proc.dat. They leave nothing in the session.
var largeObjects = []uint32{715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172}

var unsafeCall = &lb.Verdict{Statements: 1, Effects: lb.EffectMayChangeState | lb.EffectSurvivesReset}

// unclassified is the text of a statement that is to be classified again.
type unclassified struct {
	sql      []byte
	beforeTx bool // it ran before the last transaction began
}

// maxUnclassified bounds the texts that wait for the catalog.
const maxUnclassified = 16

// pinned reports that the session has one of these pins.
func (own *settings) pinned(by pin) bool { return own.pins&by != 0 }

// pin adds pins, unpin removes them.
func (own *settings) pin(by pin)   { own.pins |= by }
func (own *settings) unpin(by pin) { own.pins &^= by }

// predictPins is called when a statement is sent. It sets the pins that the statement may bring,
// whatever its outcome. Later the server may be asked which of them there are.
func (own *settings) predictPins(s *server, v *lb.Verdict) {
	if v == nil {
		return
	}
	s.parseSettingsDiffer = s.parseSettingsDiffer || changesParseSettings(v)
	if v.Effects == 0 && !v.Asks {
		return
	}
	if v.Asks {
		own.scheduleStateQuery(s, v)
	}
	if v.Unread {
		own.ensureRare()
		own.query.changed = true
		s.markDirty(connUnusable) // no query tells of a PREPARE or of setseed
	}
	if v.Effects&(lb.EffectUnpin|lb.EffectTemp|lb.EffectListen|lb.EffectSessionLock|lb.EffectWithHold) != 0 {
		own.recheckPins = true
		if v.Effects&lb.EffectListen != 0 {
			s.residue |= residueAny
		}
		for i := range AllPins {
			if p := &AllPins[i]; v.Effects&p.effect != 0 && !(p.pin == pinListen && own.sharesListens && (v.Name != "" || v.Steps)) {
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
	if v.Effects&lb.EffectDatabase != 0 {
		own.env.CloseIdle(s.slot)
	}
}

// scheduleStateQuery notes what the server must be asked for after the transaction.
func (own *settings) scheduleStateQuery(s *server, v *lb.Verdict) {
	if s.slot == Standby { // without a connection the next one to the primary is asked
		own.pins |= pinUnknown
		return
	}
	own.querySettings(v.AskedSettings...)
	own.query.pins = own.query.pins || !v.OnlySettings
}

// maxAsked bounds the settings that one query asks for. PostgreSQL allows 1664 columns.
const maxQueriedSettings = 1024

// querySettings has the server asked, after the transaction, for the session's pins and for these
// settings.
func (own *settings) querySettings(names ...string) {
	own.pins |= pinNeedsQuery
	own.recheckPins = true
	own.ensureRare()
	if slices.Contains(names, sessionAuthorization) { // noting it forgets the role, see setting.hides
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

// predictCallPins calls predictPins for a FunctionCall, which can call any function.
func (own *settings) predictCallPins(s *server, b []byte) {
	body := b[pgwire.HeaderLen:]
	if len(body) < 4 || !slices.Contains(largeObjects, binary.BigEndian.Uint32(body)) {
		own.predictPins(s, unsafeCall)
	}
}

// predictTextPins calls predictPins, and predicts what only the text of the statement tells: what it
// sets by set_config. st is the prepared statement that has the text, or nil.
func (own *settings) predictTextPins(s *server, v *lb.Verdict, st *statement, sql []byte) {
	// A standby cannot be asked later.
	if v != nil && v.Unknown && (v.Effects&lb.EffectMayChangeState != 0 || v.AsksLater || v.Asks && s.slot != Primary) && own.recheckLater(sql) {
		known := *v
		known.Asks = false
		known.Effects &^= lb.EffectMayChangeState | lb.EffectSurvivesReset
		v = &known
	}
	own.predictPins(s, v)
	if v == nil {
		return
	}
	if v.Effects&(lb.EffectSet|lb.EffectSetLocal) != 0 && v.Effects&lb.EffectMeaning != 0 && mayNameTemp(sql) {
		own.pins |= pinTemporary
		own.recheckPins = true
	}
	s.movedPath = s.movedPath || own.setsPath(v, sql)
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
			own.noteCustom(s, []string{change.Name}) // the meaning of no text depends on it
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

// mayNameTemp reports a text that may put pg_temp into search_path. Then tables are temporary although
// no statement says so.
func mayNameTemp(sql []byte) bool {
	return bytes.Contains(bytes.ToLower(sql), []byte("pg_temp")) || bytes.IndexByte(sql, '\\') >= 0 || bytes.Contains(bytes.ToLower(sql), []byte("u&"))
}

// recheckLater has a statement classified again when the catalog was read. It returns false if that is
// not possible.
func (own *settings) recheckLater(sql []byte) bool {
	own.ensureRare()
	if !slices.ContainsFunc(own.unclassified, func(u unclassified) bool { return bytes.Equal(u.sql, sql) }) {
		if len(sql) == 0 || len(own.unclassified) == maxUnclassified {
			return false
		}
		own.unclassified = append(own.unclassified, unclassified{sql: bytes.Clone(sql)})
	}
	own.unclassifiedUntil = own.env.CatalogReads() + 2 // an attempt that is under way may have begun before this statement
	own.pins |= pinUnclassified
	return true
}

// recheckUnclassified classifies the statements again whose functions were not known when they ran. A
// function that is still not known does not exist, or the catalog cannot be read. Then the server is
// asked for the session's state.
func (own *settings) recheckUnclassified(primary *server) {
	read := own.env.Sharing().Proof != 0 || own.env.CatalogReads() >= own.unclassifiedUntil
	for i, u := range own.unclassified {
		v := own.env.Classify(u.sql)
		var found pin
		switch {
		case v.Unknown && (v.Effects&lb.EffectMayChangeState != 0 || v.AsksLater) && !read:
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
		own.pins |= found
		if u.beforeTx {
			own.pinsBeforeTx |= found
		}
	}
	own.unclassified = nil
	own.pins &^= pinUnclassified
	own.pinsBeforeTx &^= pinUnclassified
}

// predictPinsInFlight predicts the pins again for what is in flight, after the pins were cleared or set
// anew.
func (own *settings) predictPinsInFlight(s *server) {
	for i := s.head; i < len(s.responses); i++ {
		own.predictTextPins(s, s.responses[i].verdict, s.responses[i].st, s.responses[i].sqlText())
	}
}

// notePinsBeforeTx is called before a statement is sent. A pin from before the transaction is not
// undone with it.
func (own *settings) notePinsBeforeTx(command txCommand, v *lb.Verdict) {
	switch {
	case command == commandBegin, command == commandCommitChain:
		own.pinsBeforeTx = own.pins
		for i := range own.unclassified {
			own.unclassified[i].beforeTx = true
		}
	case command == commandUnknown && (v == nil || v.Effects&(lb.EffectBegin|lb.EffectEnd) != 0):
		own.pinsBeforeTx = pinBound // it may begin a transaction behind anything
	}
}

// lose is called when the connection to the primary is lost, and returns the pins that are lost with it. undone: what the open
// transaction has made does not count. Only locks outlive a ROLLBACK.
func (own *settings) dropLostPins(undone bool) pin {
	lost := own.pins & pinBound
	if undone {
		lost &= own.pinsBeforeTx | pinLock
	}
	own.pins &^= pinBound
	return lost
}

// Pin is a reason why a session keeps its connection to the primary between transactions, as operators
// see it.
type Pin struct {
	Reason string // temporary table, LISTEN, ...
	End    string // what the client can do to end it

	pin    pin       // 0: a prepared statement is too large to be kept
	effect lb.Effect // of statements that bring it
	word   string    // for it in the answer to queryPins
}

// AllPins lists all pins.
var AllPins = []Pin{
	{"temporary table", "DROP or DISCARD TEMP", pinTemporary, lb.EffectTemp, "temporary"},
	{"LISTEN", "UNLISTEN *", pinListen, lb.EffectListen, "listen"},
	{"advisory lock", "pg_advisory_unlock_all()", pinLock, lb.EffectSessionLock, "lock"},
	{"WITH HOLD cursor", "CLOSE ALL", pinCursor, lb.EffectWithHold, "cursor"},
	{"unknown state", "DISCARD ALL", pinUnknown | pinUnclassified | pinNeedsQuery, 0, ""},
	{"large statement", "Close, DEALLOCATE or DISCARD ALL", 0, 0, ""},
}

// Pinned reports that the session keeps its connection to the primary only because of its pins.
func (c *Core) Pinned() bool {
	return c.exchange.pooled() && (c.settings.pinned(pinBound) || !c.statements.allRetained(false)) && c.exchange.conn(Primary).attached() && !c.OnPrimary()
}

// Pins returns the pins of a session in transaction mode.
func (c *Core) Pins() (all []Pin) {
	for _, p := range AllPins {
		if c.exchange.pooled() && (c.settings.pinned(p.pin) || p.pin == 0 && !c.statements.allRetained(false)) {
			all = append(all, p)
		}
	}
	return all
}

// onlyOnPrimary reports a statement about the session or its transaction that a standby cannot run: PREPARE
// TRANSACTION, and what may end something which only the session's connection to the primary has (UNLISTEN, CLOSE,
// DISCARD TEMP). What ends a transaction or a part of it ends nothing from before that.
func (own *settings) onlyOnPrimary(v *lb.Verdict) bool {
	return v.TwoPhase || v.Effects&lb.EffectUnpin != 0 && v.Effects&(lb.EffectEnd|lb.EffectSavepoint) == 0 && (own.pinned(pinBound) || own.sharesListens && len(own.channels) > 0)
}

// controls reports a message that is no read, and that a read-only transaction on a standby can run.
func (own *settings) allowedInStandbyTx(m *message) bool {
	v := m.verdict
	if m.st != nil {
		v = m.st.verdict
	}
	const allowed = lb.EffectEnd | lb.EffectChain | lb.EffectSavepoint | lb.EffectSetLocal | lb.EffectMeaning | lb.EffectUnpin
	return v != nil && v.Statements == 1 && !v.Evaluates && v.Effects != 0 && v.Effects&^allowed == 0 && !own.onlyOnPrimary(v)
}

// recheck has the server asked whether the session still has one of these pins.
func (own *settings) recheck(by pin) { own.recheckPins = own.recheckPins || own.pinned(by) }

// mayLeave reports that nothing keeps the connection, or that the server is to be asked. mayEnd reports that it is to be asked
// and can tell.
func (own *settings) mayRelease() bool { return !own.pinned(pinBound) || own.recheckPins }

func (own *settings) canRecheckPins() bool {
	return own.recheckPins && own.pinned(pinBound) && !own.pinned(pinUnknown|pinUnclassified)
}

// controlsSession reports that the queued messages only SET and SHOW, in a read-only transaction on the standby. What they set is repeated on other servers.
func (own *settings) onlySetsOrShows(queued []message) bool {
	const never = lb.EffectListen | lb.EffectIsolation | lb.EffectLockTable
	return !slices.ContainsFunc(queued, func(m message) bool {
		return m.verdict != nil && (!needsNoData(m.verdict) || m.verdict.Effects&never != 0 || own.onlyOnPrimary(m.verdict))
	})
}
