package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// txState is the state of a session's transaction.
type txState uint8

const (
	txOutside txState = iota // no transaction block is open
	txInside
	txFailed // a transaction block is open and has failed

	txStates
)

// txStateOf converts the status byte of a ReadyForQuery to a txState.
func txStateOf(tx byte) txState {
	switch tx {
	case pgwire.TxInTransaction:
		return txInside
	case pgwire.TxFailed:
		return txFailed
	}
	return txOutside
}

// txStateAfter returns the transaction state after a successful statement with the given command tag.
func txStateAfter(state txState, v *lb.Verdict, tag []byte) txState {
	switch string(tag) {
	case "BEGIN", "START TRANSACTION":
		return txInside
	case "COMMIT", "ROLLBACK", "PREPARE TRANSACTION":
		switch {
		case v != nil && v.Effects&lb.EffectEnd == 0 && v.Effects&lb.EffectSavepoint != 0:
			// ROLLBACK TO SAVEPOINT keeps the transaction open
			return state
		case v != nil && v.Effects&lb.EffectChain != 0:
			return txInside
		}
		return txOutside
	}
	return state
}

// txCommand is the effect of a statement on its transaction.
type txCommand uint8

const (
	commandNone          txCommand = iota // no effect on the transaction, and nothing to commit
	commandWrite                          // the statement may write
	commandBegin                          // BEGIN
	commandCommit                         // COMMIT, PREPARE TRANSACTION
	commandCommitChain                    // COMMIT AND CHAIN
	commandRollback                       // ROLLBACK
	commandRollbackChain                  // ROLLBACK AND CHAIN
	commandRollbackTo                     // ROLLBACK TO
	commandUnknown                        // the query may commit on its own: CALL, DO or several statements
)

// txOutcome summarizes the effect of a batch on the transaction. Its arrays are indexed by the transaction
// state before the batch.
type txOutcome struct {
	statements int       // number of statements that the batch executes
	last       txCommand // effect of the batch's last statement
	next       [txStates]txState
	commits    [txStates]bool // whether the batch may commit changes, once all of it has been sent
}

// stateAfter returns the transaction state after the batch succeeds, given the state before it.
func (o *txOutcome) stateAfter(state txState) txState {
	if o.statements == 0 {
		return state
	}
	return o.next[state]
}

// add updates the outcome for one more statement in the batch.
func (o *txOutcome) add(command txCommand) {
	if o.statements == 0 {
		o.next = [txStates]txState{txOutside, txInside, txFailed}
	}
	o.statements++
	o.last = command
	for p := range o.next {
		to, commits := &o.next[p], &o.commits[p]
		switch command {
		case commandNone:
		case commandWrite:
			*commits = *commits || *to == txOutside
		case commandBegin:
			if *to == txOutside {
				*to = txInside
			}
		case commandCommit, commandCommitChain:
			*commits = *commits || *to != txFailed
			*to = txOutside
		case commandRollback, commandRollbackChain:
			*to = txOutside
		case commandRollbackTo:
			if *to == txFailed {
				*to = txInside
			}
		case commandUnknown:
			*commits, *to = true, txOutside
		}
		if command == commandCommitChain || command == commandRollbackChain {
			*to = txInside
		}
	}
}

// assumeWrite marks the batch as one that may have committed a write, if it starts or ends outside a
// transaction block. It is used when a statement that was classified as a read may have written after all.
func (o *txOutcome) assumeWrite() {
	for p := range o.commits {
		o.commits[p] = o.commits[p] || txState(p) == txOutside || o.next[p] == txOutside
	}
}

// join merges a later batch into o, because the server ignored the Sync between them.
func (o *txOutcome) join(later txOutcome) {
	if later.statements > 0 {
		o.statements += later.statements - 1
		o.add(commandUnknown)
	}
}
