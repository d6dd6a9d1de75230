package outcome

import (
	"context"
	"errors"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestReachCountsFailureOnlyAfterSuccessWithSameHolder(t *testing.T) {
	var holder string
	var err error
	r := &Reach{
		Member: "h1", Connect: func(context.Context, string) error { return err },
		State: func() *cluster.State {
			return &cluster.State{Addresses: []cluster.Address{{Address: "10.0.0.9/24", Holder: holder}}}
		},
	}
	for i, step := range []struct {
		holder              string
		connects, unreached bool
	}{
		{"h2", false, false},
		{"h2", true, false},
		{"h2", false, true},
		{"h2", false, true},
		{"h3", false, false},
		{"h3", true, false},
		{"h3", false, true},
		{"h3", true, false},
	} {
		if holder, err = step.holder, nil; !step.connects {
			err = errors.New("timeout")
		}
		r.check(t.Context())
		if got := r.Unreached(); (len(got) > 0) != step.unreached {
			t.Errorf("step %d: %+v", i, got)
		}
	}
}
