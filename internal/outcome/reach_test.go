package outcome

import (
	"context"
	"errors"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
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
		var report cluster.Report
		r.Report(&report)
		got := [...]bool{len(report.Unreached) > 0, len(report.NeverReached) > 0, len(report.OnceReached) == 1}
		if want := [...]bool{step.unreached, !step.connects && !step.unreached, i > 0}; got != want {
			t.Errorf("step %d: Unreached, NeverReached and OnceReached are %v, want %v", i, got, want)
		}
	}
	for _, err = range []error{exhaustiontest.ErrNoPorts, syscall.EMFILE} {
		r.check(t.Context())
		var report cluster.Report
		if r.Report(&report); len(report.Unreached) > 0 {
			t.Errorf("after the error %q, Unreached is %v, want none", err, report.Unreached)
		}
	}
}
