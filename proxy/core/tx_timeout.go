package core

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// The timer of transaction_timeout (PostgreSQL 17 and later) would start again when a transaction moves to the primary.
// PostgreSQL starts it with the transaction, or when the setting changes from 0, and ignores any other change. So the
// value of the setting tells when the timer expires only if the transaction has not changed it:
//
//  1. A transaction that may write moves before it changes the setting (unmovable).
//  2. If a transaction that has not changed the setting moves after a result, the core shortens the primary's timer by
//     the age of the transaction, which counts from the client's BEGIN.
//  3. The query for that takes the transaction's snapshot. So before a result it is sent only if the transaction has a
//     snapshot or is about to take one. It is not worth its cost for a transaction younger than minLateAge.

// minLateAge is the time by which rule 3 may extend a transaction's timeout.
const minLateAge = 100 * time.Millisecond

// noteTxTimer follows the start of the timer through a statement that the standby has completed.
func (x *exchange) noteTxTimer(v *lb.Verdict) {
	switch {
	case v.SetsTxTimeout, v.Effects&lb.EffectResetAll != 0, v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd:
		x.txOnStandby.clocked = false
	case v.Effects&lb.EffectChain != 0, v.Effects&lb.EffectBegin != 0 && x.server[Standby].tx == pgwire.TxIdle:
		x.env.StartTxClock()
		x.txOnStandby.clocked = true
	}
}

// shortenTimerBeforeResult applies rule 3 to the transaction r, whose answered statements the primary has been sent.
func (x *exchange) shortenTimerBeforeResult(r *standbyTransaction) {
	if !r.clocked || x.env.TxAge() < minLateAge || r.suspended { // a Query would drop the unnamed portal
		return
	}
	next := slices.Concat(x.replay.messages[x.replay.done:], x.input.queued)
	first := slices.IndexFunc(next, func(m message) bool { return m.typ != pgwire.Close })
	snapshot := r.first != nil || slices.ContainsFunc(x.replay.answered(), takesSnapshot) || first >= 0 && takesSnapshot(next[first])
	if sql := x.shortenTxTimer(r); snapshot && sql != "" {
		x.server[Primary].injectQuery(sql, purposeResume)
		x.txCheckPending = true
	}
}

// takesSnapshot reports whether the message is known to take the snapshot of its transaction before it does anything else.
func takesSnapshot(m message) bool {
	v := m.statementVerdict()
	if v == nil || m.typ == pgwire.Describe || m.typ == pgwire.Close {
		return false
	}
	command, _, _ := strings.Cut(v.Summary, " ")
	return slices.Contains([]string{"select", "with", "table", "values", "insert", "update", "delete", "merge"}, command)
}

// shortenTxTimer returns the statement of rule 2 for the transaction r, followed by a semicolon, or "" if none is needed.
// The statement stops the timer, starts it with the remaining time, and restores the value that SHOW returns.
func (x *exchange) shortenTxTimer(r *standbyTransaction) string {
	if !r.clocked || x.settings.serverMajor() < 17 {
		return ""
	}
	const set = "pg_catalog.set_config('transaction_timeout', "
	return fmt.Sprintf("SELECT "+set+"'0', true), "+
		set+"greatest(pg_catalog.date_part('epoch', v::interval) * 1000 - %d, 1)::integer::pg_catalog.text, true), "+
		set+"v, true) FROM pg_catalog.current_setting('transaction_timeout') AS v WHERE v <> '0'; ",
		x.env.TxAge().Milliseconds())
}
