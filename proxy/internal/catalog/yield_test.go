package catalog

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestYield checks that a database counts as having no event trigger until its listener has returned.
func TestYield(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchTest(t)
		a, b := w.use("a"), w.use("b")
		check := func(when string, want [2]Trust, notices int) {
			t.Helper()
			synctest.Wait()
			if got := [2]Trust{a.Current().Trust, b.Current().Trust}; got != want || len(w.Notices()) != notices {
				t.Errorf("%s: trust %v and notices %q, want %v and %d notices", when, got, w.Notices(), want, notices)
			}
		}
		w.Yield("a")
		check("a is full", [2]Trust{TrustUnwatched, TrustProven}, 1)
		w.Yield("")
		advance(yieldTime - time.Second)
		check("the server is full", [2]Trust{TrustUnwatched, TrustUnwatched}, 2)
		advance(watchCheckInterval + 2*time.Second)
		check("afterwards", [2]Trust{TrustProven, TrustProven}, 0)
	})
}
