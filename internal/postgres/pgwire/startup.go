package pgwire

import (
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Protocol versions. The upper 16 bits are the major version, and the lower 16 bits are the minor version.
const (
	Version30     uint32 = 3 << 16
	Version32     uint32 = 3<<16 | 2
	VersionLatest        = Version32
)

// Codes that special startup packets contain instead of a protocol version.
const (
	CancelRequestCode uint32 = 1234<<16 | 5678
	SSLRequestCode    uint32 = 1234<<16 | 5679
	GSSENCRequestCode uint32 = 1234<<16 | 5680
)

// Size limits that apply during startup, in bytes.
const (
	MaxStartup = 10000 // startup packet without its length field (MAX_STARTUP_PACKET_LENGTH)
	MaxSecret  = 256   // secret of a cancel key in protocol 3.2
	MaxName    = 63    // user or database name (NAMEDATALEN - 1)
)

// Parameter is a name and value pair in a startup packet.
type Parameter struct{ Name, Value string }

// Replication is the kind of session that the startup parameter `replication` requests.
type Replication uint8

// The kinds of replication sessions.
const (
	ReplicationNone     Replication = iota
	ReplicationPhysical             // replication=true or an equivalent; the session has no database
	ReplicationDatabase             // replication=database, for logical replication
)

// Startup is a parsed StartupMessage.
type Startup struct {
	Version     uint32 // protocol version that the client requested
	User        string // empty if not given
	Database    string // empty if not given
	Replication Replication
	// Params contains the remaining parameters in packet order. It keeps duplicates, because the server
	// applies each of them in turn.
	Params       []Parameter
	Unrecognized []string // names of all _pq_. protocol options; pgproxy supports none
}

// RequestCode returns the protocol version or request code at the start of a startup packet's body. It
// returns 0 if the body is too short.
func RequestCode(body []byte) uint32 {
	if len(body) < 4 {
		return 0
	}
	return binary.BigEndian.Uint32(body)
}

// ParseStartup parses the body of a StartupMessage, which follows the length field, as PostgreSQL's
// ProcessStartupPacket does. If user, database or replication occurs more than once, the last value applies.
// Any error is an *Error with PostgreSQL's SQLSTATE and text.
func ParseStartup(body []byte) (Startup, error) {
	s := Startup{Version: RequestCode(body)}
	if len(body) > MaxStartup {
		return s, &Error{Code: pgerrcode.ProtocolViolation, Message: "invalid length of startup packet"}
	}
	if s.Version>>16 != VersionLatest>>16 {
		return s, &Error{Code: pgerrcode.FeatureNotSupported, Routine: startupRoutine, Message: fmt.Sprintf(
			"unsupported frontend protocol %d.%d: server supports %d.0 to %d.%d",
			s.Version>>16, s.Version&0xffff, Version30>>16, VersionLatest>>16, VersionLatest&0xffff)}
	}
	rest := string(body[4:]) // copy once; all names and values are substrings of this copy
	for len(rest) > 0 && rest[0] != 0 {
		name, after, ok := strings.Cut(rest, "\x00")
		if !ok {
			return s, errLayout
		}
		value, after, ok := strings.Cut(after, "\x00")
		if !ok {
			return s, errLayout
		}
		if err := s.set(name, value); err != nil {
			return s, err
		}
		rest = after
	}
	if len(rest) != 1 {
		return s, errLayout
	}
	return s, nil
}

// startupRoutine is the PostgreSQL function that rejects invalid startup packets.
const startupRoutine = "ProcessStartupPacket"

var errLayout = &Error{
	Code:    pgerrcode.ProtocolViolation,
	Routine: startupRoutine,
	Message: "invalid startup packet layout: expected terminator as last byte",
}

func (s *Startup) set(name, value string) error {
	switch {
	case name == "user":
		s.User = value
	case name == "database":
		s.Database = value
	case name == "replication":
		if value == "database" {
			s.Replication = ReplicationDatabase
			break
		}
		on, ok := pgconf.ParseBool(value)
		if !ok {
			return &Error{
				Code:    pgerrcode.InvalidParameterValue,
				Routine: startupRoutine,
				Message: fmt.Sprintf("invalid value for parameter \"replication\": \"%s\"", value),
				Hint:    `Valid values are: "false", 0, "true", 1, "database".`,
			}
		}
		s.Replication = ReplicationNone
		if on {
			s.Replication = ReplicationPhysical
		}
	case strings.HasPrefix(name, "_pq_."):
		s.Unrecognized = append(s.Unrecognized, name)
	default:
		s.Params = append(s.Params, Parameter{name, value})
	}
	return nil
}

// Negotiated returns the protocol version of a session whose client requested version v, as PostgreSQL 18
// would choose it. The major version of v must be 3.
func Negotiated(v uint32) uint32 { return min(v, VersionLatest) }

// AppendStartup appends a StartupMessage. Names and values must not contain NUL bytes, and names must not be
// empty.
func AppendStartup(dst []byte, version uint32, params []Parameter) []byte {
	at := len(dst)
	dst = binary.BigEndian.AppendUint32(append(dst, 0, 0, 0, 0), version)
	for _, p := range params {
		dst = appendString(appendString(dst, p.Name), p.Value)
	}
	return endMessage(append(dst, 0), at)
}

// AppendSSLRequest appends an SSLRequest packet.
func AppendSSLRequest(dst []byte) []byte {
	return binary.BigEndian.AppendUint32(append(dst, 0, 0, 0, 8), SSLRequestCode)
}

// AppendCancelRequest appends a CancelRequest packet.
func AppendCancelRequest(dst []byte, pid uint32, secret []byte) []byte {
	at := len(dst)
	dst = binary.BigEndian.AppendUint32(append(dst, 0, 0, 0, 0), CancelRequestCode)
	dst = binary.BigEndian.AppendUint32(dst, pid)
	return endMessage(append(dst, secret...), at)
}

// ReadCancelRequest returns the process ID and secret from the body of a CancelRequest.
func ReadCancelRequest(body []byte) (pid uint32, secret []byte, ok bool) {
	if RequestCode(body) != CancelRequestCode {
		return 0, nil, false
	}
	return ReadBackendKeyData(body[4:])
}
