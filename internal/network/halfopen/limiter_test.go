package halfopen

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

var (
	attacker = netip.MustParseAddr("192.0.2.1")
	honest   = netip.MustParseAddr("198.51.100.1")
)

func TestLimiterEvictsTheOldestOfTheHeaviest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Limits{Max: 3, Timeout: time.Minute})
		var evicted string
		enter := func(name string, addr netip.Addr) *Slot {
			s := l.NewSlot(addr, func(error) { evicted += name })
			if err := l.Enter(t.Context(), s); err != nil {
				t.Fatal(err)
			}
			return s
		}
		waited := func(want time.Duration, f func()) {
			t.Helper()
			began := time.Now()
			f()
			if got := time.Since(began); got != want {
				t.Errorf("waited %v for a slot, want %v", got, want)
			}
		}
		user := enter("u", honest)
		first, second := enter("1", attacker), enter("2", attacker)
		second.Spoke()
		waited(silentFor, func() { enter("3", attacker) })
		if evicted != "1" {
			t.Errorf("evicted %s", evicted)
		}
		first.Spoke() // no effect, because the slot was already evicted
		first.Leave() // no effect either
		waited(silentFor, func() { enter("4", attacker).Spoke() })
		if evicted != "13" {
			t.Errorf("evicted %s", evicted)
		}
		// Connections 2 and 4 have sent a packet, so 2 is evicted only when it is older than evictAfter.
		waited(evictAfter-2*silentFor, func() { enter("5", attacker) })
		if evicted != "132" {
			t.Errorf("evicted %s", evicted)
		}
		user.Leave()
		waited(0, func() { enter("v", honest) })
		if l.Count() != 3 {
			t.Errorf("%d inside, want 3", l.Count())
		}
	})
}

// TestLimiterReplaces checks that a slot with Replaces set evicts another connection, if there is one, even
// below the limit.
func TestLimiterReplaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Limits{Max: 10, Timeout: time.Minute})
		evicted := 0
		for range 3 {
			s := l.NewSlot(honest, func(error) { evicted++ })
			s.Replaces = true
			if err := l.Enter(t.Context(), s); err != nil {
				t.Fatal(err)
			}
		}
		if l.Count() != 1 || evicted != 2 {
			t.Errorf("%d inside, %d evicted", l.Count(), evicted)
		}
	})
}

func TestLimiterWaitsForOneThatLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Limits{Max: 1, Timeout: time.Minute})
		s := l.NewSlot(honest, func(error) { t.Error("evicted") })
		if err := l.Enter(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		s.Spoke()
		time.AfterFunc(evictAfter/2, s.Leave)
		began := time.Now()
		if err := l.Enter(t.Context(), l.NewSlot(honest, nil)); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(began); waited != evictAfter/2 {
			t.Errorf("waited %v", waited)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := l.Enter(ctx, l.NewSlot(honest, nil)); err == nil {
			t.Error("entered after the end")
		}
		if s.Leave(); l.Count() != 1 {
			t.Errorf("%d inside after one left twice", l.Count())
		}
	})
}

// TestLimiterEvictsWhoTakesTooLong checks that each connection's timeout starts when it gets its slot, and
// that a shorter timeout also applies to existing connections.
func TestLimiterEvictsWhoTakesTooLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Limits{Max: 10, Timeout: time.Minute})
		evicted := make(chan string, 10)
		enter := func(name string) *Slot {
			s := l.NewSlot(honest, func(cause error) {
				if !errors.Is(cause, ErrTimeout) {
					t.Errorf("%s is told %v", name, cause)
				}
				evicted <- name
			})
			if err := l.Enter(t.Context(), s); err != nil {
				t.Fatal(err)
			}
			return s
		}
		after := func(d time.Duration, want string) {
			t.Helper()
			advance(d)
			got := ""
			for len(evicted) > 0 {
				got += <-evicted
			}
			if got != want {
				t.Errorf("evicted %q, want %q", got, want)
			}
		}
		enter("1")
		after(20*time.Second, "")
		enter("2").Leave()
		enter("3").Spoke()
		after(40*time.Second-1, "")
		after(1, "1")
		after(20*time.Second, "3")
		enter("4")
		after(time.Second, "")
		l.Resize(Limits{Max: 10, Timeout: 2 * time.Second})
		after(time.Second-1, "")
		after(1, "4")
		if l.Count() != 0 {
			t.Errorf("%d inside, want none", l.Count())
		}
	})
}

func TestNetwork(t *testing.T) {
	for addr, want := range map[string]string{
		"192.0.2.1":        "192.0.2.1/32",
		"::ffff:192.0.2.1": "192.0.2.1/32",
		"2001:db8::1:2":    "2001:db8::/64",
		"fe80::1%eth0":     "fe80::/64",
	} {
		if got := Network(netip.MustParseAddr(addr)); got.String() != want {
			t.Errorf("network(%s) = %s, want %s", addr, got, want)
		}
	}
	if got := Network(netip.Addr{}); got.IsValid() {
		t.Errorf("network of a Unix socket = %s", got)
	}
}

// advance moves the clock of the caller's synctest bubble forward by d, and waits until all timers that were
// due have run. Outside a bubble, it panics instead of sleeping.
func advance(d time.Duration) {
	synctest.Wait()
	<-time.After(d)
	synctest.Wait()
}
