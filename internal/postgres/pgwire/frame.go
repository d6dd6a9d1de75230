package pgwire

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// HeaderLen is the size of a message header, in bytes. The header consists of the type and the length.
const HeaderLen = 5

// Limits on the body of a message, in bytes (PostgreSQL's PQ_LARGE_MESSAGE_LIMIT and PQ_SMALL_MESSAGE_LIMIT).
const (
	MaxBody      = 0x3fffffff - 1
	MaxSmallBody = 10000
)

// Types of the messages that a client sends.
const (
	Bind         byte = 'B'
	Close        byte = 'C'
	CopyData     byte = 'd' // also sent by servers
	CopyDone     byte = 'c' // also sent by servers
	CopyFail     byte = 'f'
	Describe     byte = 'D'
	Execute      byte = 'E'
	Flush        byte = 'H'
	FunctionCall byte = 'F'
	Parse        byte = 'P'
	Password     byte = 'p' // also the type of SASLInitialResponse and SASLResponse
	Query        byte = 'Q'
	Sync         byte = 'S'
	Terminate    byte = 'X'
)

// Types of the messages that a server sends.
const (
	Authentication           byte = 'R'
	BackendKeyData           byte = 'K'
	BindComplete             byte = '2'
	CloseComplete            byte = '3'
	CommandComplete          byte = 'C'
	CopyInResponse           byte = 'G'
	CopyOutResponse          byte = 'H'
	CopyBothResponse         byte = 'W'
	DataRow                  byte = 'D'
	EmptyQueryResponse       byte = 'I'
	ErrorResponse            byte = 'E'
	FunctionCallResponse     byte = 'V'
	NegotiateProtocolVersion byte = 'v'
	NoData                   byte = 'n'
	NoticeResponse           byte = 'N'
	NotificationResponse     byte = 'A'
	ParameterDescription     byte = 't'
	ParameterStatus          byte = 'S'
	ParseComplete            byte = '1'
	PortalSuspended          byte = 's'
	ReadyForQuery            byte = 'Z'
	RowDescription           byte = 'T'
)

// Transaction statuses in a ReadyForQuery message.
const (
	TxIdle          byte = 'I'
	TxInTransaction byte = 'T'
	TxFailed        byte = 'E'
)

// LengthError is the error for a message header with an invalid length.
type LengthError struct {
	Type   byte
	Length int32 // the length field, which counts itself but not the type byte
}

// Error returns the message type and the invalid length.
func (e *LengthError) Error() string {
	if e.Is(ErrCannotFork) {
		return ErrCannotFork.Error()
	}
	return fmt.Sprintf("read message %q: invalid length %d", e.Type, e.Length)
}

// Is reports whether target is ErrCannotFork, and the header is the start of that response.
func (e *LengthError) Is(target error) bool {
	return target == ErrCannotFork && IsForkFailure(e.Type, byte(e.Length>>24))
}

// IsForkFailure reports whether the first two bytes of a server's first response are those of a postmaster that cannot
// start a process for the connection. That response has the format of protocol version 2: its text follows the type
// at once, in the server's language. In version 3, the length follows, whose first byte is 0 during a login.
func IsForkFailure(typ, next byte) bool { return typ == ErrorResponse && next >= ' ' }

// ErrCannotFork stands for the response that IsForkFailure recognizes, whose own text is not authenticated.
var ErrCannotFork = errors.New("the server could not fork a process for the connection")

// Header parses the header of the message that starts at b[0]. n is the size of the whole message, including
// its type byte. ok is false if b has fewer than 5 bytes. If the length is below 4 or the body exceeds
// MaxBody, err is a *LengthError.
func Header(b []byte) (typ byte, n int, ok bool, err error) {
	if len(b) < HeaderLen {
		return 0, 0, false, nil
	}
	typ = b[0]
	length := int32(binary.BigEndian.Uint32(b[1:]))
	if length < 4 || length-4 > MaxBody {
		return typ, 0, true, &LengthError{Type: typ, Length: length}
	}
	return typ, 1 + int(length), true, nil
}

// ClientLimit returns the maximum body size, in bytes, of a client message of the given type. ok is false if
// clients may not send that type after startup. The limits are those of SocketBackend in PostgreSQL's
// postgres.c.
func ClientLimit(typ byte) (limit int, ok bool) {
	switch typ {
	case Query, FunctionCall, Bind, Parse, CopyData:
		return MaxBody, true
	case Terminate, Close, Describe, Execute, Flush, Sync, CopyDone, CopyFail:
		return MaxSmallBody, true
	}
	return 0, false
}
