package routing

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestBalanceModes checks that reads are distributed according to balance.mode, balance.consistency and the
// weights.
func TestBalanceModes(t *testing.T) {
	f := newFixture(t, "")
	for _, c := range []struct {
		name       string
		options    proxytest.Options
		perSession int            // number of servers that each session reads from
		want       map[string]int // reads per server, for 8 sessions with 10 reads each
		off        int            // tolerance for want, because sessions start on different servers
	}{
		{
			"statement",
			proxytest.Options{Balance: "mode: statement", Weights: map[string]int{"h1": 0, "h2": 1, "h3": 3}},
			1,
			map[string]int{"h1": 0, "h2": 20, "h3": 60},
			0,
		},
		{
			"session",
			proxytest.Options{Balance: "mode: session", Weights: map[string]int{"h1": 0, "h2": 1, "h3": 3}},
			1,
			map[string]int{"h1": 0, "h2": 20, "h3": 60},
			0,
		},
		{
			"session, the primary too",
			proxytest.Options{Balance: "mode: session", Weights: map[string]int{"h1": 2, "h2": 1, "h3": 1}},
			1,
			map[string]int{"h1": 40, "h2": 20, "h3": 20},
			0,
		},
		{
			"eventual, the primary too",
			proxytest.Options{Balance: "mode: statement, consistency: eventual", Weights: map[string]int{"h1": 1, "h2": 0, "h3": 1}},
			2,
			map[string]int{"h1": 40, "h2": 0, "h3": 40},
			8,
		},
		{
			"off",
			proxytest.Options{Balance: "mode: off", Weights: map[string]int{"h1": 0, "h2": 1, "h3": 3}},
			1,
			map[string]int{"h1": 80, "h2": 0, "h3": 0},
			0,
		},
		{
			"consistency primary",
			proxytest.Options{Balance: "mode: statement, consistency: primary"},
			1,
			map[string]int{"h1": 80, "h2": 0, "h3": 0},
			0,
		},
		{
			"a standby without weight",
			proxytest.Options{Balance: "mode: statement", Weights: map[string]int{"h1": 0, "h2": 0, "h3": 1}},
			1,
			map[string]int{"h1": 0, "h2": 0, "h3": 80},
			0,
		},
		{
			"nobody has a weight",
			proxytest.Options{Balance: "mode: statement", Weights: map[string]int{}},
			1,
			map[string]int{"h1": 80, "h2": 0, "h3": 0},
			0,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := f.start(t, c.options)
			if c.want["h2"]+c.want["h3"] > 0 {
				f.awaitStandbys(t, p)
			}
			total := make(map[string]int)
			for range 8 {
				got := f.spread(t, connect(t, p), 10)
				servers := 0
				for name, n := range got {
					total[name] += n
					servers += min(n, 1)
				}
				if servers != c.perSession {
					t.Errorf("a session read from %v, want %d servers", got, c.perSession)
				}
			}
			if !maps.EqualFunc(total, c.want, func(a, b int) bool { return max(a-b, b-a) <= c.off }) {
				t.Errorf("reads: got %v, want %v", total, c.want)
			}
		})
	}
}

// spread runs the given number of reads on conn, and returns how many each server received.
func (f *fixture) spread(t *testing.T, conn *pgconn.PgConn, reads int) map[string]int {
	t.Helper()
	f.count(t)
	for i := range reads {
		must(t, read(t.Context(), conn, i))
	}
	return f.count(t, "/* spread */")[0]
}

// read runs one read, marked with the comment that spread counts.
func read(ctx context.Context, conn *pgconn.PgConn, n int) error {
	got, err := queryValue(ctx, conn, protocol(n%2), "", fmt.Sprintf("SELECT %d /* spread */", n))
	if err != nil {
		return err
	}
	if got != strconv.Itoa(n) {
		return fmt.Errorf("read: got %s, want %d", got, n)
	}
	return nil
}
