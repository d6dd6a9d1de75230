package cancel

import (
	"bytes"
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// noTarget is a canceler for an idle session.
type noTarget struct{}

func (noTarget) BeginCancel() (serverConn *pool.LeasedConn, mayCommit bool) { return nil, false }
func (noTarget) CancelWaiting(context.Context) bool                         { return false }

func TestCancelWithoutServer(t *testing.T) {
	r := testCancels(nil)
	key, end := registered(r, 1, false, noTarget{})
	if err := r.Cancel(t.Context(), netip.AddrPort{}, 1, key); err != nil {
		t.Error(err)
	}
	key2, end2 := registered(r, 1, false, noTarget{})
	if err := r.Cancel(t.Context(), netip.AddrPort{}, 1, key2); err != nil {
		t.Error(err)
	}
	end()
	if len(key2) == 0 || r.find(1, key2) == nil || r.find(1, key) != nil {
		t.Error("the end of one session is not that of the one with the same process id")
	}
	end2()
	if len(r.mu.byPID) != 0 {
		t.Errorf("%d process ids left", len(r.mu.byPID))
	}
}

func TestCancelOfAnotherMember(t *testing.T) {
	real := bytes.Repeat([]byte{1}, secretLen32)
	asked := 0
	r := testCancels(func(_ context.Context, pid uint32, secret []byte) bool {
		asked++
		return pid == 7 && bytes.Equal(secret, real)
	})
	key, end := registered(r, 7, true, noTarget{})
	defer end()
	from := netip.MustParseAddrPort("192.0.2.1:1000")
	for _, c := range []struct {
		pid    uint32
		secret []byte
	}{
		{7, key},
		{7, real},
		{8, real},
		{7, make([]byte, secretLen30)},
		{7, nil},
		{7, make([]byte, 5)},
		{7, make([]byte, 9000)}, // no member issues keys of this length
	} {
		if err := r.Cancel(t.Context(), from, c.pid, c.secret); err != nil {
			t.Error(err)
		}
	}
	if asked != 3 {
		t.Errorf("the others were asked %d times, want 3", asked)
	}
	wantOutcomes(t, r, map[string]int{cancelIdle: 1, cancelElsewhere: 1, cancelUnknown: 5, cancelRefused: 0})
}

func TestCancelWithGuessedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		real := bytes.Repeat([]byte{1}, secretLen30)
		guessed := 0
		r := testCancels(func(_ context.Context, _ uint32, secret []byte) bool {
			if bytes.Equal(secret, real) {
				return true
			}
			guessed++
			return false
		})
		key, end := registered(r, 7, false, noTarget{})
		defer end()
		send := func(from string, secret []byte) {
			t.Helper()
			if err := r.Cancel(t.Context(), netip.MustParseAddrPort(from), 7, secret); err != nil {
				t.Error(err)
			}
		}
		flood := func(n int) {
			for i := range n {
				send("[2001:db8::1]:1000", binary.BigEndian.AppendUint32(nil, uint32(i)))
			}
		}
		flood(1000)
		if guessed != unknownKeyBurst {
			t.Errorf("%d unknown keys at once are looked for, want %d", guessed, unknownKeyBurst)
		}
		wantOutcomes(t, r, map[string]int{cancelUnknown: unknownKeyBurst, cancelRefused: 1000 - unknownKeyBurst})
		<-time.After(3 * time.Second)
		flood(1000)
		if want := unknownKeyBurst + 3*unknownKeyRate; guessed != want {
			t.Errorf("%d unknown keys in three seconds are looked for, want %d", guessed, want)
		}
		// Local keys are never refused, and valid keys of other members do not use up the budget.
		send("[2001:db8::2]:1", key) // in the same /64 network
		for range 10 * unknownKeyBurst {
			send("192.0.2.1:1", real)
		}
		wantOutcomes(t, r, map[string]int{cancelIdle: 1, cancelElsewhere: 10 * unknownKeyBurst})
	})
}

