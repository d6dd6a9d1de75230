package halfopen

import (
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestGuesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guesses
		guesser, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
		took := func(from netip.Addr, n int, right bool) time.Duration {
			began := time.Now()
			for range n {
				if ok, err := g.Try(t.Context(), from, func() bool { return right }); ok != right || err != nil {
					t.Fatal(ok, err)
				}
			}
			return time.Since(began)
		}
		if got := took(guesser, 30, false); got != 20*time.Second {
			t.Errorf("30 wrong passwords took %v", got)
		}
		if got := took(other, 100, true); got != 0 {
			t.Errorf("correct passwords from another address took %v", got)
		}
		if got := took(guesser, 1, true); got != time.Second {
			t.Errorf("a correct password from the same address took %v", got)
		}
		var checked, refused atomic.Int32
		var all sync.WaitGroup
		for range 100 {
			all.Go(func() {
				if _, err := g.Try(t.Context(), other, func() bool { checked.Add(1); return false }); errors.Is(err, ErrTooManyGuesses) {
					refused.Add(1)
				}
			})
		}
		if all.Wait(); checked.Load() != 13 || refused.Load() != 87 {
			t.Errorf("of 100 parallel guesses %d were checked and %d refused", checked.Load(), refused.Load())
		}
		for i := range 2 * maxGuessers {
			g.reserve(Network(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})))
		}
		if n := len(g.mu.until); n > maxGuessers+1 {
			t.Errorf("%d addresses are remembered", n)
		}
	})
}
