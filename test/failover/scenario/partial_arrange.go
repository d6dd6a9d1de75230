package scenario

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

// These values apply to expensive checks. Their pause is long, because several test clusters share the CPUs.
const (
	attemptTimeout = 10 * time.Second
	attemptPause   = 500 * time.Millisecond
)

// awaitHealthy waits until all standbys are streaming, the synchronous standby is in effect, and all members
// see a healthy cluster. Without the last condition, a status command that always fails would pass the check
// that outages are reported (check 1).
func (r *partialRound) awaitHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return await.Poll(ctx, "the cluster is healthy", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		if err := restartMembers(ctx, r.Run); err != nil {
			return err
		}
		if err := r.settled(ctx); err != nil {
			return err
		}
		if err := r.findRoles(ctx); err != nil {
			return err
		}
		for _, h := range r.Hosts {
			s, err := h.Status(ctx)
			if err := cmp.Or(err, s.Healthy(oftenSilent)); err != nil {
				return fmt.Errorf("%s: %w", h.Name, err)
			}
		}
		return nil
	}, await.Every(attemptPause))
}

// findRoles determines which host has each partial.Role, and stores the result in r.hosts.
func (r *partialRound) findRoles(ctx context.Context) error {
	primaries := r.Primaries(ctx)
	if len(primaries) != 1 {
		return fmt.Errorf("the primaries are [%s]", names(primaries))
	}
	r.Primary = primaries[0]
	standbys := slices.DeleteFunc(slices.Clone(r.Servers()), func(h *rig.Host) bool { return h == r.Primary })
	if r.c.Mode == partial.Sync {
		standby, err := r.synchronousStandby(ctx, r.Primary)
		if err != nil {
			return err
		}
		if standby != standbys[0] {
			slices.Reverse(standbys)
		}
	}
	r.hosts = map[partial.Role]*rig.Host{partial.Primary: r.Primary, partial.Standby: standbys[0], partial.Other: standbys[1]}
	for _, role := range r.c.SynchronousStandbys() {
		if err := r.guaranteedBy(ctx, r.hosts[role]); err != nil {
			return err
		}
	}
	return nil
}

// guaranteedBy returns an error unless the cluster state records the given standby as a synchronous
// standby.
func (r *partialRound) guaranteedBy(ctx context.Context, standby *rig.Host) error {
	text, err := r.Primary.PCP(ctx, "-o", "json", "nodes")
	if err != nil {
		return err
	}
	var nodes []struct {
		Name      string
		SyncState string     `json:"sync_state"`
		SyncSince *time.Time `json:"sync_since"`
	}
	if err := json.Unmarshal([]byte(text), &nodes); err != nil {
		return fmt.Errorf("read nodes: %w", err)
	}
	for _, n := range nodes {
		if n.Name == standby.Name && (n.SyncState == "sync" || n.SyncState == "quorum") && n.SyncSince != nil {
			return nil
		}
	}
	return fmt.Errorf("%s is not yet recorded as a synchronous standby", standby.Name)
}

// place moves the leadership and the virtual IP to the hosts that the case specifies.
func (r *partialRound) place(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*waitTimeout)
	defer cancel()
	for {
		if err := r.awaitHealthy(ctx); err != nil {
			return err
		}
		r.Leader, r.Holder = r.hosts[r.c.Leader], r.hosts[r.c.VIP]
		holds, err := r.Holder.Holds()
		switch {
		case err != nil:
		case r.Cluster.Leader(ctx) != r.Leader:
			err = r.elect(ctx, r.Leader)
		case !holds:
			err = r.moveAddress(ctx, r.Holder)
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// elect forces elections until the member on want is the leader. No command selects the leader, so elect
// suspends every other leader until a successor has been elected.
func (r *partialRound) elect(ctx context.Context, want *rig.Host) error {
	for {
		leader, err := r.awaitLeader(ctx)
		if err != nil || leader == want {
			return err
		}
		if err := leader.FreezeMember(); err != nil {
			return err
		}
		err = await.Poll(ctx, "another member leads", func(ctx context.Context) error {
			for _, h := range r.Hosts {
				if h == leader {
					continue
				}
				if leads, err := h.Metric(ctx, "pgproxy_watchdog_leader"); err == nil && leads == 1 {
					return nil
				}
			}
			return errors.New("no member leads")
		})
		if err := errors.Join(err, leader.ThawMember()); err != nil {
			return err
		}
		sleep.For(ctx, restartAfter) // let the old leader step down and catch up
	}
}

// hasMajority reports whether the member's metrics show that it is part of a majority.
func hasMajority(ctx context.Context, h *rig.Host) bool {
	in, err := h.Metric(ctx, "pgproxy_watchdog_quorum")
	return err == nil && in == 1
}
