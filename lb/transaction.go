package lb

import (
	"slices"
	"strings"
)

// UnderIsolation adjusts v, the verdict for sql, for a session whose default_transaction_isolation is level.
// The default matters only for a single BEGIN READ ONLY that names no isolation level. In all other cases it
// returns v. It does not modify v.
func (v *Verdict) UnderIsolation(level string, sql []byte) *Verdict {
	const begins = EffectBegin | EffectReadOnly
	if v.Statements != 1 || v.Effects&begins != begins || level == "" || strings.HasPrefix(level, "read") || Mentions(sql, "isolation") {
		return v
	}
	w := *v
	if w.Effects |= EffectIsolation; level == "serializable" {
		// A standby cannot run a serializable transaction, so do not treat this one as read-only.
		w.Effects &^= EffectReadOnly
	}
	return &w
}

// RaisesIsolation reports whether sql may set default_transaction_isolation to a level above READ COMMITTED. It
// returns true unless sql consists of SET and RESET statements. A return to the login value does not count.
func RaisesIsolation(sql []byte) bool {
	ts, _, ok := bodyTokens(string(sql), newBudget(len(sql)))
	return !ok || slices.ContainsFunc(split(ts), func(st statement) bool {
		step, ok := stepOf(st)
		switch last := st[len(st)-1]; {
		case !ok:
			return true
		case step.Effects&EffectToDefault != 0, !slices.Contains(step.Settings, "default_transaction_isolation"):
			return false
		case st.has("characteristics"):
			return st.has("repeatable") || st.has("serializable")
		default:
			return !strings.EqualFold(last.value, "read committed") && !strings.EqualFold(last.text, "read committed")
		}
	})
}

// transactionModes parses the transaction modes of BEGIN, START TRANSACTION or SET TRANSACTION, starting at
// token i. It returns EffectReadOnly and EffectIsolation where they apply.
func transactionModes(st statement, i int) Effect {
	if st.at(i).is("work") || st.at(i).is("transaction") {
		i++
	}
	readOnly, unusual, isolation := false, false, false
	for i < len(st) {
		switch {
		case st.words(i, "isolation", "level", "serializable"):
			isolation, unusual = true, true
			i += 3
		case st.words(i, "isolation", "level", "repeatable", "read"):
			isolation = true
			i += 4
		case st.words(i, "isolation", "level", "read", "committed"), st.words(i, "isolation", "level", "read", "uncommitted"):
			i += 4
		case st.words(i, "read", "only"):
			readOnly = true
			i += 2
		case st.words(i, "read", "write"):
			unusual = unusual || readOnly
			readOnly = false
			i += 2
		case st.words(i, "not", "deferrable"):
			i += 2
		case st[i].self(','):
			i++
		default: // DEFERRABLE, SNAPSHOT, or a mode from a later PostgreSQL version
			isolation, unusual = true, true
			i++
		}
	}
	var e Effect
	if readOnly && !unusual {
		e |= EffectReadOnly
	}
	if isolation {
		e |= EffectIsolation
	}
	return e
}

// end classifies COMMIT, END, ROLLBACK and ABORT.
func (p *classification) end(st statement) {
	undo := st[0].is("rollback") || st[0].is("abort")
	i := 1
	if st.at(i).is("work") || st.at(i).is("transaction") {
		i++
	}
	switch {
	case st.at(i).is("prepared"):
		// COMMIT PREPARED and ROLLBACK PREPARED do not end the session's own transaction. The prepared
		// transaction may have written to any table.
		p.facts |= factWritesAny
	case st.at(i).is("to") && st[0].is("rollback"): // ROLLBACK TO SAVEPOINT; ABORT has no such form
		p.savepoints(st)
	default:
		p.effects |= EffectEnd | EffectUnpin
		p.validControl = i == len(st)
		if st.words(i, "and", "chain") {
			p.effects |= EffectChain
		}
		p.rollback = undo && (i == len(st) || st.words(i, "and", "chain") && i+2 == len(st) ||
			st.words(i, "and", "no", "chain") && i+3 == len(st))
	}
}

// savepoints classifies SAVEPOINT, RELEASE and ROLLBACK TO. It records the operation and the savepoint's name
// only if the statement is well-formed and the name is ASCII. A malformed statement fails on the server.
func (p *classification) savepoints(st statement) {
	p.effects |= EffectSavepoint
	kind, i := SavepointSet, 1
	switch st[0].text {
	case "release":
		kind = SavepointRelease
	case "rollback":
		kind = SavepointRollback
		p.effects |= EffectUnpin
		if !st.at(i).is("to") {
			i++
		}
		i++
	}
	if kind != SavepointSet && st.at(i).is("savepoint") && i+1 < len(st) {
		i++
	}
	if name := st.at(i); name.ident() && name.text != "" && i+1 == len(st) && ascii(name.text) {
		p.savepoint, p.name = kind, name.name()
		p.validControl = p.name == name.text && (name.kind == kindQuoted || !notFunction[name.text] && !notColumn[name.text])
	}
}
