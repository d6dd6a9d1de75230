package pool

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// rotatingPool returns a pool whose addresses lead to the given servers in turn, and the number of its logins.
func rotatingPool(t *testing.T, size int, servers ...uint64) (pp *pipePools, logins *int) {
	cfg := transactionPool()
	cfg.Size = size
	pp, logins = newPipePools(testSettings(cfg), testState("rw:1", "ro:1")), new(int)
	pp.deps.Connect = func(ctx context.Context, b cluster.Backend, term *PrimaryTerm, r *Request) (*BackendConn, error) {
		c, err := pp.pipe(ctx, b, term, r)
		if err == nil {
			c.Started = servers[*logins%len(servers)]
			*logins++
		}
		return c, err
	}
	t.Cleanup(pp.shutdown)
	return pp, logins
}

// use checks out a connection to the standby, releases it, and returns its server.
func (pp *pipePools) use() uint64 {
	lc := pp.wantOn(1, testRequest("u")).lc
	defer pp.Release(lc, true)
	return lc.Started
}

// TestSearchForTheProbedStandbyEnds checks that the pool looks for the probed server with a bounded number of
// logins, wherever that server is in the rotation.
func TestSearchForTheProbedStandbyEnds(t *testing.T) {
	for size := 1; size <= maxIdleElsewhere+1; size++ {
		for probed := uint64(1); probed <= 6; probed++ {
			synctest.Test(t, func(t *testing.T) {
				pp, logins := rotatingPool(t, size, 1, 2, 3, 4, 5)
				pp.NoteServer("h2", probed)
				var last uint64
				for range 50 {
					last = pp.use()
				}
				limit := min(size, maxIdleElsewhere)
				if *logins != min(int(probed), limit) || (last == probed) != (int(probed) <= limit) {
					t.Errorf("size %d, probed %d: %d logins, ending on server %d", size, probed, *logins, last)
				}
			})
		}
	}
}

// TestConnectionsToVanishedStandbys checks that probes that alternate between known servers close no connection.
func TestConnectionsToVanishedStandbys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, logins := rotatingPool(t, 5, 1, 2, 1)
		idle := func() int { return len(pp.Pool.mu.byName["h2"].conns) }
		pp.NoteServer("h2", 1)
		pp.use()
		advance(time.Second)
		if pp.NoteServer("h2", 2); idle() != 0 {
			t.Error("a connection has outlived the move of its address")
		}
		for i := range uint64(10) {
			if pp.NoteServer("h2", 2-i%2); pp.use() != 2-i%2 {
				t.Errorf("round %d did not use the probed server", i)
			}
		}
		if *logins != 3 {
			t.Errorf("%d logins", *logins)
		}
		advance(serverMemory + 1)
		if pp.NoteServer("h2", 1); idle() != 1 {
			t.Errorf("%d connections are left, want only the one to the probed server", idle())
		}
	})
}

// TestBusyConnectionOutlivesTheFirstRotation checks that a probe that reaches a new standby interrupts no work on
// another one, unless the address no longer leads there.
func TestBusyConnectionOutlivesTheFirstRotation(t *testing.T) {
	for _, returns := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			pp, _ := rotatingPool(t, 1, 1)
			pp.NoteServer("h2", 1)
			busy := pp.wantOn(1, testRequest("u")).lc
			defer busy.Close()
			open := func() bool { return busy.Raw.SetDeadline(time.Time{}) == nil }
			advance(time.Second)
			if pp.NoteServer("h2", 2); !open() {
				t.Fatal("the connection was closed at once")
			}
			if advance(moveGrace + 1); returns {
				pp.NoteServer("h2", 1)
			}
			if pp.NoteServer("h2", 2); open() != returns {
				t.Errorf("the probe has returned: %v, the connection is open: %v", returns, open())
			}
		})
	}
}

func TestTermEndsWhenThePrimarysAddressMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pp, _ := rotatingPool(t, 1, 1, 2)
		pp.NoteServer("h1", 1)
		held, waiting := pp.wantPrimary("u"), pp.wantPrimary("u")
		if pp.NoteServer("h1", 1); !held.lc.Term.Valid() {
			t.Fatal("the term has ended although the server is the same")
		}
		if pp.NoteServer("h1", 2); held.lc.Term.Valid() {
			t.Error("the term has outlived its server")
		}
		held.lc.Close()
		synctest.Wait()
		if !waiting.done.Load() || waiting.err != nil || waiting.lc.Started != 2 {
			t.Fatalf("the waiter did not reach the new server: %v", waiting.err)
		}
		waiting.lc.Close()
	})
}
