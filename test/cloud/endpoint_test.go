package cloud

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// endpoint is a TCP load balancer that sends each new connection to the next of its servers. Open connections
// stay where they are when the servers change.
type endpoint struct {
	address  string
	servers  atomic.Pointer[[]*pgtest.Server]
	accepted atomic.Int64
}

func newEndpoint(t *testing.T, servers ...*pgtest.Server) *endpoint {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := &endpoint{address: l.Addr().String()}
	e.point(servers...)
	var relays sync.WaitGroup
	t.Cleanup(func() { l.Close(); relays.Wait() })
	relays.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			all := *e.servers.Load()
			to := all[int(e.accepted.Add(1))%len(all)]
			relays.Go(func() { relay(client, to.Address()) })
		}
	})
	return e
}

func (e *endpoint) point(servers ...*pgtest.Server) { e.servers.Store(&servers) }

func relay(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client)
		server.Close()
	}()
	_, _ = io.Copy(client, server)
}

// behind returns a value for proxytest.Options.Address that replaces the address of s with that of e.
func (e *endpoint) behind(s *pgtest.Server) func(*pgtest.Server) string {
	return func(o *pgtest.Server) string {
		if o == s {
			return e.address
		}
		return o.Address()
	}
}

func connect(t *testing.T, dsn string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// whereSQL creates a table, and a function that shows which server runs a read.
const whereSQL = `CREATE TABLE t (n int); ALTER TABLE t OWNER TO app;
CREATE FUNCTION port() RETURNS int LANGUAGE sql IMMUTABLE AS $$SELECT current_setting('port')::int$$`

// TestReaderEndpoint puts a standby that replays nothing behind the address of a current one. Sessions must read
// their own and each other's writes, the current standby must still serve reads, and the connections must last.
func TestReaderEndpoint(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			c := pgtest.StartCluster(t, pgtest.Options{Standbys: 2})
			current, stale := c.Standbys()[0], c.Standbys()[1]
			execOn(t, c.Primary(), pgtest.AppDatabase, whereSQL)
			e := newEndpoint(t, current)
			p := proxytest.StartWith(t, binary, c, proxytest.Options{
				Without: stale, Address: e.behind(current), Watched: true,
				Balance: "mode: statement, read_functions: [port]", Sections: fmt.Sprintf("pool: {mode: %s}\n", mode),
			})
			execOn(t, stale, "postgres", "SELECT pg_wal_replay_pause()")
			e.point(current, stale)
			before := e.accepted.Load()
			var sessions []*pgx.Conn
			for range 4 {
				sessions = append(sessions, connect(t, p.DSN(pgtest.AppDatabase, pgtest.AppUser)))
			}
			written, onStandby := 0, 0
			await.True(t, "the current standby has served 40 reads", func() bool {
				if _, err := sessions[written%len(sessions)].Exec(t.Context(), "INSERT INTO t VALUES (1)"); err != nil {
					t.Fatal(err)
				}
				written++
				if err := c.WaitForCatchup(t.Context(), current.Name); err != nil {
					t.Fatal(err)
				}
				// The sessions read at the same time, so that the pool needs several connections.
				var reads sync.WaitGroup
				ports := make([]int, len(sessions))
				for i, s := range sessions {
					reads.Go(func() {
						for range 6 {
							var rows int
							if err := s.QueryRow(t.Context(), "SELECT count(*), port() FROM t").Scan(&rows, &ports[i]); err != nil || rows != written {
								t.Errorf("read %d of %d rows on port %d: %v", rows, written, ports[i], err)
							}
						}
					})
				}
				reads.Wait()
				for _, port := range ports {
					if port == current.Port {
						onStandby++
					}
				}
				return onStandby >= 40 || t.Failed()
			})
			if n := e.accepted.Load() - before; n > 40 {
				t.Errorf("%d connections were opened to the endpoint", n)
			}
		})
	}
}

// TestWriterEndpoint moves the only backend's address to a promoted standby while the old primary keeps running.
// Sessions must leave the old primary although their connections to it work, and need not wait for the periodic
// login of the probes.
func TestWriterEndpoint(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
			old, next := c.Primary(), c.Standbys()[0]
			execOn(t, old, pgtest.AppDatabase, whereSQL)
			e := newEndpoint(t, old)
			p := proxytest.StartWith(t, binary, c, proxytest.Options{
				Without: next, Address: e.behind(old), Health: proxytest.Patient + ", interval: 200ms", Sections: fmt.Sprintf("pool: {mode: %s}\n", mode),
			})
			dsn := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
			const write = "INSERT INTO t VALUES (1) RETURNING port()"
			early := connect(t, dsn)
			if _, err := early.Exec(t.Context(), write); err != nil {
				t.Fatal(err)
			}
			mustAsk(t, dsn, write) // leaves an idle connection

			execOn(t, next, "postgres", "SELECT pg_promote()")
			e.point(next)
			await.True(t, "the new primary accepts a write", func() bool {
				port, _ := ask(t.Context(), dsn, write)
				return port == strconv.Itoa(next.Port)
			}, await.Limit(7*time.Second))
			var port int
			if err := early.QueryRow(t.Context(), write).Scan(&port); err == nil && port != next.Port {
				t.Error("a session still writes to the old primary")
			}
		})
	}
}

// TestEndpointsLeadToAnotherCluster points both addresses at a cluster with the same roles and tables. That cluster
// refuses the monitor role, so no probe can expose it. No statement may run there.
func TestEndpointsLeadToAnotherCluster(t *testing.T) {
	t.Parallel()
	// Both clusters are made in the same way, so that their roles and databases have the same OIDs.
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Fresh: true})
	other := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Fresh: true, HBA: "local all all trust\nhost all,replication all 127.0.0.1/32 trust\n"})
	for _, each := range []*pgtest.Cluster{c, other} {
		execOn(t, each.Primary(), pgtest.AppDatabase, whereSQL)
	}
	execOn(t, other.Primary(), "postgres", "ALTER ROLE pgproxy NOLOGIN")
	if err := other.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	endpoints := map[*pgtest.Server]*endpoint{c.Primary(): newEndpoint(t, c.Primary()), c.Standbys()[0]: newEndpoint(t, c.Standbys()[0])}
	p := proxytest.StartWith(t, binary, c, proxytest.Options{
		Address: func(s *pgtest.Server) string { return endpoints[s].address }, Watched: true,
		Balance: "consistency: eventual, read_functions: [port]", Sections: "hold: {timeout: 1s}\n",
	})
	dsn := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
	run := func(session *pgx.Conn, sql string) (port int) {
		_ = session.QueryRow(t.Context(), sql, pgx.QueryExecModeSimpleProtocol).Scan(&port) // an error leaves 0
		return port
	}
	first, second := connect(t, dsn), connect(t, dsn)
	await.True(t, "the standby serves a read", func() bool { return run(first, "SELECT port()") == c.Standbys()[0].Port })

	endpoints[c.Standbys()[0]].point(other.Standbys()[0])
	await.True(t, "the other cluster's standby is refused", func() bool {
		if run(second, "SELECT port()") == other.Standbys()[0].Port {
			t.Fatal("a read has run on the other cluster")
		}
		return strings.Contains(p.Log(), "the address leads to a server of another cluster")
	}, await.Limit(30*time.Second))

	endpoints[c.Primary()].point(other.Primary())
	if err := c.Primary().Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	if port := run(first, "INSERT INTO t VALUES (1) RETURNING port()"); port != 0 {
		t.Errorf("a write has run on port %d", port)
	}
}
