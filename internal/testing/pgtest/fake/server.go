package fake

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Server is a TCP server that passes each connection to a function supplied by the test.
type Server struct {
	Address string
	Dials   atomic.Int32 // number of connections accepted so far
}

// NewServer listens on a local port until the test ends, and calls serve for each connection.
func NewServer(t testing.TB, serve func(conn net.Conn)) *Server {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f := &Server{Address: l.Addr().String()}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			f.Dials.Add(1)
			go func() {
				defer conn.Close()
				serve(conn)
			}()
		}
	}()
	t.Cleanup(func() {
		l.Close()
		<-ended
	})
	return f
}

// ReadStartup reads a startup packet, which has no type byte, and returns its body.
func ReadStartup(conn net.Conn) []byte {
	var head [4]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		return nil
	}
	body := make([]byte, int(head[3])|int(head[2])<<8-4)
	_, _ = io.ReadFull(conn, body)
	return body
}

// Greet performs the server side of a login with trust authentication.
func Greet(conn net.Conn) {
	ReadStartup(conn)
	_, _ = conn.Write(Greeting())
	AnswerLogin(conn)
}

// AnswerLogin responds to the query that pgproxy sends after a login. The row contains the server's start
// time, and NULL in the columns about the role and the database.
func AnswerLogin(conn net.Conn) {
	var buf []byte
	if _, _, err := pgwire.ReadMessage(conn, &buf, 1<<16); err != nil {
		return
	}
	row := append([]byte{0, 7, 0, 0, 0, 4}, "1234"...)
	row = append(row, bytes.Repeat([]byte{0xff}, 6*4)...) // six NULL columns
	b := pgwire.AppendMessage(nil, pgwire.DataRow, row)
	_, _ = conn.Write(pgwire.AppendReadyForQuery(pgwire.AppendCommandComplete(b, "SELECT 1"), pgwire.TxIdle))
}

// Greeting returns the messages that a server sends after a successful login, up to ReadyForQuery.
func Greeting() []byte {
	b := pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)
	b = pgwire.AppendParameterStatus(b, "TimeZone", "UTC")
	b = pgwire.AppendNotice(b, pgwire.SeverityWarning, "01000", "collation", "", "")
	b = pgwire.AppendBackendKeyData(b, 42, []byte("abcd"))
	return pgwire.AppendReadyForQuery(b, pgwire.TxIdle)
}

// Pencil is the SCRAM verifier of the password "pencil" (RFC 7677, section 3).
const Pencil = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==" +
	"$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
