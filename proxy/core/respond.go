package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// This file writes the responses that no server gives, except for errors. recognize.go decides which messages may get them.

// result is the response to a statement that the core has carried out.
type result struct {
	tag  string // "" for an empty query
	noTx bool   // the statement would have ended a transaction, but there is none
}

// respond sends the client PostgreSQL's responses to the messages, without the final ReadyForQuery, and confirms their
// changes to prepared statements. results has one element for each statement that the messages run.
func (x *exchange) respond(messages []message, results ...result) {
	answer := make([]byte, 0, 64)
	for i := range messages {
		m := &messages[i]
		switch x.statements.confirm(m.changeSeq); m.typ {
		case pgwire.Parse:
			answer = pgwire.AppendEmpty(answer, pgwire.ParseComplete)
		case pgwire.Bind:
			answer = pgwire.AppendEmpty(answer, pgwire.BindComplete)
		case pgwire.Close:
			answer = pgwire.AppendEmpty(answer, pgwire.CloseComplete)
		case pgwire.Describe:
			if m.stmt {
				answer = pgwire.AppendMessage(answer, pgwire.ParameterDescription, []byte{0, 0})
			}
			answer = pgwire.AppendEmpty(answer, pgwire.NoData)
		case pgwire.Execute:
			answer, results = results[0].appendTo(answer), results[1:]
		case pgwire.Query:
			for _, r := range results {
				answer = r.appendTo(answer)
			}
		}
	}
	x.toClient(None, answer)
}

func (r result) appendTo(answer []byte) []byte {
	switch {
	case r.tag == "":
		return pgwire.AppendEmpty(answer, pgwire.EmptyQueryResponse)
	case r.tag == unlockTag:
		// The result has one column of type void (OID 2278), whose text is empty.
		const column = "pg_advisory_unlock_all\x00" + "\x00\x00\x00\x00\x00\x00" + "\x00\x00\x08\xe6\x00\x04" + "\xff\xff\xff\xff\x00\x00"
		answer = pgwire.AppendMessage(answer, pgwire.RowDescription, []byte("\x00\x01"+column))
		answer = pgwire.AppendMessage(answer, pgwire.DataRow, []byte{0, 1, 0, 0, 0, 0})
	case r.noTx:
		answer = pgwire.AppendNotice(answer, "WARNING", pgerrcode.NoActiveSQLTransaction, "there is no transaction in progress", "", "")
	}
	return pgwire.AppendCommandComplete(answer, r.tag)
}

// warnOf sends the client a warning with the code and the message of the ErrorResponse raw. detail says why the batch
// succeeds nevertheless.
func (x *exchange) warnOf(raw []byte, detail string) {
	x.toClient(None, pgwire.AppendNotice(nil, "WARNING", errorField(raw, 'C'), errorField(raw, 'M'), detail, ""))
}

// sendReady sends the client a ReadyForQuery, to end a response that the core generated.
func (x *exchange) sendReady() {
	x.tx.endRead(true) // the core itself ends a read only after an error
	x.judgeSuspect(true)
	x.endFailedBatch()
	x.sendStatus(x.status())
}

// sendStatus sends the client a ReadyForQuery that has the status of an earlier moment. Unlike sendReady, it does not end
// the current batch.
func (x *exchange) sendStatus(status byte) {
	x.toClient(None, pgwire.AppendReadyForQuery(make([]byte, 0, 8), status))
}
