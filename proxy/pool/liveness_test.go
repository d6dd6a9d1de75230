package pool

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// suspectPool returns a pool in which user u has three idle connections and one that is checked out, all a
// minute old. The channel checks supplies the results of liveness checks.
func suspectPool(t *testing.T) (pp *pipePools, checks chan bool, lent *LeasedConn, idle []uint64) {
	t.Helper()
	cfg := transactionPool()
	cfg.Size = 5
	pp = newPipePools(testSettings(cfg), oneBackend(0))
	t.Cleanup(func() {
		pp.shutdown()
		for c := range pp.Pool.mu.byName["h1"].conns { // close the connections that the test has not released
			_ = c.Raw.Close()
		}
	})
	checks = make(chan bool)
	pp.deps.GoesOn = func(ctx context.Context, _ string, _ uint64) bool {
		select {
		case goesOn := <-checks:
			return goesOn
		case <-ctx.Done():
			return false
		}
	}
	var loans []*LeasedConn
	for range 4 {
		loans = append(loans, pp.wantOn(0, testRequest("u")).lc)
	}
	for _, lc := range loans[1:] {
		pp.Release(lc, true)
		idle = append(idle, lc.ID)
	}
	advance(time.Minute)
	return pp, checks, loans[0], idle
}

// reportBroken handles lc as a session does after the server has closed the connection.
func reportBroken(lc *LeasedConn) {
	lc.MarkBroken()
	lc.Close()
}

func TestPoolChecksBeforeItLendsBesideAnEndedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, checks, lent, idle := suspectPool(t)
		r, b := testRequest("u"), pp.backend(0)
		reportBroken(lent)
		if pp.tryAcquire(b, r) != nil {
			t.Fatal("lent without a check")
		}
		w := pp.wantOn(0, r)
		if w.done.Load() {
			t.Fatal("lent during the check")
		}
		checks <- true
		synctest.Wait()
		if !w.done.Load() || w.err != nil || w.lc.ID != idle[2] {
			t.Fatalf("done %v, %v; want connection %d", w.done.Load(), w.err, idle[2])
		}
		pp.Release(w.lc, true)
		if lc := pp.tryAcquire(b, r); lc == nil || lc.ID != idle[2] {
			t.Error("suspect after the check")
		}
	})
}

func TestPoolClosesWhatIsIdleWhenTheServerDoesNotGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, checks, lent, idle := suspectPool(t)
		reportBroken(lent)
		w := pp.wantOn(0, testRequest("u"))
		exact := pp.ask(testRequest("u"), func(ctx context.Context) (*LeasedConn, error) {
			return pp.AcquireExact(ctx, pp.backend(0), testRequest("u"), idle[0], 1), nil
		})
		checks <- false
		synctest.Wait()
		if !w.done.Load() || w.err != nil || w.lc.ID <= idle[2] {
			t.Errorf("done %v, %v; want a new connection", w.done.Load(), w.err)
		}
		if !exact.done.Load() || exact.lc != nil {
			t.Error("lent after the check")
		}
		if n := pp.Counts()["h1"]; n != [4]int{0, 1, 0, 0} {
			t.Errorf("connections by state %v, want one that is used", n)
		}
	})
}

// TestPoolSuspectsWhatIsGivenBackBesideAnEndedConnection checks that a connection released just after another
// was lost is suspect too. A dying server process may still send one response.
func TestPoolSuspectsWhatIsGivenBackBesideAnEndedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, checks, lent, idle := suspectPool(t)
		r, b := testRequest("u"), pp.backend(0)
		early, late := pp.tryAcquire(b, r), pp.tryAcquire(b, r)
		reportBroken(lent)
		pp.Release(early, true)
		if pp.tryAcquire(b, r) != nil {
			t.Error("given back at that moment and lent without a check")
		}
		advance(suspectGracePeriod)
		pp.Release(late, true)
		if lc := pp.tryAcquire(b, r); lc == nil || lc.ID != idle[1] {
			t.Error("what has answered later is not lent")
		}
		checks <- true
	})
}

// TestPoolOfAClientThatEndsItsServersIsUsable checks that the pool stays usable if a client keeps terminating
// its own server process.
func TestPoolOfAClientThatEndsItsServersIsUsable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, checks, lent, idle := suspectPool(t)
		r, b := testRequest("u"), pp.backend(0)
		other := pp.tryAcquire(b, r)
		reportBroken(lent)
		checks <- true
		synctest.Wait()
		pp.Release(other, true)
		for step := 10 * time.Millisecond; step < minLivenessInterval; step += 10 * time.Millisecond {
			advance(10 * time.Millisecond)
			if other = pp.tryAcquire(b, r); other == nil || other.ID != idle[2] {
				t.Fatalf("%v after the first one", step)
			}
			victim := pp.tryAcquire(b, r)
			if victim == nil {
				victim = pp.wantOn(0, r).lc
			}
			pp.Release(other, true)
			reportBroken(victim)
		}
		advance(minLivenessInterval)
		victim := pp.wantOn(0, r).lc
		reportBroken(victim)
		checks <- true // there is one check per second
	})
}

func TestDelayedLivenessCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 100 * time.Millisecond
		pp, checks, lent, _ := suspectPool(t)
		lost := time.Now()
		lent.MarkBrokenAndDelay(delay)
		lent.Close()
		if pp.tryAcquire(pp.backend(0), testRequest("u")) != nil {
			t.Error("the pool lends an idle connection before the check, want none")
		}
		if checks <- true; time.Since(lost) != delay {
			t.Errorf("the check began after %v, want %v", time.Since(lost), delay)
		}
	})
}
