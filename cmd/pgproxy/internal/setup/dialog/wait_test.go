package dialog

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestWaitsSayWhy(t *testing.T) {
	// failing returns a check that fails with each error for 5 s, and then succeeds.
	failing := func(errs ...error) func(context.Context) error {
		began := time.Now()
		return func(context.Context) error { return append(errs, nil)[time.Since(began)/(5*time.Second)] }
	}
	sleep := func(d time.Duration) func() error { return func() error { time.Sleep(d); return nil } }
	for _, tc := range []struct {
		name string
		wait func(context.Context) error
		want string
	}{
		{"a short call", func(ctx context.Context) error { return During(ctx, "it stops", sleep(2*time.Second)) }, ""},
		{"a long call", func(ctx context.Context) error { return During(ctx, "it stops", sleep(40*time.Second)) }, "3s waiting: it stops; 33s waiting: it stops; "},
		{"changing reasons", func(ctx context.Context) error {
			return Await(ctx, time.Minute, failing(errors.New("no socket\nadvice"), errors.New("no vote"), errors.New("no vote")))
		}, "3s waiting: no socket; 6s waiting: no vote; "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				out := &setuptest.Transcript{Began: time.Now()}
				if err := tc.wait((&Dialog{Stdout: out}).ReportingWaits(t.Context())); err != nil || out.Text != tc.want {
					t.Errorf("got %v and %q, want %q", err, out.Text, tc.want)
				}
			})
		})
	}
}
