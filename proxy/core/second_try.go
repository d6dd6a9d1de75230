package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// This file handles the errors and notices of a prepared plain read, under rules 4 and 8 of auto_prepare.go.

// preparedReadNotice handles a notice that answers the hidden message e of a prepared plain read. It returns true if the
// client must receive the notice.
func (c *Core) preparedReadNotice(s *server, e *pendingResponse) (forward bool) {
	a := e.auto
	if c.exchange.retire(s, a); a.terms.ByKey || e.kind == pgwire.Bind && e.st != nil {
		return e.kind == pgwire.Bind
	}
	c.runAgain(s, a)
	return false
}

// endsRead reports whether an error with this SQLSTATE is a cancellation or timeout, after which a read gets no second try.
func (s *server) endsRead(code string) bool {
	return code == pgerrcode.QueryCanceled || code == pgerrcode.LockNotAvailable && s.slot == Primary
}

// mayHide reports whether a second try may hide the error with the given body.
func (s *server) mayHide(body []byte) bool {
	e := s.next()
	return e != nil && e.auto != nil && !s.endsRead(string(pgwire.ErrorField(body, 'C')))
}

// preparedReadFailed handles an error that a prepared plain read has received (rules 4 and 8). It
// returns true if the batch runs again, and false if the client must receive the error.
func (c *Core) preparedReadFailed(s *server, a *autoStatement, code string) (again bool) {
	// The guards of a read by key fail after schema changes that need not change the version of the schema.
	suspect := !mayPass(code) && (!a.bound || !a.terms.ByKey && code != pgerrcode.InvalidSQLStatementName)
	if e := s.next(); e.kind == pgwire.Execute && (c.exchange.resultSent() || s.slot == Standby && recoveryError(code)) {
		if suspect && c.exchange.resultSent() {
			c.exchange.retire(s, a)
		}
		e.auto = nil // the error is handled like that of any other statement
		return false
	}
	if !s.endsRead(code) {
		if suspect {
			c.exchange.suspectStatement(a)
		}
		s.dropToSync()
		c.runAgain(s, a)
		return true
	}
	// The client receives no ParseComplete, and a failed Parse drops the previous unnamed statement.
	for i := s.head; i < len(s.responses); i++ {
		c.statements.confirmDropped(s.responses[i].changeSeq)
	}
	return false
}

// runAgain abandons the plain read that uses the statement a on s, and sends the client's own messages to the
// primary.
func (c *Core) runAgain(s *server, a *autoStatement) {
	s.invalidate(a.name, a.version)
	for i := s.head; i < len(s.responses); i++ {
		c.exchange.endRead(&s.responses[i], false)
	}
	if s.slot == Primary { // replayOnPrimary does this for a standby
		s.hideResponses()
	}
	c.env.NoteRead(a.hash, RunAgain)
	c.replayOnPrimary()
}

// mayPass reports whether an error with this SQLSTATE may be due to the state of its server rather than to the statement.
func mayPass(code string) bool {
	return recoveryError(code) && code != pgerrcode.FeatureNotSupported || code == pgerrcode.LockNotAvailable
}

// suspectStatement records that the client's own messages are about to run, because the statement a has failed.
func (x *exchange) suspectStatement(a *autoStatement) { x.writableCold().suspect = a }

// judgeSuspect is called when a client batch has ended. It applies rule 8 if that was a second try.
func (x *exchange) judgeSuspect(failed bool) {
	a := x.cold.suspect
	if a == nil {
		return
	}
	if x.cold.suspect = nil; !failed {
		x.noteUnfit(a)
	}
}

// noteUnfit keeps the statement a from being prepared again (rule 8).
func (x *exchange) noteUnfit(a *autoStatement) { x.env.NoteUnfit(a.hash, a.schema) }

// retire is noteUnfit for a statement that the connection s still has.
func (x *exchange) retire(s *server, a *autoStatement) {
	s.invalidate(a.name, a.version)
	x.noteUnfit(a)
}
