package core

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// Applications with row security name a tenant at the start of each transaction, with a setter (lb.Verdict.Setter).
//
//  1. A setter that is alone in its batch may run in a READ COMMITTED transaction on a standby, if that standby has
//     replayed the last change of the schema and of roles. SET LOCAL of the role or search_path needs only the last
//     condition, and that of another built-in setting needs none.
//  2. The row of a setter is not a query result, so the transaction can still move after an error.
//  3. A move repeats BEGIN, the setters and the savepoint commands in order. If one of them fails, or a setter returns
//     another row, the connection is closed and the whole transaction is lost. Otherwise a ROLLBACK TO could continue it
//     as an earlier tenant.
//  4. A statement that the move must prepare again is parsed under the transaction's settings (rehearse).

// setter describes one run of a setter.
type setter struct {
	custom  []string // names of the custom settings that it sets
	builtin bool     // it sets a built-in setting
	path    bool     // it sets search_path or the role
	row     []byte   // body of the DataRow that the standby has returned, or its beginning
}

// unboundSetter marks a Parse or Describe of a statement that can be a setter. It must not be modified.
var unboundSetter = &setter{}

// settingsInText caches what the query string of a statement says about settings.
type settingsInText struct {
	assignments []lb.Assignment // nil if the statement is not a setter
	reads       []lb.SettingRead
	readsKnown  bool
	parse       []byte  // copy of the Parse message for the portals, because an unnamed statement's memory is reused
	bound       *setter // set only in the statement of a setter's portal
}

// inText examines the query string of m, whose bytes are b and whose verdict is v.
func inText(env Classifier, m *message, v *lb.Verdict, b []byte) *settingsInText {
	if m.st != nil && m.st.inText != nil {
		return m.st.inText
	}
	sql := m.st.sqlText()
	if m.typ == pgwire.Query {
		sql, _, _ = pgwire.CString(b[pgwire.HeaderLen:])
	}
	t := new(settingsInText)
	if v.Setter {
		t.assignments = env.Assignments(sql)
	} else {
		t.reads, t.readsKnown = env.SettingsRead(sql)
	}
	if m.st != nil {
		m.st.inText = t
	}
	return t
}

// classifySetter sets m.setter if m prepares or runs a setter. b holds the bytes of m, and its verdict v has Setter.
func (c *Core) classifySetter(m *message, v *lb.Verdict, b []byte) {
	if m.typ == pgwire.Close {
		return
	}
	if v.Effects&lb.EffectSetConfig == 0 {
		m.setter = &setter{custom: v.Custom, builtin: len(v.Custom) == 0}
		return
	}
	switch t := inText(c.env, m, v, b); {
	case t.assignments == nil || m.st != nil && m.st.userTypes:
	case m.typ == pgwire.Execute:
		m.setter = t.bound
	case m.typ == pgwire.Query:
		m.setter, _ = resolveSetter(t.assignments, b[pgwire.HeaderLen:len(b)-1], nil, nil)
	case m.typ != pgwire.Bind:
		m.setter = unboundSetter
	case !m.keepsPortal:
		var changes []lb.ConfigChange
		if m.setter, changes = resolveSetter(t.assignments, m.st.sqlText(), boundValues(b[pgwire.HeaderLen:]), m.st.declaredTypes()); m.setter == nil {
			return
		}
		if t.parse == nil {
			t.parse = bytes.Clone(m.st.parse)
		}
		// The portal gets a statement of its own, in which the names from the parameters count as constants.
		c.statements.bindPortal(nil, &statement{
			verdict: v, schema: m.st.schema, parse: t.parse,
			config: &configCalls{changes: changes, ok: true}, inText: &settingsInText{assignments: t.assignments, bound: m.setter},
		})
	}
}

