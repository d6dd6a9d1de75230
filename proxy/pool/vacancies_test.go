package pool

import (
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
)

func TestVacancies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := transactionPool()
		cfg.Size = 1
		pp := newPipePools(testSettings(cfg), testState("h:1", "h:2", "h:3"))
		defer pp.shutdown()
		r := testRequest("u")
		check := func(when string, withRoom ...string) {
			t.Helper()
			got, want := pp.Vacancies(), Vacancies{}
			for _, names := range got {
				slices.Sort(names)
			}
			if len(withRoom) > 0 {
				want[QueueID{Backend: "h2", User: r.User}] = withRoom
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%s: Vacancies() = %v, want %v", when, got, want)
			}
		}
		onPrimary, nextOnPrimary := pp.wantOn(0, r), pp.wantOn(0, r)
		check("with a queue on the primary")
		if len(pp.StandbyQueued()) > 0 {
			t.Error("StandbyQueued has a value after requests for the primary, want none")
		}

		defer pp.wantOn(1, r).lc.Close()
		<-pp.StandbyQueued()
		queued := pp.enqueueOn(1, r)
		if len(pp.StandbyQueued()) == 0 {
			t.Error("StandbyQueued has no value after a request has joined a standby's queue, want one")
		}
		check("while h3 may open a connection", "h3")

		onStandby := pp.wantOn(2, r)
		defer pp.wantOn(2, testRequest("other")).lc.Close()
		check("while all servers are full")

		pp.Release(onPrimary.lc, true)
		pp.Release(onStandby.lc, true)
		check("while h3 has an idle connection, and the primary has served its queue", "h3")

		queued.stop()
		synctest.Wait()
		check("after the queue has ended")
		nextOnPrimary.lc.Close()
	})
}
