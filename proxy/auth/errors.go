package auth

import (
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"
)

// Error is an authentication failure. The client receives it as an ErrorResponse with severity FATAL, and the
// connection is then closed.
type Error struct {
	Code    string // SQLSTATE
	Message string
	Detail  string
	Hint    string
	Routine string // PostgreSQL function that raises the same error, if any
	Log     string // reason for the pgproxy log; never sent to the client
	Err     error  // underlying error, if any; never sent to the client
}

// Error returns the text for the pgproxy log, including details that the client must not see.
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

// protocolViolation returns a protocol violation error as the given PostgreSQL routine would raise it.
func protocolViolation(routine, message string) *Error {
	return &Error{Code: pgerrcode.ProtocolViolation, Message: message, Routine: routine}
}

// internalError returns an error with SQLSTATE XX000 for a failure inside pgproxy.
func internalError(message string, err error) *Error {
	return &Error{Code: pgerrcode.InternalError, Message: message, Err: err}
}

// asError converts an error from SCRAMServer into an Error for the client. Any error that is not already an
// Error comes from generating the nonce.
func asError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	return internalError("could not generate random nonce", err)
}