// resolveSetter applies the values of a Bind to the calls of set_config. sql is the query string, and
// types holds the declared OIDs. It returns nil if the calls are not a setter with these values.
func resolveSetter(calls []lb.Assignment, sql []byte, values [][]byte, types []byte) (*setter, []lb.ConfigChange) {
	s, changes := new(setter), make([]lb.ConfigChange, len(calls))
	for i, call := range calls {
		if max(call.NameParameter, call.ValueParameter) > len(values) || call.ValueParameter > 0 && values[call.ValueParameter-1] == nil {
			return nil, nil
		}
		name, ok := call.Name, true
		if n := call.NameParameter; n > 0 {
			name, ok = lb.SetterName(string(values[n-1]))
			ok = ok && isString(types, n)
		}
		switch n := call.ValueParameter; {
		case name != "search_path":
		case n > 0:
			ok = ok && isString(types, n) && !bytes.Contains(bytes.ToLower(values[n-1]), []byte("pg_temp"))
		default:
			ok = ok && !mayNameTemp(sql)
		}
		if !ok {
			return nil, nil
		}
		if strings.Contains(name, ".") {
			s.custom = append(s.custom, name)
		} else {
			s.builtin, s.path = true, s.path || affectsPath(name)
		}
		changes[i] = lb.ConfigChange{Name: name, Local: true}
	}
	return s, changes
}

// isString reports whether parameter n is undeclared or has a string type, so that its bytes are its text in either format.
func isString(types []byte, n int) bool {
	const text, unknown, varchar = 25, 705, 1043 // OIDs in pg_type
	return len(types) < 4*n || slices.Contains([]uint32{0, text, unknown, varchar}, binary.BigEndian.Uint32(types[4*n-4:]))
}

// declaredTypes returns the parameter type OIDs in the statement's Parse message, which must have been retained.
func (st *statement) declaredTypes() []byte {
	_, rest, _ := pgwire.CString(st.parse[pgwire.HeaderLen:])
	_, types, _ := pgwire.CString(rest)
	return types[min(2, len(types)):]
}

// boundValues returns the parameters in the body of a Bind message. A NULL is nil. It omits the values
// that are not complete.
func boundValues(body []byte) (values [][]byte) {
	for n, rest := bindParameters(body); n > 0 && len(rest) >= 4; n-- {
		size := int(int32(binary.BigEndian.Uint32(rest)))
		switch rest = rest[4:]; {
		case size > len(rest):
			return values
		case size < 0:
			values = append(values, nil)
		default:
			values, rest = append(values, rest[:size]), rest[size:]
		}
	}
	return values
}

// restrictSetter sends the queued messages, which include a setter, to the primary unless rule 1 allows them.
func (pl *router) restrictSetter() {
	b, queued := &pl.input.batch, pl.input.queued
	for i := range queued {
		m := &queued[i]
		switch v := m.statementVerdict(); {
		case m.setter == nil || pl.settings.allowedInStandbyTx(m):
		case b.hint == lb.ToPrimary:
			b.fitsStandbyTx = false
		case !setterAlone(queued), pl.exchange.inStandbyTx() && !pl.exchange.readCommitted(),
			// A move does not look for a connection whose functions were compiled for this search_path.
			m.setter.path && pl.exchange.batchSharing().TypesByPath:
			b.fitsStandbyTx, b.setterRefused = false, routing.SetConfig
			return
		case !v.Clean || v.Unknown:
			b.fitsStandbyTx, b.setterRefused = false, routing.Catalog
		}
	}
}

// setterAlone reports whether the messages run at most one statement, which is a setter, and leave no portal open.
func setterAlone(queued []message) bool {
	binds, runs := 0, 0
	for i := range queued {
		switch m := &queued[i]; m.typ {
		case pgwire.Query:
			return len(queued) == 1
		case pgwire.Bind:
			if binds++; m.setter == nil || m.keepsPortal {
				return false
			}
		case pgwire.Execute:
			if runs++; m.setter == nil || m.keepsPortal && m.verdict.Effects&lb.EffectSetConfig != 0 {
				return false
			}
		case pgwire.Flush:
			return binds+runs == 0
		case pgwire.Sync:
			return binds == runs && runs <= 1
		}
	}
	return true // only a batch for the primary is routed before its end
}

