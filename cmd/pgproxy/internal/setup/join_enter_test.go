package setup

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

func TestWaitForTheClusterSaysWhy(t *testing.T) {
	for name, tc := range map[string]struct {
		request func(began time.Time) error
		want    string
	}{
		"an election": {func(began time.Time) error {
			if time.Since(began) < 5*time.Second {
				return invite.ErrUnavailable
			}
			return nil
		}, "3s waiting: " + invite.ErrUnavailable.Error() + "; "},
		"a silent member": {func(time.Time) error { time.Sleep(5 * time.Second); return nil }, "3s waiting: the member has not responded yet; "},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				out := &setuptest.Transcript{Began: time.Now()}
				ctx := (&dialog.Dialog{Stdout: out}).ReportingWaits(t.Context())
				if _, err := whenAvailable(ctx, func() (any, error) { return nil, tc.request(out.Began) }); err != nil || out.Text != tc.want {
					t.Errorf("got %v and %q, want %q", err, out.Text, tc.want)
				}
			})
		})
	}
}
