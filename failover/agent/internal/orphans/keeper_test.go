package orphans

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestDead(t *testing.T) {
	peer, sameHost := netip.MustParseAddrPort("192.0.2.1:1"), netip.MustParseAddrPort("192.0.2.1:2")
	otherHost := netip.MustParseAddrPort("192.0.2.2:1")
	const long = timing.Orphaned
	for name, c := range map[string]struct {
		open sockets
		want bool
	}{
		"closed":                      {sockets{sameHost: {}}, true},
		"idle with long keepalives":   {sockets{peer: {silence: long, unanswered: true}}, false},
		"short silence":               {sockets{peer: {silence: 30 * time.Second, output: true, unanswered: true}}, false},
		"unacknowledged behind a NAT": {sockets{peer: {silence: long, output: true, unanswered: true}, sameHost: {}}, true},
		"slow reader":                 {sockets{peer: {silence: long, output: true}, sameHost: {}}, false},
		"slow reader on a dead host":  {sockets{peer: {silence: long, output: true}, otherHost: {}}, true},
	} {
		if got := c.open.dead(peer); got != c.want {
			t.Errorf("%s: dead = %t, want %t", name, got, c.want)
		}
	}
}

// TestEndDead resets connections during their statements, as a host does after a reboot.
func TestEndDead(t *testing.T) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	must(server.SetSynchronous(ctx, "absent"))
	start := func(sql, waitEvent string, reset bool) uint32 {
		conn, err := server.Conn(ctx, pgtest.AppDatabase, pgtest.AppUser)
		must(err)
		raw, pid := conn.PgConn().Conn().(*net.TCPConn), conn.PgConn().PID()
		t.Cleanup(func() { raw.Close() })
		_, err = raw.Write(pgwire.AppendQuery(nil, sql))
		must(err)
		must(server.AwaitTrue(ctx, fmt.Sprintf("SELECT count(*) = 1 FROM pg_stat_activity WHERE pid = %d AND wait_event = '%s'", pid, waitEvent)))
		if reset {
			must(raw.SetLinger(0))
			must(raw.Close())
		}
		return pid
	}
	const sleep = "SELECT pg_sleep(3600)"
	start(sleep, "PgSleep", true) // a direct client
	q := claim.Request{Process: "before the reboot", Sessions: []claim.Session{
		{PID: start(sleep, "PgSleep", true)},
		{PID: start(sleep, "PgSleep", false)},
		{PID: start(sleep, "PgSleep", true), Age: time.Hour}, // a direct client that reuses a process ID
		{PID: start("CREATE TABLE t ()", "SyncRep", true)},
	}}
	var k Keeper
	k.Claim(q)
	k.Claim(claim.Request{Process: "after the reboot"})
	if got := k.silent(time.Now()); len(got) != 0 {
		t.Fatalf("silent owners right after their claims = %v, want none", got)
	}
	owners := k.silent(time.Now().Add(timing.Orphaned))
	if len(owners) != 1 {
		t.Fatalf("silent owners = %v, want one", owners)
	}
	conn, err := server.Conn(ctx, "postgres", pgtest.Superuser)
	must(err)
	defer conn.Close(ctx)
	if n, err := owners[0].endDead(ctx, query.Session{PgConn: conn.PgConn()}); n != 1 || err != nil {
		t.Fatalf("endDead = %d, %v, want 1 session", n, err)
	}
	await.True(t, "only the orphan has ended", func() bool { return slices.Equal(k.Claim(q).Ended, []uint32{q.Sessions[0].PID}) })
}