// namesTenant reports whether the transaction on the standby has run a setter other than SET LOCAL of a built-in setting.
func (x *exchange) namesTenant() bool {
	return x.inStandbyTx() && slices.ContainsFunc(x.replay.answered(), func(m message) bool {
		return m.setter != nil && m.runs() && !x.settings.allowedInStandbyTx(&m)
	})
}

// readCommitted reports whether the transaction on the standby is known to be READ COMMITTED.
func (x *exchange) readCommitted() bool {
	if r := &x.txOnStandby; r.mayWrite || r.snapshot || x.settings.pinned(pinIsolation) {
		return r.mayWrite
	}
	if x.env.DefaultsToReadCommitted() {
		return true
	}
	return slices.ContainsFunc(x.replay.messages[x.replay.from:], func(m message) bool {
		return m.beginsStandbyTx() && strings.Contains(m.verdict.Summary, "isolation level read committed")
	})
}

// schemaRound returns the sampling round that a standby must have replayed to run the queued setter (rule 1).
func (pl *router) schemaRound() uint64 {
	for i := range pl.input.queued {
		if m := &pl.input.queued[i]; m.setter != nil && (m.statementVerdict().SetsPath || !pl.settings.allowedInStandbyTx(m)) {
			return pl.env.SchemaRound()
		}
	}
	return 0
}

// sameRow records the row that a standby has returned for the setter, or compares the primary's with it (rule 3). e is
// the pending response. Of a large row, only the beginning is known.
func (s *setter) sameRow(slot Slot, e *pendingResponse, row []byte) bool {
	if slot == Standby {
		s.row = bytes.Clone(row)
	}
	n := min(len(row), len(s.row))
	return e.purpose != purposeResume || bytes.Equal(row[:n], s.row[:n])
}

// changesSetting reports whether the message runs a statement that changes a setting. changesBuiltin is the same, but
// false for a setter of only custom settings.
func changesSetting(m message) bool {
	return m.runs() && m.verdict != nil && m.verdict.Effects&settingEffects != 0
}

func changesBuiltin(m message) bool {
	return changesSetting(m) && (m.setter == nil || m.setter.builtin)
}

// settingEffects are the effects of the statements that change settings in a transaction on a standby.
const settingEffects = lb.EffectSet | lb.EffectSetLocal | lb.EffectResetAll | lb.EffectSetConfig

// readyToReplay prepares and describes the statements that the replay buffer needs on the primary. It returns false if
// the replay must wait for that.
func (x *exchange) readyToReplay() bool {
	l := &x.replay
	switch {
	case l.rehearsed:
		return x.server[Primary].describing == 0
	case !slices.ContainsFunc(l.answered(), changesBuiltin):
		return x.preparer(Primary).readyToReplay(l.messages[l.from:])
	}
	state := slices.DeleteFunc(slices.Clone(l.answered()), func(m message) bool { return m.isRead() })
	if !x.preparer(Primary).readyToReplay(state) {
		return false
	}
	if len(x.preparer(Primary).missingForReplay(l.messages[l.from:])) == 0 {
		return true
	}
	x.rehearse(state)
	return false
}

// rehearse prepares the statements for a replay under the role, search_path and time zone of their transaction (rule 4). It
// uses a transaction of its own, so that the replay can still begin on another connection. state holds the
// messages that have built the transaction's state.
func (x *exchange) rehearse(state []message) {
	l := &x.replay
	x.sendAgain(state, true)
	x.preparer(Primary).readyToReplay(l.messages[l.from:])
	x.server[Primary].inject(pgwire.AppendQuery(nil, "ROLLBACK"), pendingResponse{kind: pgwire.Query, awaited: true})
	l.rehearsed = true
}

// abandonRehearsal is called when the primary connection s is lost. A transaction of rehearse is not the client's.
func (x *exchange) abandonRehearsal(s *server) {
	if x.replay.rehearsed {
		x.replay.rehearsed, s.tx, s.txState = false, pgwire.TxIdle, txOutside
	}
}
