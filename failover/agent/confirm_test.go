package agent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestConfirmationLastsOneLease checks that the configured lease limits the age of the leader's confirmation (S3).
func TestConfirmationLastsOneLease(t *testing.T) {
	for _, c := range []struct {
		lease, took time.Duration
		valid       bool
	}{
		{0, 999 * time.Millisecond, true},
		{0, time.Second, false},
		{300 * time.Millisecond, 300 * time.Millisecond, false},
		{5 * time.Second, 2 * time.Second, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			state := &cluster.State{Backends: []cluster.Backend{{Name: "h2"}}}
			a := &Agent{deps: Deps{
				Backend: "h2", State: func() *cluster.State { return state }, Bounds: func() Bounds { return Bounds{Lease: c.lease} },
				Confirm: func(context.Context, string) error { time.Sleep(c.took); return nil },
			}}
			if err := a.confirm(t.Context(), &task{step: plan.Step{Action: plan.ActionRebuild}, state: state}); (err == nil) != c.valid {
				t.Errorf("lease %v, confirmed after %v: got the error %v, want valid = %v", c.lease, c.took, err, c.valid)
			}
		})
	}
}
