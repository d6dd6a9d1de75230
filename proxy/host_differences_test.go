package proxy

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestHostDifferences checks which reads a standby gets whose host has other rules for one zone and another dictionary.
// It then follows the advice of routing.HostDiffers: once the hosts are equal, the standby gets all those reads.
func TestHostDifferences(t *testing.T) {
	var differs atomic.Pointer[cluster.HostDifference]
	l := newLeased(t, 1, func(cfg *Config, s *Server) {
		cfg.Listen.ReadOnly, cfg.Pool.Mode, cfg.Balance.Consistency = "127.0.0.1:0", pool.Session, lb.ConsistencyEventual
		if s == nil {
			return
		}
		s.cluster.Observations = func() map[string]cluster.Observation {
			return map[string]cluster.Observation{
				"h1": {Alive: true, Ready: true, Role: cluster.RolePrimary},
				"h2": {Alive: true, Ready: true, Role: cluster.RoleStandby, Host: differs.Load()},
			}
		}
	})
	const (
		hint      = "/* pgproxy: standby */ "
		where     = hint + "SELECT pg_is_in_recovery()"
		withTime  = where + " WHERE timestamptz '2026-01-01' < '2027-01-01'"
		withParam = where + " WHERE $1::timestamptz IS NOT NULL"
		inLima    = "SET timezone = 'America/Lima'"
	)
	cases := []struct {
		before         string // statements, separated by semicolons
		sql, parameter string
		main, readOnly bool // whether the standby runs sql on each port
	}{
		{"", where, "", true, true},
		{"", withTime, "", true, true},
		{"", withParam, "2026-01-01 Asia/Tokyo", true, true},
		{inLima, where, "", true, false},
		{inLima, withTime, "", false, false},
		{"", where + " WHERE timestamptz '2026-01-01 America/Lima' IS NOT NULL", "", false, false},
		{"", withParam, "2026-01-01 america/lima", false, false},
		{"", where + " WHERE timezone(concat('America/', 'Lima'), timestamp '2026-01-01') IS NOT NULL", "", false, false},
		{"", where + " WHERE to_tsvector('english', 'cats') IS NOT NULL", "", false, false},
		{hint + "BEGIN READ ONLY;" + where, withTime, "", true, false},
		{hint + "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;" + where, where + " WHERE to_tsvector('english', 'cats') IS NOT NULL", "", false, false},
		{hint + "BEGIN READ ONLY;" + where + ";SET LOCAL timezone = 'America/Lima'", withTime, "", false, false},
	}
	for _, d := range []*cluster.HostDifference{{
		Zones: map[string]cluster.HostItem{"america/lima": {Kind: cluster.ItemZone}}, Dictionaries: []cluster.HostItem{{Name: "english.stop"}},
	}, nil} {
		differs.Store(d)
		l.change(func(*cluster.State) {})
		await.Until(t, "the routing is current", func(context.Context) error {
			r := l.cluster.Routing.Load()
			return await.Equal(len(r.Standbys) == 1 && r.Hosts["h2"] == d, true)
		})
		for _, c := range cases {
			for address, want := range map[string]bool{"main": c.main, "read-only": c.readOnly} {
				addr := l.Addr()
				if address == "read-only" {
					addr = l.ReadOnlyAddr()
				}
				conn := connect(t, dsn(addr, pgtest.AppUser, pgtest.Password(pgtest.AppUser), pgtest.AppDatabase, "")).PgConn()
				for sql := range strings.SplitSeq(where+";"+c.before, ";") {
					if err := conn.Exec(t.Context(), sql).Close(); err != nil {
						t.Fatalf("%s: %v", sql, err)
					}
				}
				var parameters [][]byte
				if c.parameter != "" {
					parameters = append(parameters, []byte(c.parameter))
				}
				result := conn.ExecParams(t.Context(), c.sql, parameters, nil, nil, nil).Read()
				if result.Err != nil {
					t.Fatalf("%s: %v", c.sql, result.Err)
				}
				if got, want := string(result.Rows[0][0]) == "t", want || d == nil; got != want {
					t.Errorf("%s port, hosts differ: %t; after %q, the standby has run %q %q: %t, want %t", address, d != nil, c.before, c.sql, c.parameter, got, want)
				}
				_ = conn.Close(t.Context())
			}
		}
	}
}
