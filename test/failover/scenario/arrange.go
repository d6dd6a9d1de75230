package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// The following methods are values for Scenario.Arranged. They report whether the roles are still on the
// hosts where Arrange put them. The leader cannot be chosen, and it can change at any time.

func (r *Run) leaderAndHolder() bool { return r.Leader == r.Holder }
func (r *Run) holderFollows() bool   { return r.Leader != r.Holder }
func (r *Run) together() bool        { return r.Leader == r.Holder && r.Leader == r.Primary }
func (r *Run) primaryAlone() bool    { return r.Leader == r.Holder && r.Leader != r.Primary }
func (r *Run) leaderAlone() bool     { return r.Leader != r.Holder && r.Leader != r.Primary }

// placeVIPOnLeader moves the virtual IP to the leader.
func placeVIPOnLeader(ctx context.Context, r *Run) error {
	leader, err := r.leaderWithServer(ctx)
	if err != nil {
		return err
	}
	return r.moveAddress(ctx, leader)
}

// placeVIPOnFollower moves the virtual IP to a member that is not the leader.
func placeVIPOnFollower(ctx context.Context, r *Run) error {
	leader, err := r.awaitLeader(ctx)
	if err != nil {
		return err
	}
	holders, err := r.Holders()
	if err != nil || len(holders) == 1 && holders[0] != leader {
		return err
	}
	return r.moveAddress(ctx, r.other(leader))
}

// allOnOne moves the virtual IP and the primary to the leader's host.
func allOnOne(ctx context.Context, r *Run) error {
	leader, err := r.leaderWithServer(ctx)
	if err != nil {
		return err
	}
	if p := r.Primaries(ctx); len(p) != 1 || p[0] != leader {
		r.At = time.Now()
		if err := r.promote(ctx, leader, leader); err != nil {
			return err
		}
		r.marks = nil
		if err := r.settle(ctx); err != nil {
			return err
		}
	}
	return r.moveAddress(ctx, leader)
}

// leaderApart moves the virtual IP and the primary away from the leader's host.
func leaderApart(ctx context.Context, r *Run) error {
	if err := primaryApart(ctx, r); err != nil {
		return err
	}
	return placeVIPOnFollower(ctx, r)
}

// holderApart moves the virtual IP to the leader's host, and moves the primary away from that host.
func holderApart(ctx context.Context, r *Run) error {
	if err := primaryApart(ctx, r); err != nil {
		return err
	}
	return placeVIPOnLeader(ctx, r)
}

func primaryApart(ctx context.Context, r *Run) error {
	leader, err := r.leaderWithServer(ctx)
	if err != nil {
		return err
	}
	if p := r.Primaries(ctx); len(p) == 1 && p[0] == leader {
		if err := r.settle(ctx); err != nil { // only a standby that is streaming can be promoted
			return err
		}
		r.At = time.Now()
		if err := r.promote(ctx, r.other(leader), leader); err != nil {
			return err
		}
		r.marks = nil
		return r.settle(ctx)
	}
	return nil
}

// awaitLeader waits until a member is the leader, and returns its host. There is no leader during an
// election.
func (r *Run) awaitLeader(ctx context.Context) (leader *rig.Host, err error) {
	err = await.Poll(ctx, "a member leads", func(ctx context.Context) error {
		if leader = r.Cluster.Leader(ctx); leader == nil {
			return errors.New("none does")
		}
		return nil
	}, await.Limit(waitTimeout))
	return leader, err
}

// leaderWithServer returns the leader, after making sure that its host runs a PostgreSQL server. No command
// selects the leader, so if the witness leads, it is restarted until another member is elected.
func (r *Run) leaderWithServer(ctx context.Context) (*rig.Host, error) {
	for range 10 {
		leader, err := r.awaitLeader(ctx)
		if err != nil {
			return nil, err
		}
		if leader.HasServer {
			return leader, nil
		}
		if err := leader.StopMember(ctx); err != nil {
			return nil, err
		}
		if err := await.Poll(ctx, "another member leads", func(ctx context.Context) error {
			if r.Cluster.Leader(ctx) == nil {
				return errors.New("none does")
			}
			return nil
		}, await.Limit(waitTimeout)); err != nil {
			return nil, err
		}
		if err := leader.StartMember(); err != nil {
			return nil, err
		}
		if err := r.settle(ctx); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("the witness leads again and again")
}

// moveAddress repeats the command "vip move" until the given host holds the virtual IP. The command's result
// is not reliable: a member that has just restarted must first catch up with the Raft log, and a command that
// timed out may still have taken effect.
func (r *Run) moveAddress(ctx context.Context, to *rig.Host) error {
	return await.Poll(ctx, to.Name+" holds the address", func(ctx context.Context) error {
		holders, err := r.Holders()
		if err != nil || len(holders) == 1 && holders[0] == to {
			return err
		}
		_, err = to.PCP(ctx, "vip", "move", r.VIP, to.Name)
		return cmp.Or(err, fmt.Errorf("%s do", names(holders)))
	}, await.Limit(waitTimeout))
}
