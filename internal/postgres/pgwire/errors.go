package pgwire

import (
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
)

// Error is an error that pgproxy itself raises and sends to a client.
type Error struct {
	Code, Message, Detail, Hint string

	// Routine is the name of the PostgreSQL function that raises the same error, or "" if there is none.
	// Drivers use it to recognize some errors.
	Routine string
}

// Error returns the message and SQLSTATE, for the pgproxy log.
func (e *Error) Error() string { return fmt.Sprintf("%s (SQLSTATE %s)", e.Message, e.Code) }

// Encode returns e as an ErrorResponse message with the given severity.
func (e *Error) Encode(severity string) []byte {
	return appendReport(nil, ErrorResponse, severity, e.Code, e.Message, e.Detail, e.Hint, e.Routine)
}

// ServerError is an ErrorResponse with which a server refused a login.
type ServerError struct {
	Backend string
	Raw     []byte // the whole message, to be forwarded unchanged
	Code    string
	Message string
}

// Routine returns the name of the PostgreSQL function that raised the error. Unlike the message, it does not
// depend on the server's language.
func (e *ServerError) Routine() string {
	if len(e.Raw) < HeaderLen {
		return ""
	}
	return string(ErrorField(e.Raw[HeaderLen:], 'R'))
}

// Error returns the backend name, message and SQLSTATE, for the pgproxy log.
func (e *ServerError) Error() string {
	return fmt.Sprintf("log in on backend %q: %s (SQLSTATE %s)", e.Backend, e.Message, e.Code)
}

// RefusesPassword reports whether err means that a server rejected the client's credentials (SQLSTATE 28P01).
// err can be the server's own error, or one that pgproxy raised on the server's behalf.
func RefusesPassword(err error) bool {
	if refused, ok := errors.AsType[*ServerError](err); ok {
		return refused.Code == pgerrcode.InvalidPassword
	}
	own, ok := errors.AsType[*Error](err)
	return ok && own.Code == pgerrcode.InvalidPassword
}
