package pgwire

import "encoding/binary"

// Severities of errors and notices, as sent in the S and V fields.
const (
	SeverityError   = "ERROR"
	SeverityFatal   = "FATAL"
	SeverityPanic   = "PANIC"
	SeverityWarning = "WARNING"
)

// beginMessage appends the message type and a placeholder for the length. It also returns the offset of the
// placeholder, which endMessage fills in.
func beginMessage(dst []byte, typ byte) ([]byte, int) {
	return append(dst, typ, 0, 0, 0, 0), len(dst) + 1
}

func endMessage(dst []byte, at int) []byte {
	binary.BigEndian.PutUint32(dst[at:], uint32(len(dst)-at))
	return dst
}

func appendString(dst []byte, s string) []byte {
	return append(append(dst, s...), 0)
}

// AppendEmpty appends a message that has no body, such as Sync, Terminate or ParseComplete.
func AppendEmpty(dst []byte, typ byte) []byte {
	return append(dst, typ, 0, 0, 0, 4)
}

// AppendMessage appends a message with the given type and body.
func AppendMessage(dst []byte, typ byte, body []byte) []byte {
	dst, at := beginMessage(dst, typ)
	return endMessage(append(dst, body...), at)
}

// AppendError appends an ErrorResponse. It omits detail and hint if they are empty. The arguments must not
// contain NUL bytes.
func AppendError(dst []byte, severity, code, message, detail, hint string) []byte {
	return appendReport(dst, ErrorResponse, severity, code, message, detail, hint, "")
}

// AppendNotice appends a NoticeResponse with the same fields as AppendError.
func AppendNotice(dst []byte, severity, code, message, detail, hint string) []byte {
	return appendReport(dst, NoticeResponse, severity, code, message, detail, hint, "")
}

func appendReport(dst []byte, typ byte, severity, code, message, detail, hint, routine string) []byte {
	dst, start := beginMessage(dst, typ)
	dst = appendString(append(dst, 'S'), severity)
	dst = appendString(append(dst, 'V'), severity)
	dst = appendString(append(dst, 'C'), code)
	dst = appendString(append(dst, 'M'), message)
	if detail != "" {
		dst = appendString(append(dst, 'D'), detail)
	}
	if hint != "" {
		dst = appendString(append(dst, 'H'), hint)
	}
	if routine != "" {
		dst = appendString(append(dst, 'R'), routine)
	}
	return endMessage(append(dst, 0), start)
}

// AppendReadyForQuery appends a ReadyForQuery message with the given transaction status.
func AppendReadyForQuery(dst []byte, status byte) []byte {
	return append(dst, ReadyForQuery, 0, 0, 0, 5, status)
}

// AppendParameterStatus appends a ParameterStatus message.
func AppendParameterStatus(dst []byte, name, value string) []byte {
	dst, at := beginMessage(dst, ParameterStatus)
	return endMessage(appendString(appendString(dst, name), value), at)
}

// AppendBackendKeyData appends a BackendKeyData message. The secret has 4 bytes before protocol 3.2, and up
// to 256 bytes since.
func AppendBackendKeyData(dst []byte, pid uint32, secret []byte) []byte {
	dst, at := beginMessage(dst, BackendKeyData)
	dst = binary.BigEndian.AppendUint32(dst, pid)
	return endMessage(append(dst, secret...), at)
}

// AppendNegotiateProtocolVersion appends a NegotiateProtocolVersion message. version is the newest version
// that both sides support, and options lists the unrecognized startup options.
func AppendNegotiateProtocolVersion(dst []byte, version uint32, options []string) []byte {
	dst, at := beginMessage(dst, NegotiateProtocolVersion)
	dst = binary.BigEndian.AppendUint32(dst, version)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(options)))
	for _, o := range options {
		dst = appendString(dst, o)
	}
	return endMessage(dst, at)
}

// AppendAuthentication appends an Authentication message with the given code and payload.
func AppendAuthentication(dst []byte, code AuthCode, data []byte) []byte {
	dst, at := beginMessage(dst, Authentication)
	dst = binary.BigEndian.AppendUint32(dst, uint32(code))
	return endMessage(append(dst, data...), at)
}

// AppendCommandComplete appends a CommandComplete message with the given command tag.
func AppendCommandComplete(dst []byte, tag string) []byte {
	dst, at := beginMessage(dst, CommandComplete)
	return endMessage(appendString(dst, tag), at)
}

// AppendQuery appends a Query message of the simple query protocol.
func AppendQuery(dst []byte, sql string) []byte {
	dst, at := beginMessage(dst, Query)
	return endMessage(appendString(dst, sql), at)
}

// AppendSync appends a Sync message.
func AppendSync(dst []byte) []byte { return AppendEmpty(dst, Sync) }

// AppendFlush appends a Flush message.
func AppendFlush(dst []byte) []byte { return AppendEmpty(dst, Flush) }

// AppendParse appends a Parse message. types contains the OIDs of the leading parameters; the server infers
// the types of the others.
func AppendParse(dst []byte, name, sql string, types []uint32) []byte {
	dst, at := beginMessage(dst, Parse)
	dst = appendString(appendString(dst, name), sql)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(types)))
	for _, t := range types {
		dst = binary.BigEndian.AppendUint32(dst, t)
	}
	return endMessage(dst, at)
}

// AppendClose appends a Close message for a prepared statement (kind 'S') or a portal (kind 'P').
func AppendClose(dst []byte, kind byte, name string) []byte {
	dst, at := beginMessage(dst, Close)
	return endMessage(appendString(append(dst, kind), name), at)
}

// AppendDescribe appends a Describe message for a prepared statement (kind 'S') or a portal (kind 'P').
func AppendDescribe(dst []byte, kind byte, name string) []byte {
	dst, at := beginMessage(dst, Describe)
	return endMessage(appendString(append(dst, kind), name), at)
}
