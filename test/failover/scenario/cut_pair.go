package scenario

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// cutPair cuts the link between the leader's host and the primary's host. The third host still reaches both.
// The virtual IP must move to a host that reaches the primary, the third member must become the leader, and
// there must be no failover.
func cutPair(ctx context.Context, r *Run) error {
	if err := r.Leader.Net.CutFrom(r.Primary.Net, netlab.Both); err != nil {
		return err
	}
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	if err := await.Poll(ctx, "a member leads that hears all", func(ctx context.Context) error {
		if h := r.Cluster.Leader(ctx); h == nil || h == r.Leader || h == r.Primary {
			return errors.New("none does")
		}
		return nil
	}, await.Limit(waitTimeout)); err != nil {
		return err
	}
	r.mark("another leads")
	if p := r.Primaries(ctx); len(p) != 1 || p[0] != r.Primary {
		return fmt.Errorf("the primary was %s, and the primaries are %s", r.Primary.Name, names(p))
	}
	return r.expectFailovers(ctx, 0)
}

func healPair(_ context.Context, r *Run) error { return r.Leader.Net.Heal() }
