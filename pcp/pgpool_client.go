package pcp

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"time"
)

// pgpoolHello is the first message that pgpool-II's pcp_* tools send. It requests a salt.
const pgpoolHello = "M\x00\x00\x00\x04"

// maxPgpoolError is the longest error text that fits the buffer of the pcp_* tools, in bytes.
const maxPgpoolError = 255

// PgpoolError encodes an error message for pgpool-II's pcp_* tools. The tools misparse the message if its
// text starts with one of the protocol's one-letter field codes, because they look for the next code inside
// the previous field's text. The prefix "pgproxy: " prevents that.
func PgpoolError(severity, text string) []byte {
	text = "pgproxy: " + text
	text = strings.ToValidUTF8(text[:min(len(text), maxPgpoolError)], "")
	payload := "S" + severity + "\x00CXX000\x00M" + text + "\x00\x00"
	return append(binary.BigEndian.AppendUint32([]byte{'E'}, uint32(4+len(payload))), payload...)
}

// HandshakeContext is called by net/http. If the client is one of pgpool-II's pcp_* tools, it gets an error that
// names the correct port. This mistake is likely because both protocols default to port 9898.
func (c *tlsConn) HandshakeContext(ctx context.Context) error {
	err := c.Conn.HandshakeContext(ctx)
	if other, ok := errors.AsType[tls.RecordHeaderError](err); ok && other.Conn != nil && string(other.RecordHeader[:]) == pgpoolHello {
		_ = other.Conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, _ = other.Conn.Write(PgpoolError("FATAL", pgpoolHint(c.pgpool)))
	}
	return err
}

// pgpoolHint returns the message that directs a pcp_* tool to the right port. address is pcp.pgpool.listen,
// which may be empty.
func pgpoolHint(address string) string {
	if _, port, err := net.SplitHostPort(address); err == nil {
		return "this port is for pgproxy-pcp; the pcp_* tools must use port " + port + " (pcp.pgpool.listen)"
	}
	return "this port is for pgproxy-pcp; to use the pcp_* tools, set pcp.pgpool in pgproxy.yaml"
}
