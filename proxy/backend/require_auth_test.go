package backend

import (
	"bytes"
	"crypto/tls"
	"net"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestPasswordsAreForProvenServers checks that an unverified server cannot obtain a password by requesting
// cleartext or md5 authentication, beyond what monitor.require_auth and the rules for client logins allow.
func TestPasswordsAreForProvenServers(t *testing.T) {
	a := fake.NewAuthority(t)
	cert := a.Pair("127.0.0.1")
	clear, md5 := pgwire.AppendAuthentication(nil, 3, nil), pgwire.AppendAuthentication(nil, 5, []byte("salt"))
	for _, test := range []struct {
		name    string
		tls     TLSConfig
		require RequireAuth
		ask     []byte
		monitor bool // true if the server receives a response from the monitor
		client  bool
	}{
		{"the clear, unproven", DefaultTLS(), RequireSCRAM, clear, false, false},
		{"md5, unproven", DefaultTLS(), RequireSCRAM, md5, false, true},
		{"md5, allowed", DefaultTLS(), RequireMD5, md5, true, true},
		{"the clear, md5 allowed", DefaultTLS(), RequireMD5, clear, false, false},
		{"the clear, allowed", DefaultTLS(), RequirePassword, clear, true, false},
		{"the clear, TLS with anybody", TLSConfig{Mode: SSLRequire}, RequireSCRAM, clear, false, false},
		{"the clear, proven", TLSConfig{Mode: SSLVerifyFull, CAFile: a.File}, RequireSCRAM, clear, true, true},
		{"md5, proven", TLSConfig{Mode: SSLVerifyCA, CAFile: a.File}, RequireSCRAM, md5, true, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			byMonitor, byClient := make(chan []byte, 8), make(chan []byte, 8)
			f := fake.NewServer(t, func(conn net.Conn) {
				fake.ReadStartup(conn)
				_, _ = conn.Write([]byte{'S'})
				over := tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{cert}})
				answers := byClient
				switch startup := fake.ReadStartup(over); {
				case !bytes.Contains(startup, []byte("user")): // the driver sends a cancel request after a failed login
					return
				case bytes.Contains(startup, []byte("monitor")):
					answers = byMonitor
				}
				_, _ = over.Write(test.ask)
				var buf []byte
				_, body, _ := pgwire.ReadMessage(over, &buf, 1000)
				answers <- bytes.Clone(body)
				_, _ = over.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, "53300", "no", "", ""))
			})
			c := newTest(t, Config{TLS: test.tls, Monitor: MonitorConfig{User: "monitor", RequireAuth: test.require}, MonitorPassword: "pencil"})
			config, err := c.ProbeConfig(f.Address)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := pgconn.ConnectConfig(t.Context(), config); err == nil {
				t.Fatal("the monitor logged in")
			}
			if got := <-byMonitor; (len(got) > 0) != test.monitor {
				t.Errorf("the monitor answered %q", got)
			}
			who := testIdentity("a")
			who.Credential = auth.NewPasswordCredential("pencil")
			if _, err := c.LogIn(t.Context(), cluster.Backend{Name: "h1", Address: f.Address}, nil, who); err == nil {
				t.Fatal("the client logged in")
			}
			if got := <-byClient; (len(got) > 0) != test.client {
				t.Errorf("for a client the answer was %q", got)
			}
		})
	}
}
