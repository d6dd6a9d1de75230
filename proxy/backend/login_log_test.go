package backend

import (
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestFailedLoginIsLogged checks that the log gives each reason for a client's failed login once.
func TestFailedLoginIsLogged(t *testing.T) {
	c := withTLS(t, TLSConfig{Mode: SSLDisable})
	var log strings.Builder
	c.deps.Log = slog.New(slog.NewTextHandler(&log, nil))
	for want, response := range map[string][]byte{
		"verify-full allows it": pgwire.AppendAuthentication(nil, 3, nil),
		"GSSAPI":                pgwire.AppendAuthentication(nil, 7, nil),
		"wrong password":        pgwire.AppendError(nil, pgwire.SeverityFatal, "28P01", "wrong password", "", ""),
		"no pg_hba.conf entry":  pgwire.AppendError(nil, pgwire.SeverityFatal, "28000", "no pg_hba.conf entry", "", ""),
		"EOF":                   nil,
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
		if got := log.String(); strings.Count(got, want) != 1 || !strings.Contains(got, "server=h1 user=a") {
			t.Errorf("the log is %q, want one line with the server, the user and %q", got, want)
		}
	}
}

// TestFailedOwnLoginIsLogged checks the same for each kind of connection that pgproxy opens for itself.
func TestFailedOwnLoginIsLogged(t *testing.T) {
	server := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, "28P01", "wrong password", "", ""))
	})
	b := cluster.Backend{Name: "h1", Address: server.Address}
	for name, open := range map[string]func(*Connector){
		"auth query": func(c *Connector) { _, _ = c.Role(t.Context(), "a") },
		"catalog":    func(c *Connector) { _, _ = c.monitor.connectToRead(t.Context(), b, nil, "db") },
		"LISTEN":     func(c *Connector) { _, _ = c.OpenListener(t.Context(), b, nil, "db", 0) },
		"DDL":        func(c *Connector) { _, _ = c.OpenMonitor(t.Context(), b, nil, "db", time.Second) },
		"defaults":   func(c *Connector) { _, _ = c.monitor.settingDefaultsOf(t.Context(), b, []string{"work_mem"}) },
	} {
		c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
		var log strings.Builder
		c.deps.Log = slog.New(slog.NewTextHandler(&log, nil))
		c.deps.State = func() *cluster.State { return &cluster.State{Primary: "h1", Backends: []cluster.Backend{b}} }
		open(c)
		open(c)
		if got := log.String(); strings.Count(got, "wrong password") != 1 || !strings.Contains(got, "server=h1 user=monitor") {
			t.Errorf("%s: the log is %q, want one line with the server, the user and the reason", name, got)
		}
	}
}
