package proxy

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/proxy/core"
)

func TestClientCounts(t *testing.T) {
	first := newLimits([]LimitConfig{
		{User: "app", Database: "shop", MaxClients: 1},
		{User: "app", MaxClients: 2},
		{User: "free"},
		{MaxClients: 1},
	})
	c := newClientCounts()
	enter := func(l *limits, user, database, full string) {
		t.Helper()
		got := ""
		if err := c.enter(l, user, database); err != nil {
			got = err.Error()
		}
		want := ""
		if full != "" {
			want = "pgproxy: too many clients" + full + " (SQLSTATE 53300)"
		}
		if got != want {
			t.Errorf("%s of %s: %q, want %q", user, database, got, want)
		}
	}
	enter(first, "app", "shop", "")
	enter(first, "app", "shop", ` for database "shop", user "app": at most 1 at a time`)
	enter(first, "app", "a", "") // the entry counts the clients of all databases together
	enter(first, "app", "b", "")
	enter(first, "app", "c", ` for user "app": at most 2 at a time`)
	for range 10 {
		enter(first, "free", "shop", "")
	}
	enter(first, "x", "shop", "")
	enter(first, "y", "a", ": at most 1 at a time")
	c.leave("app", "a")
	c.leave("x", "shop")
	enter(first, "app", "c", "")
	enter(first, "y", "a", "")

	// already connected: 1 client of app and 10 of free
	second := newLimits([]LimitConfig{{Database: "shop", MaxClients: 12}})
	enter(second, "z", "shop", "")
	enter(second, "z", "shop", ` for database "shop": at most 12 at a time`)
	enter(second, "z", "other", "")
	c.leave("free", "shop")
	enter(second, "z", "shop", "")

	enter(newLimits(nil), "z", "shop", "")
	third := newLimits([]LimitConfig{{User: "z", MaxClients: 4}})
	enter(third, "z", "shop", ` for user "z": at most 4 at a time`)
	for range 2 {
		c.leave("z", "shop")
	}
	enter(third, "z", "shop", "")
	if n := len(c.mu.byKey); n != 7 {
		t.Errorf("%d users and databases are remembered, want those 7 that are there: %v", n, c.mu.byKey)
	}
}

// BenchmarkSweep measures one timeout sweep over 10,000 idle sessions. Real sweeps are at least 100 ms apart.
func BenchmarkSweep(b *testing.B) {
	var entries []LimitConfig
	for i := range 10 {
		entries = append(entries, LimitConfig{User: fmt.Sprint("user ", i), Query: 1e12, Idle: 1e15})
	}
	entries = append(entries, LimitConfig{Query: 1e12, Idle: 1e15, Stalled: 1e15})
	l := newLimits(entries)
	u := &Upstream{}
	u.mu.byID = make(map[uint64]*clientSession)
	for i := range uint64(10_000) {
		s := &clientSession{upstream: u, cluster: u.cluster, client: testClient(fmt.Sprint("user ", i%20)), id: i}
		s.mu.core = core.New(nil)
		u.add(s)
	}
	b.ReportAllocs()
	for b.Loop() {
		u.sweep(l, func(*clientSession, violation) { b.Fatal("a violation") })
	}
}
