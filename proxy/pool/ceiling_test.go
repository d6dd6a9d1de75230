package pool

import (
	"fmt"
	"testing"
)

// TestFullServerIsRemembered logs in one role after another, while their idle connections fill the server.
func TestFullServerIsRemembered(t *testing.T) {
	const slots = 40
	withFullServer(t, Default(), map[limitScope]int{limitServer: slots}, func(t *testing.T, pp *pipePools, s *fullServer) {
		roles := 0
		acquire := func() *LeasedConn {
			roles++
			lc, err := pp.Acquire(t.Context(), pp.backend(0), testRequest(fmt.Sprint("role", roles)))
			if err != nil {
				t.Fatalf("role %d: %v", roles, err)
			}
			return lc
		}
		logIn := func(n int) {
			for range n {
				pp.Release(acquire(), true)
				advance(exitTime)
			}
		}
		check := func(when string, refusals, open int) {
			t.Helper()
			if gotRefusals, gotOpen := s.mu.tries-roles, len(pp.Conns()); gotRefusals != refusals || gotOpen != open {
				t.Errorf("%s: %d refusals and %d connections, want %d and %d", when, gotRefusals, gotOpen, refusals, open)
			}
		}
		logIn(1000)
		// The second refusal comes from the first login that closes connections, because there is no headroom yet.
		check("after 1000 roles", 2, 35)

		var held []*LeasedConn
		for range slots {
			held = append(held, acquire())
			advance(exitTime)
		}
		check("with all connections in use", 2, slots)
		for _, lc := range held {
			pp.Release(lc, true)
		}

		s.set(limitServer, 2*slots)
		pp.KeepRoom("h1", 2*slots, slots)
		logIn(100)
		check("after a probe has found free slots", 2, 2*slots-headroom(2*slots))

		advance(refusalAge)
		logIn(headroom(2 * slots))
		check("a minute later", 2, 2*slots)
	})
}