// TestValidKeysDuringGuesses checks that valid keys of another member are forwarded, however many arrive at
// once, while guesses from the same address have used up its limit.
func TestValidKeysDuringGuesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, guesses = 4 * unknownKeyBurst, 1000
		other := testCancels(nil)
		r := testCancels(func(ctx context.Context, pid uint32, secret []byte) bool {
			<-time.After(time.Millisecond)
			known, _ := other.CancelLocal(ctx, pid, secret)
			return known
		})
		var requests sync.WaitGroup
		send := func(pid uint32, key []byte) {
			requests.Go(func() { _ = r.Cancel(t.Context(), netip.MustParseAddrPort("192.0.2.1:1"), pid, key) })
		}
		for i := range uint32(guesses) {
			send(7, binary.BigEndian.AppendUint32(nil, i*65537))
		}
		synctest.Wait()
		for pid := range uint32(clients) {
			key, _ := registered(other, pid, pid%2 == 0, noTarget{})
			send(pid, key)
		}
		requests.Wait()
		wantOutcomes(t, r, map[string]int{cancelElsewhere: clients, cancelUnknown: unknownKeyBurst, cancelRefused: guesses - unknownKeyBurst})
	})
}

// TestIssuedKeys checks that a key is recognized only unchanged, with its process ID, and in its own cluster.
func TestIssuedKeys(t *testing.T) {
	ours, theirs, secret := newKeyIssuer([]byte("ours")), newKeyIssuer([]byte("theirs")), make([]byte, secretLen32)
	ours.generate(7, secret)
	if !ours.issued(7, secret) || ours.issued(8, secret) || theirs.issued(7, secret) {
		t.Errorf("the key %x is not bound to its process ID and cluster", secret)
	}
	for i := range secret {
		changed := bytes.Clone(secret)
		if changed[i]++; ours.issued(7, changed) {
			t.Errorf("the key is recognized with byte %d changed", i)
		}
	}
}

func TestCancelLimiterIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newCancelLimiter()
		from := func(i int) netip.Addr {
			return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(i))))
		}
		allowed := 0
		for i := range 10 * maxLimitedNetworks {
			if g.allow(from(i)) {
				allowed++
			}
		}
		if allowed != maxLimitedNetworks+unknownKeyBurst || len(g.mu.byNetwork) != maxLimitedNetworks {
			t.Errorf("%d allowed, %d remembered, want %d and %d", allowed, len(g.mu.byNetwork), maxLimitedNetworks+unknownKeyBurst, maxLimitedNetworks)
		}
		<-time.After(limiterSweepInterval)
		if !g.allow(from(-1)) || len(g.mu.byNetwork) != 1 {
			t.Errorf("%d are remembered that have nothing to be remembered", len(g.mu.byNetwork)-1)
		}
		if g.allow(from(-1)); len(g.mu.byNetwork) != 1 {
			t.Errorf("%d are remembered", len(g.mu.byNetwork))
		}
	})
}

// testCancels returns a registry that passes unknown keys to the function elsewhere.
func testCancels(elsewhere func(ctx context.Context, pid uint32, secret []byte) bool) *Registry {
	log := slog.New(slog.DiscardHandler)
	return NewRegistry(NewSender(nil, nil, log), elsewhere, []byte("secret of the cluster"), log)
}

// registered registers target and returns its cancel key, with a function that unregisters it.
func registered(r *Registry, pid uint32, long bool, target Target) (key []byte, end func()) {
	e := r.Register(pid, long, target, r.main)
	return e.Secret(), func() { r.Unregister(e) }
}

// wantOutcomes checks the values of pgproxy_cancels_total.
func wantOutcomes(t *testing.T, r *Registry, want map[string]int) {
	t.Helper()
	for outcome, n := range want {
		var m dto.Metric
		if err := r.main.Outcomes.WithLabelValues(outcome).Write(&m); err != nil {
			t.Fatal(err)
		}
		if got := m.GetCounter().GetValue(); got != float64(n) {
			t.Errorf("%g cancel requests %s, want %d", got, outcome, n)
		}
	}
}
