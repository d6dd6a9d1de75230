package backend

import (
	"errors"
	"net"
	"reflect"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// TestStandbysTakeTurns checks that the monitor reuses its connections when queries alternate between
// standbys.
func TestStandbysTakeTurns(t *testing.T) {
	var logins atomic.Int32
	serve := func(conn net.Conn) {
		logins.Add(1)
		fake.ReadStartup(conn)
		_, _ = conn.Write(fake.Greeting())
		var buf []byte
		for {
			typ, _, err := pgwire.ReadMessage(conn, &buf, 1000)
			if err != nil || typ != pgwire.Query {
				return
			}
			var out []byte
			out = pgwire.AppendMessage(out, pgwire.RowDescription, append([]byte{0, 1, 'x'}, make([]byte, 19)...))
			out = pgwire.AppendMessage(out, pgwire.DataRow, []byte{0, 1, 0, 0, 0, 1, '7'})
			out = pgwire.AppendCommandComplete(out, "SELECT 1")
			_, _ = conn.Write(pgwire.AppendReadyForQuery(out, pgwire.TxIdle))
		}
	}
	c := newTest(t, Config{TLS: TLSConfig{Mode: SSLDisable}, Monitor: MonitorConfig{User: "monitor"}})
	standbys := []cluster.Backend{{Name: "h2", Address: fake.NewServer(t, serve).Address}, {Name: "h3", Address: fake.NewServer(t, serve).Address}}
	t.Cleanup(c.monitor.closeIdle)
	for range 3 {
		for _, b := range standbys {
			rows, err := c.Ask(t.Context(), b, "SELECT 7")
			if err != nil || len(rows) != 1 || rows[0] != "7" {
				t.Fatal(rows, err)
			}
		}
	}
	if n := logins.Load(); n != 2 {
		t.Errorf("%d logins on 2 standbys", n)
	}
}

// TestNoServerNamesOwnRefusal checks that the error without a usable server quotes the refusal that this member has
// observed, and not that of another member.
func TestNoServerNamesOwnRefusal(t *testing.T) {
	state := &cluster.State{
		Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}},
		Problems: []cluster.Problem{{Kind: cluster.ProblemLoginRefused, Backend: "h2", Detail: "m3: no pg_hba.conf entry"}},
	}
	for refusal, want := range map[string]error{"": auth.ErrNoServer, "wrong password": &auth.MonitorRefusedError{Why: "wrong password"}} {
		c := &Connector{deps: Deps{
			State: func() *cluster.State { return state },
			Observations: func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {LoginRefused: refusal}}
			},
		}}
		if _, _, err := c.Catalog(t.Context(), "app"); !reflect.DeepEqual(errors.Unwrap(err), want) {
			t.Errorf("with the refusal %q, Catalog() = %v, want %v", refusal, err, want)
		}
	}
}
