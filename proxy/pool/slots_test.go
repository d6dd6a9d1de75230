package pool

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestFewSlotsAreLeft checks that unused connections are closed when the server is short of slots, and that
// recently used ones stay open.
func TestFewSlotsAreLeft(t *testing.T) {
	withFullServer(t, Default(), map[limitScope]int{}, func(t *testing.T, pp *pipePools, _ *fullServer) {
		away, burst, works := testRequest("away"), testRequest("burst"), testRequest("works")
		use := func(r *Request, n int) {
			var all []*want
			for range n {
				all = append(all, pp.wantOn(0, r))
			}
			for _, w := range all {
				pp.Release(w.lc, true)
			}
		}
		expect := func(what string, free int, there map[string]int) {
			t.Helper()
			pp.KeepRoom("h1", 100, free)
			synctest.Wait()
			for _, c := range pp.Conns() {
				there[c.User]--
			}
			for user, n := range there {
				if n != 0 {
					t.Errorf("%s: %d connections of %q less than expected", what, n, user)
				}
			}
		}
		use(away, 1)
		advance(time.Second)
		use(burst, 9)
		advance(idleAgeWhenLow)
		use(works, 1)
		expect("enough are free", 5, map[string]int{"away": 1, "burst": 9, "works": 1})
		expect("one is missing, and the oldest is the last of its user", 4, map[string]int{"away": 1, "burst": 8, "works": 1})
		expect("none is free", -1, map[string]int{"away": 1, "burst": 3, "works": 1})
		advance(idleAgeWhenFull - time.Second)
		expect("still none is free", 0, map[string]int{"away": 0, "burst": 0, "works": 1})
		advance(idleAgeWhenLow - idleAgeWhenFull)
		expect("some are free", 1, map[string]int{"works": 1})
		expect("none is free again", 0, map[string]int{"works": 0})
	})
}

// TestAFreeSlotIsUsed checks that a waiter is served as soon as a probe reports a free slot.
func TestAFreeSlotIsUsed(t *testing.T) {
	withFullServer(t, Default(), map[limitScope]int{limitServer: 1}, func(t *testing.T, pp *pipePools, s *fullServer) {
		other := User{Name: "psql"}
		if err := s.enter(other); err != nil {
			t.Fatal(err)
		}
		w := pp.wantOn(0, testRequest("u"))
		advance(Default().Wait / 2)
		s.leave(other)
		pp.KeepRoom("h1", 1, 1)
		synctest.Wait()
		if !w.done.Load() || w.err != nil {
			t.Fatalf("not served: %v", w.err)
		}
		pp.Release(w.lc, true)
	})
}
