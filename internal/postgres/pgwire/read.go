package pgwire

import (
	"bytes"
	"encoding/binary"
)

// AuthCode identifies the kind of an Authentication message.
type AuthCode uint32

// AuthOK is the code of AuthenticationOk, which reports a successful authentication.
const AuthOK AuthCode = 0

// CString splits b at its first NUL byte, and returns the bytes before and after it. ok is false if b
// contains no NUL.
func CString(b []byte) (s, rest []byte, ok bool) {
	i := bytes.IndexByte(b, 0)
	if i < 0 {
		return nil, nil, false
	}
	return b[:i], b[i+1:], true
}

// ErrorField returns the value of a field in the body of an ErrorResponse or NoticeResponse. It returns nil
// if the field is absent.
func ErrorField(body []byte, field byte) []byte {
	for len(body) > 1 {
		typ := body[0]
		value, rest, ok := CString(body[1:])
		if !ok || typ == 0 {
			return nil
		}
		if typ == field {
			return value
		}
		body = rest
	}
	return nil
}

// CommandTag returns the command tag from the body of a CommandComplete message.
func CommandTag(body []byte) []byte {
	tag, _, _ := CString(body)
	return tag
}

// ReadParameterStatus returns the name and value from the body of a ParameterStatus message.
func ReadParameterStatus(body []byte) (name, value []byte, ok bool) {
	name, rest, ok := CString(body)
	if !ok {
		return nil, nil, false
	}
	value, rest, ok = CString(rest)
	return name, value, ok && len(rest) == 0
}

// ReadBackendKeyData returns the process ID and secret from the body of a BackendKeyData message.
func ReadBackendKeyData(body []byte) (pid uint32, secret []byte, ok bool) {
	if len(body) < 8 || len(body) > 4+MaxSecret {
		return 0, nil, false
	}
	return binary.BigEndian.Uint32(body), body[4:], true
}

// ReadNegotiateProtocolVersion returns the protocol version that a server offers and the number of startup
// options that it did not recognize.
func ReadNegotiateProtocolVersion(body []byte) (version uint32, unknown int, ok bool) {
	if len(body) < 8 {
		return 0, 0, false
	}
	n := int32(binary.BigEndian.Uint32(body[4:]))
	return binary.BigEndian.Uint32(body), int(n), n >= 0
}

// ReadDataRow returns the column values from the body of a DataRow message. A NULL value is returned as nil.
func ReadDataRow(body []byte) (columns [][]byte, ok bool) {
	if len(body) < 2 {
		return nil, false
	}
	n := int(binary.BigEndian.Uint16(body))
	body = body[2:]
	for range n {
		if len(body) < 4 {
			return nil, false
		}
		size := int(int32(binary.BigEndian.Uint32(body)))
		body = body[4:]
		if size < 0 {
			columns = append(columns, nil)
			continue
		}
		if len(body) < size {
			return nil, false
		}
		columns = append(columns, body[:size])
		body = body[size:]
	}
	return columns, true
}
