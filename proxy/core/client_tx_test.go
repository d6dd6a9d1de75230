package core

import "fmt"

// checkTx panics unless the details that the state of the client's transaction relies on exist. The scripts and
// simulations call it after each call into the core. The fuzzers do not, because their servers report any status.
func (x *exchange) checkTx() {
	ok := true
	switch x.tx {
	case txByPrimary:
		ok = !x.txOnStandby.mayWrite && !x.txOnStandby.parked && (x.replay.slot != Primary || x.replay.incomplete || len(x.replay.answered()) == 0)
	case txMoving:
		ok = (x.server[Primary].attached() || x.replay.pending || *x.phase == sessionClosed) && x.replay.slot == Primary &&
			(x.replay.incomplete || len(x.replay.answered()) > 0)
	case txUnopened, txUnopenedRead, txUnopenedFailed:
		ok = x.cold.unopened.begin != nil && !x.txOnStandby.mayWrite
	case txDeferred:
		ok = len(x.replay.messages) > 0 && x.replay.messages[0].beginsStandbyTx() || x.txOnStandby.hasState
	case txOnStandby:
		ok = x.server[Standby].attached() || x.replay.pending || *x.phase == sessionClosed
	case txLost, txLostEnded:
		ok = x.cold != noColdState && !x.txOnStandby.mayWrite
	}
	if !ok {
		panic(fmt.Sprintf("BUG: the transaction is in state %d, which contradicts its details: %+v", x.tx, x.txOnStandby))
	}
}
