package core

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

func TestPlace(t *testing.T) {
	outside := byte(pgwire.TxIdle)
	for name, c := range map[string]struct {
		in   routeFacts
		want placement
	}{
		"a write":                              {routeFacts{kind: batchWrites, needsPrimary: true, tx: outside}, placeOnPrimary},
		"a read":                               {routeFacts{kind: batchReads, tx: outside}, placeRead},
		"a read in a transaction that writes":  {routeFacts{kind: batchReads, attached: true, tx: pgwire.TxInTransaction}, placeOnPrimary},
		"a read in a failed transaction":       {routeFacts{kind: batchReads, attached: true, tx: pgwire.TxFailed}, placeOnPrimaryNow},
		"a read behind a write in flight":      {routeFacts{kind: batchReads, busy: Primary, attached: true, tx: outside}, placeOnPrimary},
		"data of a COPY":                       {routeFacts{busy: Primary, attached: true, copying: true, tx: outside}, placeOnPrimaryNow},
		"a write behind a read on the standby": {routeFacts{kind: batchWrites, needsPrimary: true, busy: Standby, tx: outside}, placeLater},
		"a read behind one on the standby":     {routeFacts{kind: batchReads, busy: Standby, standbyFits: true, tx: outside}, placeOnStandby},
		"a Sync alone":                         {routeFacts{attached: true, tx: outside}, placeOnPrimaryNow},

		"a read-only transaction":                               {routeFacts{kind: batchReads, standbyTx: true, standbyFits: true, tx: outside}, placeOnStandby},
		"a write as its first statement":                        {routeFacts{standbyTx: true, tx: outside}, placeMoved},
		"one that lacks what others have written":               {routeFacts{standbyTx: true, answered: true, standbyLags: true, tx: outside}, placeLater},
		"a write behind a query that told the time":             {routeFacts{standbyTx: true, answered: true, movable: true, timeReported: true, tx: outside}, placeMoved},
		"a question for the time behind that":                   {routeFacts{standbyTx: true, answered: true, movable: true, timeReported: true, needsTime: true, tx: outside}, placeNowhere},
		"a write behind a query of REPEATABLE READ":             {routeFacts{standbyTx: true, answered: true, tx: outside}, placeNowhere},
		"its first query, before the standby has what it lacks": {routeFacts{standbyTx: true, standbyLags: true, canDelaySnapshot: true, tx: outside}, placeLater},
	} {
		if got := place(c.in); got != c.want {
			t.Errorf("%s is placed %d, want %d", name, got, c.want)
		}
	}
}
