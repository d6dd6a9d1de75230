package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// Synchronous returns the scenarios for a cluster with failover.synchronous: on. None of them may lose an
// acknowledged row.
func Synchronous() []Scenario {
	all := []Scenario{
		{Name: "lost-in-turn", What: "The synchronous standby is killed, and then the primary", Break: killInTurn, Servers: 3},
		{Name: "cut-power-at-once", What: "All hosts lose power and restart at the same time", Break: cutPowerAtOnce},
		{
			Name: "cut-one-way", What: "The host with the primary, the leader and the virtual IP cannot send packets to the other hosts",
			Arrange: allOnOne, Arranged: (*Run).together, Break: cutOneWay, Mend: heal,
		},
	}
	for _, s := range All() {
		switch s.Name {
		case "kill-primary", "freeze-primary", "cut-host", "promote", "kill-twice":
			all = append(all, s)
		}
	}
	for i := range all {
		all[i].Lossless = true
	}
	return all
}

// synchronousStandby returns the standby that the primary's commits wait for.
func (r *Run) synchronousStandby(ctx context.Context, primary *rig.Host) (*rig.Host, error) {
	address, err := primary.Query(ctx, "SELECT host(client_addr) FROM pg_stat_replication WHERE sync_state = 'sync'")
	if err != nil {
		return nil, err
	}
	for _, h := range r.Servers() {
		if h.IP == address {
			return h, nil
		}
	}
	return nil, fmt.Errorf("the synchronous standby of %s is at %q", primary.Name, address)
}

// awaitGuarantee waits until the cluster has recorded a synchronous standby other than lost.
func (r *Run) awaitGuarantee(ctx context.Context, lost *rig.Host) error {
	return await.Poll(ctx, "another standby confirms commits", func(ctx context.Context) error {
		leader := r.Cluster.Leader(ctx)
		if leader == nil {
			return errors.New("no member leads")
		}
		events, err := leader.PCP(ctx, "events")
		if err != nil {
			return err
		}
		last := events[max(0, strings.LastIndex(events, "synchronous: ")):]
		if !strings.HasPrefix(last, "synchronous: first 1 of [") || strings.HasPrefix(last, "synchronous: first 1 of ["+lost.Name+"]") {
			return fmt.Errorf("the last change is %q", strings.TrimSpace(last))
		}
		return nil
	}, await.Limit(waitTimeout))
}

// killInTurn kills the synchronous standby, waits until the other standby has become synchronous, and then
// kills the primary. The remaining standby must be promoted with all acknowledged rows.
func killInTurn(ctx context.Context, r *Run) error {
	standby, err := r.synchronousStandby(ctx, r.Primary)
	if err != nil {
		return err
	}
	// a suspended agent cannot restart the server
	if err := errors.Join(standby.FreezeMember(), standby.KillServer()); err != nil {
		return err
	}
	if err := r.awaitGuarantee(ctx, standby); err != nil {
		return err
	}
	r.mark("another standby confirms")
	if err := r.awaitAcked(ctx, time.Now(), 5); err != nil {
		return err
	}
	r.Broken()
	if err := r.Primary.KillServer(); err != nil {
		return err
	}
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	return standby.ThawMember()
}

func cutPowerAtOnce(ctx context.Context, r *Run) error {
	if err := r.CutPower(); err != nil {
		return err
	}
	for _, h := range r.Hosts {
		<-h.MemberEnded()
		if err := h.StartMember(); err != nil {
			return err
		}
	}
	return r.awaitFirstWrite(ctx)
}

func cutOneWay(ctx context.Context, r *Run) error {
	for _, h := range r.Hosts {
		if h == r.Primary {
			continue
		}
		if err := r.Primary.Net.CutFrom(h.Net, netlab.Out); err != nil {
			return err
		}
	}
	return r.failedOver(ctx)
}

func heal(_ context.Context, r *Run) error { return r.Primary.Net.Heal() }
