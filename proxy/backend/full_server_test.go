package backend

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestLookupsWaitForFullServer checks that concurrent lookups outlast a server's refusals, and share their attempts.
func TestLookupsWaitForFullServer(t *testing.T) {
	const fullFor = 4 * fullServerPause
	var refusals atomic.Int32
	began := sync.OnceValue(time.Now)
	server := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		if time.Since(began()) < fullFor {
			refusals.Add(1)
			_, _ = conn.Write(pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.TooManyConnections, "full", "", ""))
			return
		}
		_, _ = conn.Write(fake.Greeting())
		fake.AnswerLogin(conn)
	})
	c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	c.deps.State = func() *cluster.State {
		return &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Address: server.Address}}}
	}
	t.Cleanup(c.monitor.closeIdle)
	var clients sync.WaitGroup
	for range 50 {
		clients.Go(func() {
			if err := c.monitor.onAnyForLogin(t.Context(), "postgres", func(context.Context, *MonitorConn) error { return nil }); err != nil {
				t.Errorf("lookup = %v, want success", err)
			}
		})
	}
	clients.Wait()
	if got, most := refusals.Load(), int32(MaxAuthQueries*(fullFor/fullServerPause+1)); got == 0 || got > most {
		t.Errorf("the server refused %d logins, want 1 to %d", got, most)
	}
}
