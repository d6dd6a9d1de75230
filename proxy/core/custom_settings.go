package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A query that reads custom settings (lb.Conditions) counts as a read if one of these holds for each of them:
//
//  1. The client has set it, for the session or with a setter that the transaction has not rolled back.
//  2. The query does not tell NULL from the empty string, and no server has a default for the setting.
//
// The setters of a transaction on a standby are in the replay buffer, so the core keeps no other record of them. After any
// other change of a custom setting in that transaction, only rule 2 applies.

// chooseVerdict gives m and its statement the verdict of v.Conditions that applies now. b holds the bytes of m.
func (c *Core) chooseVerdict(m *message, v *lb.Verdict, b []byte) {
	if m.typ == pgwire.Execute || m.typ == pgwire.Close {
		return
	}
	met := c.exchange.determines(v.Conditions.Settings)
	if met && v.Conditions.InText {
		t := inText(c.env, m, v, b)
		met = t.readsKnown && c.exchange.determines(t.reads)
	}
	if v = v.Conditions.Unmet; met {
		v = v.Conditions.Met
	}
	if m.st != nil {
		m.st.verdict = v
	}
	if m.verdict != nil {
		m.verdict = v
	}
}

// determines reports whether the next statement would get the same values for reads on every server.
func (x *exchange) determines(reads []lb.SettingRead) bool {
	// The core learns the effect of a statement only after its batch.
	settled := !slices.ContainsFunc(x.input.queued, func(m message) bool {
		return m.runs() && m.verdict != nil && m.verdict.Effects != 0 && m.verdict.Effects&lb.EffectBegin == 0
	})
	all := true
	for _, read := range reads { // the health checks must learn all names at once
		all = (settled && x.hasSet(read.Name) || read.OrNull && x.env.EmptyByDefault(read.Name, x.server[Standby].backend)) && all
	}
	return all
}

// hasSet reports whether rule 1 holds for the named setting.
func (x *exchange) hasSet(name string) bool {
	set := x.settings.hasValue(name)
	if !x.inStandbyTx() {
		return set
	}
	type savepoint struct {
		name string
		set  bool
	}
	atBegin, savepoints := set, make([]savepoint, 0, 8)
	for i := range x.replay.answered() {
		m := &x.replay.answered()[i]
		switch v := m.verdict; {
		case !m.runs() || m.isRead() || m.beginsStandbyTx():
		case m.setter != nil:
			set = set || slices.Contains(m.setter.custom, name)
		case v == nil || v.Statements != 1:
			return false
		case v.Savepoint == lb.SavepointSet:
			savepoints = append(savepoints, savepoint{v.Name, set})
		case v.Savepoint != lb.NoSavepoint:
			// A savepoint that is not found was set while the transaction was unopened, and so before any setter.
			n := len(savepoints)
			for n > 0 && savepoints[n-1].name != v.Name {
				n--
			}
			switch savepoints = savepoints[:n]; {
			case v.Savepoint == lb.SavepointRelease:
				savepoints = savepoints[:max(n-1, 0)]
			case n > 0:
				set = savepoints[n-1].set
			default:
				set = atBegin
			}
		case v.Effects&^(lb.EffectSetLocal|lb.EffectMeaning) != 0:
			return false
		}
	}
	return set && x.replayComplete()
}

// atRestWithTenant is atRest for a transaction that may write and has changed only custom settings on its standby. A
// plain read does not use their values. A prepared read may fail there, because the move to the primary hides the error.
func (x *exchange) atRestWithTenant() bool {
	r, l := &x.txOnStandby, &x.replay
	return r.sets && r.mayWrite && !r.failed && !x.defersBegin() && x.input.batch.slot == Standby && x.busy() == None && !x.settings.pinned(pinReads) &&
		l.done == len(l.messages) && x.replayComplete() && !x.input.batch.large && !x.tooLarge(x.input.queuedLen) &&
		!slices.ContainsFunc(l.answered(), changesBuiltin)
}
