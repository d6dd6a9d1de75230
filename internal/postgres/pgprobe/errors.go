package pgprobe

import (
	"errors"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// CleanFatalErrors configures cfg to remove control characters from the errors with which a server refuses a
// login or ends a session. These errors can quote arbitrary names, and are shown on operators' terminals.
func CleanFatalErrors(cfg *pgconn.Config) {
	next := cfg.OnPgError
	cfg.OnPgError = func(conn *pgconn.PgConn, e *pgconn.PgError) bool {
		cleanError(e)
		return next == nil || next(conn, e)
	}
}

// NameForkFailure returns pgwire.ErrCannotFork if the error of a login is how pgconn reports that response. Otherwise it
// returns err. pgconn takes the first letters for a length, which is negative unless the first one is ASCII.
func NameForkFailure(err error) error {
	_, tooLong := errors.AsType[*pgproto3.ExceededMaxBodyLenErr](err)
	if tooLong || err != nil && strings.Contains(err.Error(), "invalid message length: -") {
		return pgwire.ErrCannotFork
	}
	return err
}

// cleanError removes control characters from the server's error in err, if there is one.
func cleanError(err error) {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		for _, text := range []*string{&e.Severity, &e.Code, &e.Message, &e.Detail, &e.Hint} {
			*text = cleantext.Message(*text)
		}
	}
}
