package core

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// beginRead reports whether the queued plain read may use the statement a, and lets the proxy time the read.
func (x *exchange) beginRead(a *autoStatement) bool {
	if x.input.batch.timed = true; a.terms.ByKey {
		a.spent++
		x.env.BeginKeyedRead(&a.firstRuns, &a.spent)
		return true
	}
	return x.env.BeginRead(a.hash, &a.firstRuns)
}

// endRead calls Preparation.EndRead if last is the pending response to the last message of a timed read.
func (x *exchange) endRead(last *pendingResponse, timedOut bool) {
	if !last.timed {
		return
	}
	last.timed = false
	x.env.EndRead(timedOut)
}

// endFailedRead ends the timed read on s, if there is one, when the client is about to receive the error with the given body.
// The timeout of a lock counts too, because a generic plan may call a function that the read does not need.
func (x *exchange) endFailedRead(s *server, body []byte) {
	if last := s.next(); last != nil && last.timed {
		code := string(pgwire.ErrorField(body, 'C'))
		x.endRead(last, code == pgerrcode.QueryCanceled || code == pgerrcode.LockNotAvailable)
	}
}
