package core

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// wideResult returns a RowDescription with the given number of columns. The last column has the type OID
// last.
func wideResult(columns int, last uint32) []byte {
	body := binary.BigEndian.AppendUint16(nil, uint16(columns))
	for i := range columns {
		typ := uint32(23)
		if i == columns-1 {
			typ = last
		}
		body = append(fmt.Appendf(body, "a_column_with_a_name_%d", i), 0)
		body = append(body, make([]byte, 6)...) // table OID and column number
		body = binary.BigEndian.AppendUint32(body, typ)
		body = append(body, 0, 4, 255, 255, 255, 255, 0, 0)
	}
	return pgwire.AppendMessage(nil, pgwire.RowDescription, body)
}

// TestWideResultIsCompared checks that a very large RowDescription is compared in full, however it is split
// across reads.
func TestWideResultIsCompared(t *testing.T) {
	for _, c := range []struct {
		last  uint32
		piece int
	}{{23, 1000}, {23, 1 << 20}, {25, 1000}, {25, 1 << 20}} {
		p := newPlay(t)
		p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
		send := func(lines ...string) {
			for _, line := range lines {
				p.unread = append(p.unread, clientMessage(t, line)...)
			}
			p.client()
			p.ids++
			p.core.Attach(Primary, Attachment{Backend: "h1", ID: p.ids, Fresh: true})
			p.client()
		}
		prepared := func(last uint32) {
			b := append(serverMessage(t, "1"), serverMessage(t, "t")...)
			b = append(append(b, wideResult(300, last)...), serverMessage(t, "Z I")...)
			for len(b) > 0 {
				n := min(len(b), c.piece)
				p.server(Primary, b[:n])
				b = b[n:]
			}
			p.client()
			p.core.Settle()
		}
		send("P s INSERT INTO t VALUES (1) RETURNING *", "S")
		prepared(23)
		p.got[Primary].Reset()
		send("B - s", "E -", "S")
		prepared(c.last)
		bound := bytes.Contains([]byte(p.got[Primary].String()), []byte("B\x00"))
		refused := len(p.core.statements.rejections) > 0
		if !bound || refused != (c.last != 23) {
			t.Errorf("last column %d, in pieces of %d: bound %t, refused %t", c.last, c.piece, bound, refused)
		}
	}
}
