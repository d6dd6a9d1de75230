package proxy

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestClientsComeAndGoInOneTurn checks that clients that have disconnected free their places for new clients
// in the same loop iteration, although both are handled at its end. It also checks that a statement sent
// right after the startup packet is answered after the startup response, and that this response is not
// counted in stats.Sent.
func TestClientsComeAndGoInOneTurn(t *testing.T) {
	const clients = 4
	trust := "local all all trust\nhost all all all trust\n"
	primary := pgtest.StartCluster(t, pgtest.Options{HBA: trust}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) {
		cfg.Pool.Mode, cfg.Listen.Loops, cfg.Listen.MaxClients = pool.Transaction, 1, clients
		cfg.Auth.HBAFile = writeFile(t, trust)
	})
	var inside []net.Conn
	var answered uint64
	for range 10 {
		await.Until(t, "the goroutines that got connections have ended", func(context.Context) error { return noneSpawned(s.Upstream) })
		leaving := inside
		inside = nil
		betweenIterations(s.loops[0], func() {
			for _, conn := range leaving {
				send(t, conn, pgwire.AppendEmpty(nil, pgwire.Terminate))
			}
			for i := range clients {
				inside = append(inside, dialTest(t, s.Addr()))
				send(t, inside[i], startupFor("user", "app", "database", "app"), pgwire.AppendQuery(nil, fmt.Sprint("SELECT ", i)))
			}
		})
		for _, conn := range leaving {
			wantClosed(t, conn)
		}
		for i, conn := range inside {
			wantMessage(t, conn, pgwire.Authentication)
			for typ := byte(0); typ != pgwire.ReadyForQuery; {
				typ, _ = readOne(t, conn)
			}
			for _, typ := range []byte{pgwire.RowDescription, pgwire.DataRow, pgwire.CommandComplete, pgwire.ReadyForQuery} {
				body := wantMessage(t, conn, typ)
				answered += uint64(pgwire.HeaderLen + len(body))
				if typ == pgwire.DataRow && body[len(body)-1] != byte('0'+i) {
					t.Fatalf("client %d has got the row %q", i, body)
				}
			}
		}
	}
	betweenIterations(s.loops[0], func() { // between iterations, the last response has been counted
		if totals, _ := s.cluster.Database("app").Stats.Report(); totals[stats.Sent] != answered {
			t.Errorf("%d bytes are counted as sent, want %d", totals[stats.Sent], answered)
		}
	})
}

// noneSpawned returns an error while any session has a goroutine running, which would delay the end of that
// session.
func noneSpawned(u *Upstream) error {
	for _, s := range u.all() {
		s.mu.Lock()
		n := s.mu.spawned
		s.mu.Unlock()
		if n > 0 {
			return fmt.Errorf("session %d has %d", s.id, n)
		}
	}
	return nil
}

// betweenIterations calls f while the loop is blocked, so that everything f sends arrives in one iteration.
func betweenIterations(l *eventLoop, f func()) {
	stands, resume := make(chan struct{}), make(chan struct{})
	defer close(resume)
	l.Post(taskFunc(func() {
		close(stands)
		<-resume
	}))
	<-stands
	f()
}
