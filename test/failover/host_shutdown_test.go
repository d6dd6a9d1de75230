package failover

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestPrimarysHostShutsDown stops the primary's member as the systemd unit does, with and without a shutdown.
func TestPrimarysHostShutsDown(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p, ctx := startPair(t, "on", ""), t.Context()
	p.says(p.h1, "status", "note: an unplanned loss of h1 or h2 would stop writes")
	p.order(p.h1, "config", "set", "failover.logical_slots=flagged") // The slot below must get no copy.
	p.must(p.h1.Exec(ctx, "ALTER SYSTEM SET wal_level = logical"))
	p.order(p.h1, "restart", "--yes")
	if standby, _ := p.h1.Query(ctx, "SELECT pg_is_in_recovery()::text"); standby != "false" {
		p.whole(p.h1)
		p.order(p.h1, "promote", "h1")
	}
	p.h1.Env = []string{"RUNTIME_DIRECTORY=" + p.h1.SocketDir}
	// stays checks that h1 remains the primary. An empty reason means that only pgproxy stops.
	stays := func(reason string) {
		t.Helper()
		p.must(p.h1.StopMember(ctx))
		if runs, want := p.h1.ServerRuns(), reason == ""; runs != want {
			t.Fatalf("the server of h1 runs after its member has stopped: %v, want %v", runs, want)
		}
		if log, err := os.ReadFile(p.h1.MemberLog); !strings.Contains(string(log), reason) {
			t.Fatalf("the log lacks %q (%v):\n%s", reason, err, log)
		}
		p.must(p.h1.StartMember())
		p.says(p.h1, "watchdog", " follower ") // writes can return through h2 before h1 accepts commands
		p.writes()
		if standby, err := p.h1.Query(ctx, "SELECT pg_is_in_recovery()::text"); standby != "false" {
			t.Fatalf("h1 is in recovery: %q (%v), want false", standby, err)
		}
	}
	p.whole(p.h1)
	stays("")

	p.must(os.Mkdir(filepath.Join(p.h1.SocketDir, "host-shutdown"), 0o700))
	p.whole(p.h1)
	p.must(p.h1.Exec(ctx, "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')"))
	stays("the logical slot feed would be lost")
	p.must(p.h1.Exec(ctx, "SELECT pg_drop_replication_slot('feed')"))

	p.order(p.h1, "failover", "off")
	stays(`err="failover is off"`)
	p.order(p.h1, "failover", "on")

	p.order(p.h1, "detach", "h2")
	stays("no standby is ready")
	p.order(p.h1, "attach", "h2")

	p.whole(p.h1)
	p.must(p.h1.Exec(ctx, "CREATE UNLOGGED TABLE carts AS SELECT 1"))
	p.must(p.h1.StopMember(ctx))
	if p.h1.ServerRuns() {
		t.Fatal("the server of h1 runs after the switchover, want it stopped")
	}
	log, err := os.ReadFile(p.h1.ServerLog())
	p.must(err)
	if end := string(log[max(0, strings.LastIndex(string(log), "starting PostgreSQL")):]); strings.Contains(end, "entering standby mode") {
		t.Fatalf("the last start of the server of h1 was as a standby, want no start after the switchover:\n%s", end)
	}
	p.must(powerOff(p.h1))
	p.writes()
	p.says(p.h2, "status", "primary h2", "loss of h2 would")
	p.says(p.h2, "history", "has emptied all unlogged tables")
	p.powerOn(p.h1)
	p.whole(p.h2)
}

// TestPartnerLosesDataDir restarts each member of a fenced pair with an empty data_dir.
func TestPartnerLosesDataDir(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	power := newPowerSwitch(t)
	p := startPair(t, "on", power.config())
	for _, hosts := range [][2]*rig.Host{{p.h2, p.h1}, {p.h1, p.h2}} {
		h, other := hosts[0], hosts[1]
		p.must(h.KillMember())
		<-h.MemberEnded()
		p.must(h.DeleteMemberData())
		p.must(h.StartMember())
		p.says(other, "events", h.Name+" cannot vote")
		p.writes()
		p.whole(other)
		p.says(h, "status", "primary h1")
	}
}
