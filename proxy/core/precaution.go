package core

import "github.com/pgproxy/pgproxy/lb"

// While no connection listens for DDL, every write pins its session as a precaution (lb.Verdict.Precaution), until the
// catalog and the server have confirmed that it left no state. A crash of the primary ends that connection too, and the
// confirmation then never comes. The cached catalog decides instead, as in a database without the event trigger.

// pinUndecided are the pins of a session that may or may not have state.
const pinUndecided = pinUnclassified | pinNeedsQuery

// notePrecaution must be called before a statement with verdict v adds pinUnclassified, and when such a statement has been
// classified again.
func (own *settings) notePrecaution(v *lb.Verdict) {
	stateless := v.Precaution || !v.Asks && v.Effects&lb.EffectMayChangeState == 0
	own.onlyPrecaution = stateless && (own.onlyPrecaution || !own.pinned(pinUndecided))
}

// isPrecautionRead reports whether the pins are still only a precaution after a statement that an outdated catalog proves
// to leave no state. The loss of the primary must not end the session of such a read.
func (own *settings) isPrecautionRead(v *lb.Verdict) bool {
	return v.PresumedQuiet && (!own.pinned(pinUndecided) || own.onlyPrecaution)
}

// dropPrecaution removes the pins that are only a precaution, because the primary connection is lost.
func (own *settings) dropPrecaution() {
	for _, u := range own.unclassified { // A newer catalog may show state in any of them.
		own.notePrecaution(own.env.Classify(u.sql))
	}
	if own.onlyPrecaution {
		own.unpin(pinUndecided)
		own.unclassified, own.query = nil, stateQuery{}
	}
}
