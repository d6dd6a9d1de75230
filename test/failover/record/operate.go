package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// operate takes a new cluster through the recorded steps, and then switches its hosts off.
func operate(ctx context.Context, c *rig.Cluster, level int) error {
	h1, h2, h3 := c.Hosts[0], c.Hosts[1], c.Hosts[2]
	for _, step := range []func() error{
		func() error { return share(ctx, h1, level) },
		func() error { return pcp(ctx, h1, "recover", "h2") },
		func() error { return restart(ctx, c, h2, true) },
		func() error { return restart(ctx, c, h2, false) },
		func() error { return restart(ctx, c, h3, true) },
		func() error { return pcp(ctx, h1, "promote", "h3") },
		func() error { return awaitPrimary(ctx, c, h3, level) },
		func() error { return fence(ctx, h3, level, h1, h2) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return h3.SwitchOff()
}

// pcp runs an operator's command. It repeats the command, because a member refuses it until the cluster has settled.
func pcp(ctx context.Context, h *rig.Host, args ...string) error {
	return await.Poll(ctx, fmt.Sprint(args, " succeeds"), func(ctx context.Context) error {
		_, err := h.PCP(ctx, args...)
		return err
	})
}

// share sets a shared key, and a shared setting for which the server of h has its own value.
func share(ctx context.Context, h *rig.Host, level int) error {
	if level < cluster.Release110 {
		return nil
	}
	if err := h.Exec(ctx, "ALTER SYSTEM SET work_mem = '5MB'"); err != nil {
		return err
	}
	return pcp(ctx, h, "config", "set", "pool.size=7", "postgresql.work_mem=9MB")
}

// restart restarts the member of h. With snapshots, it waits until the member has taken one.
func restart(ctx context.Context, c *rig.Cluster, h *rig.Host, snapshots bool) error {
	marker := h.MemberDir + snapshotMarker
	err := os.RemoveAll(marker)
	if snapshots {
		err = os.WriteFile(marker, nil, 0o644)
	}
	if err := errors.Join(err, c.AwaitReady(ctx), h.StopMember(ctx), h.StartMember(), c.AwaitReady(ctx)); err != nil || !snapshots {
		return err
	}
	return await.Poll(ctx, h.Name+" has a snapshot", func(context.Context) error {
		index, _, err := lastSnapshot(h)
		return cmp.Or(err, await.Equal(index > 0, true))
	})
}

// awaitPrimary waits until the other servers stream from h, and one of them is synchronous if the release manages that.
func awaitPrimary(ctx context.Context, c *rig.Cluster, h *rig.Host, level int) error {
	return await.Poll(ctx, h.Name+" is the primary", func(ctx context.Context) error {
		if err := c.ShowsPrimary(ctx, h); err != nil || level < cluster.Release100 {
			return err
		}
		streams, err := h.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
		return cmp.Or(err, await.Equal(streams, "1"))
	})
}

// fence switches the other hosts off, and waits until the agent of the primary h has restarted its server as a standby.
// Since 1.0.0 the server has a restore_command that makes this start fail, so that the agent overrides the setting.
func fence(ctx context.Context, h *rig.Host, level int, others ...*rig.Host) error {
	if level >= cluster.Release100 {
		if err := h.Exec(ctx, "ALTER SYSTEM SET restore_command = 'exit 126'"); err != nil {
			return err
		}
	}
	if err := rig.SwitchOffTogether(others); err != nil {
		return err
	}
	return await.Poll(ctx, h.Name+" is fenced", func(ctx context.Context) error {
		if _, err := os.Stat(filepath.Join(h.MemberDir, "agent", "fenced")); err != nil {
			return err
		}
		standby, err := h.Query(ctx, "SELECT pg_is_in_recovery()")
		return cmp.Or(err, await.Equal(standby, "t"))
	})
}
