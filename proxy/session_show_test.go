package proxy

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

// TestShowRoute checks that SHOW pgproxy_route tells a client why its statement went to the primary.
func TestShowRoute(t *testing.T) {
	l := newLeased(t, 1, nil)
	conn := l.client()
	exec := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	for _, tt := range []struct{ sql, route, why string }{
		{"SELECT inet_server_addr()", "primary", "function inet_server_addr"},
		{"CREATE TABLE u (n int)", "primary", "CREATE"},
		{"BEGIN; SELECT 1", "primary", ""},
		{"SELECT 2", "primary", "the statement is in a transaction that may write"},
		{"COMMIT; SELECT 3", "primary", ""},
		{"/*pgproxy:primary*/ SELECT 4", "primary", "a comment hint in the statement requests the primary"},
	} {
		exec(tt.sql)
		for range 2 { // the SHOW itself must not change the result
			var route, why string
			if err := conn.QueryRow(t.Context(), "SHOW pgproxy_route", pgx.QueryExecModeSimpleProtocol).Scan(&route, &why); err != nil || route != tt.route || why == "" || tt.why != "" && why != tt.why {
				t.Errorf("%s: %s, %q, %v; want %s, %q", tt.sql, route, why, err, tt.route, tt.why)
			}
		}
	}
}
