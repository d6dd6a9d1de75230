package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// appCredential caches its SCRAM keys. A driver derives them at each login, which takes more CPU time than the
// proxy's whole share of the login. A crowd of drivers on the proxy's machine would therefore measure itself.
var appCredential = auth.NewPasswordCredential(pgtest.Password(pgtest.AppUser))

// A request is a login and one query by a client that gives up after a timeout. The client then closes its socket,
// and sends no CancelRequest.
type request struct {
	sql     string
	timeout time.Duration
	tls     bool
}

// send makes one attempt. If it succeeds, the connection stays open until ctx ends.
func (r request) send(ctx context.Context, s *system) error {
	dialer := net.Dialer{Deadline: time.Now().Add(r.timeout)}
	conn, err := dialer.DialContext(ctx, "tcp", fmt.Sprint("127.0.0.1:", s.Port))
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	_ = conn.SetDeadline(dialer.Deadline) // It fails only on a closed connection, as the exchange then does.
	if err = r.exchange(conn); err != nil {
		_ = conn.Close()
	}
	return err
}

func (r request) exchange(conn net.Conn) error {
	if r.tls {
		if err := writeMessage(conn, &pgproto3.SSLRequest{}); err != nil {
			return err
		}
		if _, err := conn.Read(make([]byte, 1)); err != nil { // After a refusal, the handshake fails.
			return err
		}
		conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}})
	}
	params := map[string]string{"user": pgtest.AppUser, "database": pgtest.AppDatabase}
	in, login := bufio.NewReader(conn), appCredential.Login(pgtest.AppUser, nil, auth.TrustProofs)
	for _, message := range []pgproto3.FrontendMessage{
		&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: params},
		&pgproto3.Query{String: r.sql},
	} {
		if err := writeMessage(conn, message); err != nil {
			return err
		}
		if err := readUntilReady(in, conn, login); err != nil {
			return err
		}
	}
	return nil
}

func writeMessage(w io.Writer, message pgproto3.FrontendMessage) error {
	encoded, err := message.Encode(nil)
	if err == nil {
		_, err = w.Write(encoded)
	}
	return err
}

// readUntilReady reads up to ReadyForQuery or an error, and answers authentication requests.
func readUntilReady(in io.Reader, out io.Writer, login *auth.Login) error {
	for {
		var header [5]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return err
		}
		body := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		if _, err := io.ReadFull(in, body); err != nil {
			return err
		}
		switch header[0] {
		case 'Z':
			return nil
		case 'E':
			return fmt.Errorf("the proxy sent the error %q", body)
		case 'R':
			response, _, err := login.Next(body)
			if len(response) > 0 {
				_, err = out.Write(response)
			}
			if err != nil {
				return err
			}
		}
	}
}
