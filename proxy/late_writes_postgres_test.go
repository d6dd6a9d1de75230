package proxy

import (
	"fmt"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestClientsComeAndGoInOneTurn: clients that have left before a loop is told of new ones make room for them, although both wait
// for the end of the turn. A statement behind a startup packet is answered behind the response to it, which is not counted as sent.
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
		eventually(t, "wait for the goroutines that got connections", func() error { return noneSpawned(s.sessions) })
		leaving := inside
		inside = nil
		betweenIterations(s.sessions.loops[0], func() {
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
	betweenIterations(s.sessions.loops[0], func() { // the last answer has been counted
		if _, totals, _ := s.sessions.databases.report(); totals["app"][statSent] != answered {
			t.Errorf("%d bytes are counted as sent, want %d", totals["app"][statSent], answered)
		}
	})
}

// noneSpawned returns an error while a goroutine works for a session, which cannot end before it.
func noneSpawned(sh *sessions) error {
	for _, s := range sh.all() {
		s.mu.Lock()
		n := s.mu.spawned
		s.mu.Unlock()
		if n > 0 {
			return fmt.Errorf("session %d has %d", s.id, n)
		}
	}
	return nil
}

// betweenTurns calls f while the loop stands still: all that f sends comes in one turn.
func betweenIterations(l *eventLoop, f func()) {
	stands, goOn := make(chan struct{}), make(chan struct{})
	defer close(goOn)
	l.Post(taskFunc(func() {
		close(stands)
		<-goOn
	}))
	<-stands
	f()
}
