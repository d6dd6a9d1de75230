package core

import (
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// ReadTimer is an optional extension of Preparation. It times plain reads, to find statements that are slower when they
// are prepared. Its methods must not block.
type ReadTimer interface {
	// BeginRead is called before a plain read is sent that could use a prepared statement. It returns false if the read
	// must run as the client sent it. first is storage for the timer that lasts as long as the connection's statement.
	// The timer may use it only during this call and the matching call of EndRead.
	BeginRead(hash uint32, first *[5]time.Duration) (prepared bool)
	// EndRead is called at most once for the last call of BeginRead, when the server has ended that read. It is not called
	// if the connection is lost. timedOut is true if a timeout or a cancel request has ended the read.
	EndRead(timedOut bool)
}

// beginRead reports whether the queued plain read may use the statement a, and lets the ReadTimer time the read.
func (x *exchange) beginRead(a *autoStatement) bool {
	timer, ok := x.env.(ReadTimer)
	x.input.batch.timed = ok
	return !ok || timer.BeginRead(a.hash, &a.firstRuns)
}

// endRead calls ReadTimer.EndRead if last is the pending response to the last message of a timed read.
func (x *exchange) endRead(last *pendingResponse, timedOut bool) {
	if !last.timed {
		return
	}
	last.timed = false
	if timer, ok := x.env.(ReadTimer); ok {
		timer.EndRead(timedOut)
	}
}

// endFailedRead ends the timed read on s, if there is one, when the client is about to receive the error with the given body.
// The timeout of a lock counts too, because a generic plan waits for partitions that the read does not need.
func (x *exchange) endFailedRead(s *server, body []byte) {
	if last := s.next(); last != nil && last.timed {
		code := string(pgwire.ErrorField(body, 'C'))
		x.endRead(last, code == pgerrcode.QueryCanceled || code == pgerrcode.LockNotAvailable)
	}
}
