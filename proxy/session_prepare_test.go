package proxy

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestSlowReadsFallBack checks that a session times its reads, and that only sessions of the same role share a fallback.
func TestSlowReadsFallBack(t *testing.T) {
	cfg := testConfig(t)
	cfg.Pool.Mode, cfg.Pool.Prepare = pool.Transaction, &[]pool.PrepareRule{{}}
	s := newTest(t, cfg, newFakeCluster(testState("h:1")), Deps{})
	now := int64(1)
	reads := func(user string, n int) (slow int, last routing.Reason) {
		env := newSessionEnv(s.newSession(t.Context(), testClient(user)))
		var first [5]time.Duration
		for i := range n {
			env.setTime(now)
			env.PrepareTerms()
			env.prepare.declined = routing.None
			if env.BeginRead(7, &first) && i >= len(first) {
				now += int64(100 * time.Millisecond)
				slow++
			}
			now += int64(time.Millisecond)
			env.setTime(now)
			env.EndRead(false)
		}
		return slow, env.prepare.declined
	}
	for _, c := range []struct {
		user string
		slow int
	}{{"u", 7}, {"u", 0}, {"other", 7}} {
		if slow, last := reads(c.user, 50); slow != c.slow || last != routing.SlowPlan {
			t.Errorf("user %s has %d slow reads and the reason %q, want %d and slow_plan", c.user, slow, last, c.slow)
		}
	}
}
