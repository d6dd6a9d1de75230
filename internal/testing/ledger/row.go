package ledger

import (
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Outcome is the result of a statement, as far as the client knows.
type Outcome uint8

// These are the values of Outcome.
const (
	OutcomeUnset Outcome = iota
	Acked                // the server reported a successful commit
	Failed               // an error showed that nothing was committed
	Unknown              // the response was lost, or reported an unknown outcome (such as 08007)
)

// OutcomeOf classifies the result of a statement. An error from the server means Failed, unless its SQLSTATE
// indicates an unknown outcome. A broken connection means Unknown, unless the statement was never sent.
func OutcomeOf(err error) Outcome {
	if err == nil {
		return Acked
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		switch e.Code {
		case "08007", "40003", "08006", "08003": // unknown outcome, or a lost connection
			return Unknown
		}
		return Failed
	}
	// pgx also reports ErrConnClosed, as safe to retry, if the connection breaks after a simple query was sent.
	if pgconn.SafeToRetry(err) && !errors.Is(err, pgconn.ErrConnClosed) {
		return Failed
	}
	return Unknown
}

// Row records one attempt of a Writer to insert a row.
type Row struct {
	Writer  string // the writer's name
	ID      int64
	Sent    time.Time
	Done    time.Time
	Outcome Outcome
	Server  string // "address/timeline" of the server that acknowledged the row
	Err     error  // nil if the row was acknowledged
}

// Address returns the IP address of the server that acknowledged the row.
func (r *Row) Address() string {
	address, _, _ := strings.Cut(r.Server, "/")
	return address
}

// Timeline returns the timeline on which the row was acknowledged. It has eight hexadecimal digits, so
// timelines compare correctly as strings.
func (r *Row) Timeline() string {
	_, timeline, _ := strings.Cut(r.Server, "/")
	return timeline
}
