package pool

import (
	"testing"
	"testing/synctest"
)

func TestVacancies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp := newPipePools(testSettings(transactionPool()), testState("h:1", "h:2", "h:3"))
		defer pp.shutdown()
		r := testRequest("u")
		check := func(when string, wantQueue bool, wantRoom [3]int) {
			t.Helper()
			v, room := pp.Vacancies(), [3]int{}
			if got, want := v.Empty(), wantRoom == [3]int{}; got != want {
				t.Errorf("%s: Empty() = %t, want %t", when, got, want)
			}
			for i := range room {
				for v.Claim(pp.backend(i).Name, r.User) {
					room[i]++
				}
			}
			if queue := v.HasQueue("h2", r.User); queue != wantQueue || room != wantRoom {
				t.Errorf("%s: the queue on h2 is %t and the room %v, want %t and %v", when, queue, room, wantQueue, wantRoom)
			}
		}
		defer pp.wantOn(0, r).lc.Close()
		onPrimary, nextOnPrimary := pp.wantOn(0, r), pp.wantOn(0, r)
		check("with a queue on the primary", false, [3]int{})
		if len(pp.StandbyQueued()) > 0 {
			t.Error("StandbyQueued has a value after requests for the primary, want none")
		}

		defer pp.wantOn(1, r).lc.Close()
		defer pp.wantOn(1, r).lc.Close()
		<-pp.StandbyQueued()
		queued := pp.enqueueOn(1, r)
		if len(pp.StandbyQueued()) == 0 {
			t.Error("StandbyQueued has no value after a request has joined a standby's queue, want one")
		}
		check("while h3 has no connection", true, [3]int{0, 0, 2})

		onStandby := pp.wantOn(2, r)
		check("while h3 has a busy connection", true, [3]int{0, 0, 1})
		defer pp.wantOn(2, r).lc.Close()
		check("while all servers are full", true, [3]int{})

		pp.Release(onPrimary.lc, true)
		pp.Release(onStandby.lc, true)
		check("while h3 has an idle connection, and the primary has served its queue", true, [3]int{0, 0, 1})

		queued.stop()
		synctest.Wait()
		check("after the queue has ended", false, [3]int{})
		nextOnPrimary.lc.Close()
	})
}
