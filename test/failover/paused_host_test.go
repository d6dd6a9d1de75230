package failover

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestPausedHost uses the long timers that 1.2.0 needed for snapshots of virtual machines. A pause of the primary's host must
// cause no failover, whether or not that host is the leader. The loss of that host must cause one.
func TestPausedHost(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const pause = 5 * time.Second
	in := startWithTimers(ctx, t, rig.Options{Watchdog: "heartbeat: 8s\nlease: 40s\n", Sections: "failover: {hung_after: 10s}\n"})
	writes := func() {
		t.Helper()
		await.Until(t, "a client commits through the virtual IP", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			conn, err := pgx.ConnectConfig(ctx, in.ClientConfig(in.VIP, rig.ProxyPort, 2*time.Second))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "CREATE TEMPORARY TABLE written ()")
			return err
		})
	}
	findLeader := func() (leader *rig.Host) {
		t.Helper()
		await.True(t, "a member is the leader", func() bool {
			leader = in.Leader(ctx)
			return leader != nil
		})
		return leader
	}
	settles := func(failovers int, on *rig.Host) {
		t.Helper()
		writes()
		await.Until(t, "the cluster has no problem", func(ctx context.Context) error {
			history, err := on.PCP(ctx, "history", "-o", "json")
			if got := strings.Count(history, `"failover"`); err == nil && got != failovers {
				t.Fatalf("got %d failovers, want %d:\n%s", got, failovers, history)
			}
			if err == nil && failovers == 0 {
				_, err = on.PCP(ctx, "status")
			}
			return err
		})
	}

	primary := in.Host("h1")
	writes()
	settles(0, primary)
	// The long lease must not make the members of an idle cluster seem unreachable.
	for end := time.Now().Add(pause + 2*time.Second); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if out, err := primary.PCP(ctx, "status"); err != nil {
			t.Fatalf("got %v, want no problem in an idle cluster:\n%s", err, out)
		}
	}
	for round := range 2 {
		leader := findLeader()
		if round == 1 { // move the primary onto the leader's host, or away from it
			if primary == leader {
				primary = in.Host("h2")
			} else {
				primary = leader
			}
			// A request that was sent during the pause arrives with TCP's next retransmission, seconds later.
			await.Until(t, "all members report again", func(ctx context.Context) error {
				members, err := leader.PCP(ctx, "watchdog", "-o", "json")
				return errors.Join(err, await.Equal(strings.Count(members, `"version"`), len(in.Hosts)))
			})
			_, err := leader.PCP(ctx, "promote", primary.Name)
			must(err)
			settles(0, leader)
		}
		t.Logf("pausing the primary %s; the leader is %s", primary.Name, leader.Name)
		must(pauseHost(primary, pause))
		settles(0, leader)
	}

	lost := time.Now()
	must(powerOff(primary))
	writes()
	t.Logf("writes resumed %v after the loss of %s", time.Since(lost).Round(time.Second), primary.Name)
	settles(1, findLeader())
}

// pauseHost suspends all processes of h and drops its traffic for the duration d, as a hypervisor does.
func pauseHost(h *rig.Host, d time.Duration) error {
	end := time.After(d)
	err := errors.Join(h.Freeze(), h.Net.Cut())
	<-end
	return errors.Join(err, h.Net.Heal(), h.Thaw())
}
