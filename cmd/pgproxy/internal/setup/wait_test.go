package setup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// timedLines records each line of a dialog with the second in which it was printed.
type timedLines struct {
	began time.Time
	text  string
}

func (l *timedLines) Write(p []byte) (int, error) {
	l.text += fmt.Sprintf("%ds %s; ", time.Since(l.began)/time.Second, strings.TrimSpace(string(p)))
	return len(p), nil
}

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
		{"a short call", func(ctx context.Context) error { return during(ctx, "it stops", sleep(2*time.Second)) }, ""},
		{"a long call", func(ctx context.Context) error { return during(ctx, "it stops", sleep(40*time.Second)) }, "3s waiting: it stops; 33s waiting: it stops; "},
		{"changing reasons", func(ctx context.Context) error {
			return Await(ctx, time.Minute, failing(errors.New("no socket\nadvice"), errors.New("no vote"), errors.New("no vote")))
		}, "3s waiting: no socket; 6s waiting: no vote; "},
		{"an election", func(ctx context.Context) error {
			request := failing(invite.ErrUnavailable)
			_, err := whenAvailable(ctx, func() (any, error) { return nil, request(ctx) })
			return err
		}, "3s waiting: " + invite.ErrUnavailable.Error() + "; "},
		{"a silent member", func(ctx context.Context) error {
			_, err := whenAvailable(ctx, func() (any, error) { return nil, sleep(5 * time.Second)() })
			return err
		}, "3s waiting: the member has not responded yet; "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				out := &timedLines{began: time.Now()}
				if err := tc.wait((&Dialog{Stdout: out}).ReportingWaits(t.Context())); err != nil || out.text != tc.want {
					t.Errorf("got %v and %q, want %q", err, out.text, tc.want)
				}
			})
		})
	}
}
