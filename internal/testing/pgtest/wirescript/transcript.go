package wirescript

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
)

// event is one entry of a transcript: a message, raw bytes, or the end of a connection.
type event struct {
	line int // line of the script that was running
	conn string
	kind eventKind
	typ  byte // message type, for eventMessage
	body []byte
}

type eventKind uint8

const (
	eventUnknown eventKind = iota
	eventMessage
	eventBytes  // raw bytes that are not a protocol message
	eventClosed // the server closed the connection
)

// Transcript records everything that the server sent during one run of a script.
type Transcript struct {
	// Problems lists the responses that the script did not expect, such as an unlisted error. A correct
	// script has none when it runs directly against PostgreSQL.
	Problems []string

	script *Script
	events []event
	pids   map[uint32]string // name of the connection that received each process ID
	line   int
}

func (t *Transcript) closed(c *conn) {
	t.events = append(t.events, event{line: t.line, conn: c.name, kind: eventClosed})
}

// longBody is the size in bytes above which quote abbreviates a body.
const longBody = 2000

// quote formats body as a quoted string. A long body is abbreviated to its start, length and hash, so equal
// output still implies equal bytes.
func quote(body []byte) string {
	if len(body) <= longBody {
		return strconv.QuoteToASCII(string(body))
	}
	return fmt.Sprintf("%s... %d bytes, sha256 %x", strconv.QuoteToASCII(string(body[:200])), len(body), sha256.Sum256(body))
}

// bytesName is the name that the ignore command uses for raw bytes.
const bytesName = "Bytes"

// name returns the event's name for the ignore command. It returns "" for the end of a connection, which
// cannot be ignored.
func (e event) name() string {
	switch e.kind {
	case eventMessage:
		return messageName(e.typ)
	case eventBytes:
		return bytesName
	case eventClosed, eventUnknown:
	}
	return ""
}

func (e event) String() string {
	switch e.kind {
	case eventClosed:
		return e.conn + " closed"
	case eventBytes:
		return e.conn + " bytes " + quote(e.body)
	case eventMessage:
		return e.conn + " " + messageName(e.typ) + " " + quote(e.body)
	case eventUnknown:
	}
	panic("BUG: event of no kind")
}

// String formats the transcript with one event per line.
func (t *Transcript) String() string {
	var b strings.Builder
	for _, e := range t.events {
		fmt.Fprintf(&b, "%4d %s\n", e.line, e)
	}
	return b.String()
}
