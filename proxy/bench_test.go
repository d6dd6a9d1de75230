package proxy

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// BenchmarkBatch measures the round trip of one statement through a session to the primary, over loopback.
func BenchmarkBatch(b *testing.B) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer l.Close()
	answer := pgwire.AppendReadyForQuery(pgwire.AppendCommandComplete(nil, "SELECT 1"), pgwire.TxIdle)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				fake.Greet(conn)
				buf := make([]byte, 1024)
				for {
					if _, err := conn.Read(buf); err != nil {
						return
					}
					if _, err := conn.Write(answer); err != nil {
						return
					}
				}
			}()
		}
	}()
	s := benchServer(b, lb.ModeOff, testState(l.Addr().String()), nil)
	front, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer front.Close()
	client, err := net.Dial("tcp", front.Addr().String())
	if err != nil {
		b.Fatal(err)
	}
	conn, err := front.Accept()
	if err != nil {
		b.Fatal(err)
	}
	loop, err := newEventLoop(0)
	if err != nil {
		b.Fatal(err)
	}
	looping, stop := context.WithCancel(b.Context())
	looped := make(chan error, 1)
	go func() { looped <- loop.Run(looping) }()
	c := testClient("u")
	c.watch(b, loop, conn)
	s.conns.Add(1)
	if err := s.admit(c); err != nil {
		b.Fatal(err)
	}
	if err := s.startSession(b.Context(), c); err != nil {
		b.Fatal(err)
	}
	var buf []byte
	for typ := byte(0); typ != pgwire.ReadyForQuery; {
		if typ, _, err = pgwire.ReadMessage(client, &buf, 1<<20); err != nil {
			b.Fatal(err)
		}
	}
	query := pgwire.AppendQuery(nil, "INSERT INTO t VALUES (1)")
	in := make([]byte, len(answer))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := client.Write(query); err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadFull(client, in); err != nil {
			b.Fatal(err)
		}
	}
	client.Close()
	s.conns.Wait()
	stop()
	if err := <-looped; err != nil {
		b.Error(err)
	}
}

// benchServer returns a Server that has not been started.
func benchServer(b *testing.B, mode lb.Mode, state cluster.State, observations map[string]cluster.Observation) *Server {
	cfg := Config{Listen: DefaultListen(), BackendTLS: backend.TLSConfig{Mode: backend.SSLDisable}, Pool: pool.Default(), Balance: lb.Default(), Hold: pool.DefaultHold()}
	cfg.Balance.Mode = mode
	s, err := New(cfg, Deps{
		Cluster: clustertest.NewLog(state), Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
		Observations: func() map[string]cluster.Observation { return observations }, RequestProbe: func(string) {},
		GoesOn: func(context.Context, string, uint64) bool { return false }, Sampler: noSampler{},
	})
	if err != nil {
		b.Fatal(err)
	}
	return s
}

// BenchmarkEnvironment measures the sessionEnv calls of a single-statement transaction, including their
// access to shared state. Run it with -cpu 1,2 to see the contention with another session.
func BenchmarkEnvironment(b *testing.B) {
	state := testState("h1:1")
	state.Backends = append(state.Backends, cluster.Backend{Name: "h2", Address: "h2:1", Weight: 1, Status: cluster.StatusUp, Role: cluster.RoleStandby})
	u := benchServer(b, lb.ModeStatement, state, map[string]cluster.Observation{
		"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Timeline: 1},
	}).Upstream
	u.cluster.UpdateRouting()
	for _, c := range []struct {
		name, text, tag string
		slot            core.Slot
	}{
		{"read", "SELECT abalance FROM pgbench_accounts WHERE aid = 1234567;", "SELECT 1", core.Standby},
		{"write", "UPDATE pgbench_accounts SET abalance = abalance + -2345 WHERE aid = 1234567;", "UPDATE 1", core.Primary},
	} {
		b.Run(c.name, func(b *testing.B) {
			text, tag := []byte(c.text), []byte(c.tag)
			b.ReportAllocs()
			b.RunParallel(func(pb *testing.PB) {
				s := &clientSession{upstream: u, cluster: u.cluster, client: testClient("u"), id: u.server.lastID.Add(1)}
				e := newSessionEnv(s)
				s.mu.core = core.New(e)
				e.database.Catalog.Replace(lbtest.Catalog(lbtest.Schema{Tables: []string{"pgbench_accounts"}}), catalog.TrustUnwatched)
				s.mu.servers[c.slot] = &attachedConn{serverConn: &pool.LeasedConn{BackendConn: &pool.BackendConn{Backend: "h2"}}}
				for pb.Next() {
					v := e.Classify(text)
					if c.slot == core.Standby {
						e.CountRead(v, v, routing.Standby, routing.SimpleQuery)
						e.Choose("", lb.ToAny)
						e.ReadsOwnWrites()
						e.Samples()
					}
					e.Routed(c.slot)
					s.clock.note(e.time(), stateIdle, stateActive, false)
					e.setTime(0)
					e.Completed(c.slot, tag)
					e.Mark()
					e.Answered(c.slot)
					if c.slot == core.Primary {
						e.NoteWrites([]lb.Tables{{Known: true, Buckets: []uint16{7}}})
					}
					s.clock.note(e.time(), stateActive, stateIdle, false)
					e.setTime(0)
				}
			})
		})
	}
}

// BenchmarkHolds measures the lease check. Each batch needs three: before the core takes it, before it is
// written, and after its response is read.
func BenchmarkHolds(b *testing.B) {
	log := clustertest.NewLog(testState("h:1"))
	t := pool.NewPrimaryTerm("h1", 1, log, unlimitedLease{})
	for b.Loop() {
		if !t.Valid() {
			b.Fatal("does not hold")
		}
	}
}
