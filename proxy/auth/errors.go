package auth

import (
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"
)

// Error ends an authentication. The client is told Code, Message, Detail and Hint,
// with severity FATAL; the connection is closed after it.
type Error struct {
	Code    string // SQLSTATE
	Message string
	Detail  string
	Hint    string
	Routine string // the function of PostgreSQL that raises it; "": none does
	Log     string // why, for the log only: the client must not learn it
	Err     error  // the cause where there is one, for the log only
}

// Error returns the text for the log.
func (e *Error) Error() string {
	s := e.Message + " (SQLSTATE " + e.Code + ")"
	if e.Log != "" {
		s += ": " + e.Log
	}
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Encode returns the ErrorResponse message for the client.
func (e *Error) Encode() []byte {
	msg := pgproto3.ErrorResponse{
		Severity:            "FATAL",
		SeverityUnlocalized: "FATAL",
		Code:                e.Code,
		Message:             e.Message,
		Detail:              e.Detail,
		Hint:                e.Hint,
		Routine:             e.Routine,
	}
	return mustEncode(&msg)
}

// violation is an error for a message that breaks the protocol, as that routine of PostgreSQL raises it.
func protocolViolation(routine, message string) *Error {
	return &Error{Code: pgerrcode.ProtocolViolation, Message: message, Routine: routine}
}

// internal is an error that is nobody's fault outside.
func internalError(message string, err error) *Error {
	return &Error{Code: pgerrcode.InternalError, Message: message, Err: err}
}

// asError takes an error of the SCRAM exchange to the client: its own texts, or
// that random bytes could not be had.
func asError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	return internalError("could not generate random nonce", err)
}
