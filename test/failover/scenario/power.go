package scenario

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// cutPower makes the primary acknowledge a commit that no standby receives, and then cuts the power of all
// hosts. The other hosts restart first. They must wait for the primary instead of failing over, so that no
// row is lost.
func cutPower(ctx context.Context, r *Run) error {
	var others []*rig.Host
	for _, h := range r.Hosts {
		if h != r.Primary {
			others = append(others, h)
		}
	}
	// This writer connects directly to PostgreSQL, because pgproxy stops forwarding writes when its lease
	// expires.
	direct := NewWriter(r.Writer.Name()+"-direct", pace, func() *pgx.ConnConfig {
		cfg := r.ClientConfig(r.Primary.IP, rig.ServerPort, connectTimeout)
		cfg.RuntimeParams["synchronous_commit"] = "local" // so that only the primary has its last rows
		return cfg
	})
	r.start(direct)
	if err := direct.AwaitAcked(ctx, time.Time{}, 1); err != nil {
		return err
	}
	for _, h := range others {
		if err := h.Net.Cut(); err != nil {
			return err
		}
	}
	if err := direct.AwaitAcked(ctx, time.Now(), 1); err != nil {
		return err
	}
	r.Broken()
	if err := r.CutPower(); err != nil {
		return err
	}
	for _, h := range others {
		<-h.MemberEnded()
		if err := errors.Join(h.Net.Heal(), h.StartMember()); err != nil {
			return err
		}
	}
	if err := await.Poll(ctx, "the others wait for the primary's member (S11)", func(ctx context.Context) error {
		for _, h := range others {
			if status, _ := h.PCP(ctx, "status"); !strings.Contains(status, r.Primary.Name+", which may have taken over") {
				return fmt.Errorf("%s shows: %s", h.Name, status)
			}
		}
		return nil
	}, await.Limit(waitTimeout)); err != nil {
		return err
	}
	r.mark("the others are back")
	if err := r.Primary.StartMember(); err != nil {
		return err
	}
	if err := r.awaitFirstWrite(ctx); err != nil {
		return err
	}
	return r.expectFailovers(ctx, 0)
}
