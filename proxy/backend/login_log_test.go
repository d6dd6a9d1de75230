package backend

import (
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestFailedLoginIsLogged checks that the log gives each reason for a failed authentication once.
func TestFailedLoginIsLogged(t *testing.T) {
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	var log strings.Builder
	c.deps.Log = slog.New(slog.NewTextHandler(&log, nil))
	for want, response := range map[string][]byte{
		"verify-full allows it": pgwire.AppendAuthentication(nil, 3, nil),
		"GSSAPI":                pgwire.AppendAuthentication(nil, 7, nil),
		"wrong password":        pgwire.AppendError(nil, pgwire.SeverityFatal, "28P01", "wrong password", "", ""),
	} {
		server := fake.NewServer(t, func(conn net.Conn) {
			fake.ReadStartup(conn)
			_, _ = conn.Write(response)
		})
		log.Reset()
		for range 2 {
			if _, err := c.logIn(t.Context(), server.Address); err == nil {
				t.Fatal("the login succeeded, want an error")
			}
		}
		if got := log.String(); strings.Count(got, want) != 1 || !strings.Contains(got, "backend=h1 user=a") {
			t.Errorf("the log is %q, want one line with the server, the user and %q", got, want)
		}
	}
}
