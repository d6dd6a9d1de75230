package pool

import "testing"

// TestLoginsByReason checks that each login is counted under the reason why the previous connection was
// closed.
func TestLoginsByReason(t *testing.T) {
	pt := newPoolTest(t, Default(), 0)
	var want [loginReasons]uint64
	login := func(why LoginReason) *LeasedConn {
		t.Helper()
		lc := pt.get("u")
		want[why]++
		if got := pt.Logins(); got != want {
			t.Fatalf("logins by reason %v, want %v", got, want)
		}
		return lc
	}
	lc := login(LoginDemand)
	pt.Release(lc, true)
	if lc = pt.get("u"); pt.Logins() != want {
		t.Errorf("a connection that is used again counts as a login: %v", pt.Logins())
	}
	for _, why := range []LoginReason{LoginLeftover, LoginUnsuitable} {
		lc.CloseFor(why)
		lc = login(why)
	}
	_ = lc.Close()
	lc = login(LoginLost)
	pt.Release(lc, true)
	pt.CloseIdle("h1")
	login(LoginRetired)
}
