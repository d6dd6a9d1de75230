package pool

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestLoginQueueWaitsForProgress queues more logins than a primary can serve within pool.wait, as a switchover does.
func TestLoginQueueWaitsForProgress(t *testing.T) {
	const perLogin = 4 * time.Second
	for name, tc := range map[string]struct {
		ahead, succeed int
		after          time.Duration
		served         bool
	}{
		"the queue advances":    {ahead: 5, succeed: 6, after: 6 * perLogin, served: true},
		"the queue stops":       {ahead: 5, succeed: 2, after: 2*perLogin + Default().Wait},
		"the queue is too long": {ahead: 50, succeed: 50, after: DefaultHold().Timeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := Default()
				cfg.Connects = 1
				pp := newPipePools(testSettings(cfg), oneBackend(0))
				defer pp.shutdown()
				gate := make(chan struct{}, tc.succeed)
				pp.set(func() { pp.mu.gate = gate })
				var all []*want
				for range tc.ahead + 1 {
					all = append(all, pp.wantPrimary("u"))
				}
				last, began := all[tc.ahead], time.Now()
				for !last.done.Load() {
					advance(time.Second)
					if waited := time.Since(began); waited%perLogin == 0 && int(waited/perLogin) <= tc.succeed {
						gate <- struct{}{}
						synctest.Wait()
					}
				}
				refusal, refused := errors.AsType[*pgwire.Error](last.err)
				if got := time.Since(began); got != tc.after || (last.lc != nil) != tc.served || !tc.served && (!refused || refusal.Code != "53300") {
					t.Errorf("got error %v after %v, want served = %t after %v", last.err, got, tc.served, tc.after)
				}
				for _, w := range all {
					w.stop()
					synctest.Wait()
					if w.lc != nil {
						w.lc.Close()
					}
				}
			})
		})
	}
}
