package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestSwitchoverOutlastsElection freezes the leader during the drain of a switchover that needs its agent. The new
// leader finds that hold.drain has passed, and has no report from that agent yet.
func TestSwitchoverOutlastsElection(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	const drain = 2 * time.Second // less than an election takes
	in := start(ctx, t, rig.Options{Sections: "hold: {drain: " + drain.String() + "}\n"})
	var leader *rig.Host
	await.True(t, "there is a leader", func() bool { leader = in.Leader(ctx); return leader != nil })
	others := slices.DeleteFunc(slices.Clone(in.Hosts), func(h *rig.Host) bool { return h == leader })
	target, bystander := leader, others[1]
	if primary := in.Hosts[0]; leader == primary {
		target = others[0]
	}

	// This transaction makes the drain last.
	if _, err := dial(ctx, t, in, bystander.IP, rig.ProxyPort).Exec(ctx, "BEGIN; SELECT txid_current()"); err != nil {
		t.Fatal(err)
	}
	var output string
	beforeDrain := time.Now()
	promoted := make(chan error, 1)
	go func() {
		var err error
		output, err = bystander.PCP(ctx, "promote", target.Name)
		promoted <- err
	}()
	await.Until(t, "the switchover drains the primary", func(ctx context.Context) error {
		if len(promoted) > 0 {
			return await.Stop(errors.Join(<-promoted, errors.New("promote has ended, want it to wait for the transaction:\n"+output)))
		}
		asked := time.Now()
		status, err := bystander.Status(ctx)
		if err != nil {
			return err
		}
		if o := status.Watchdog.Operation; o == nil || o.Step == "checkpoint" {
			beforeDrain = asked
			return errors.New("the drain has not begun")
		}
		return await.Equal(status.Watchdog.Operation.Step, "drain")
	})

	if err := leader.FreezeMember(); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(beforeDrain); took >= drain {
		late.Fatal(t, &late.Error{Bound: drain, Err: fmt.Errorf("the leader was frozen up to %v after the drain began", took)})
	}
	await.True(t, "another member leads", func() bool {
		return slices.ContainsFunc(others, func(h *rig.Host) bool {
			leads, err := h.Metric(ctx, "pgproxy_watchdog_leader")
			return err == nil && leads == 1
		})
	})
	if err := leader.ThawMember(); err != nil {
		t.Fatal(err)
	}
	await.True(t, "promote has ended", func() bool { return len(promoted) > 0 })
	if err := <-promoted; err != nil {
		t.Fatalf("promote %s: %v, want success:\n%s", target.Name, err, output)
	}
	await.Until(t, target.Name+" is the primary", func(ctx context.Context) error { return in.ShowsPrimary(ctx, target) })
}
