package agent

import (
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestFailedLoginIsLogged checks that each of the agent's ways to connect logs a refusal once.
func TestFailedLoginIsLogged(t *testing.T) {
	server := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, "28000", "no pg_hba.conf entry", "", ""))
	})
	host, port, _ := net.SplitHostPort(server.Address)
	other := &cluster.Backend{Name: "h2", Address: server.Address}
	for _, tt := range []struct {
		open func(*Agent)
		want string
	}{
		{func(a *Agent) { _, _ = a.server.Connect(t.Context()) }, "server=h1 user=postgres"},
		{func(a *Agent) { a.server.Conn.Allow(t.Context()); _, _ = a.server.Conn.Run(t.Context(), "SELECT") }, "server=h1 user=postgres"},
		{func(a *Agent) { _, _ = a.readCommitLevel(t.Context()) }, "server=h1 user=postgres"},
		{func(a *Agent) { _, _ = a.connectTo(t.Context(), other, true) }, "server=h2 user=repl"},
	} {
		var log strings.Builder
		a := assemble(Config{
			Connect:     "user=postgres sslmode=disable host=" + host + " port=" + port,
			Replication: ReplicationConfig{User: "repl", Options: "sslmode=disable"},
		}, Deps{Backend: "h1", Logger: slog.New(slog.NewTextHandler(&log, nil))}, "")
		tt.open(a)
		tt.open(a)
		if got := log.String(); strings.Count(got, "no pg_hba.conf entry") != 1 || !strings.Contains(got, tt.want) {
			t.Errorf("the log is %q, want one line with the reason and %q", got, tt.want)
		}
	}
}
