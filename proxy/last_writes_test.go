package proxy

import (
	"strconv"
	"sync"
	"testing"
)

func TestLastWrites(t *testing.T) {
	f := newLastWrites()
	want := func(user string, mark uint64, ok bool) {
		t.Helper()
		if got, known := f.lookup(userDatabase{user, "d"}); known != ok || ok && got != mark {
			t.Errorf("%s: %d, %t, want %d, %t", user, got, known, mark, ok)
		}
	}
	want("a", 0, false)
	first := f.note(nil, userDatabase{"a", "d"}, 0) // mark 0: no sample has been requested yet
	want("a", 0, true)
	want("b", 0, false)
	second := f.note(nil, userDatabase{"a", "d"}, 7)
	if f.note(first, userDatabase{"a", "d"}, 5) != second { // an older mark that is recorded after a newer one
		t.Error("two sessions of a user have last writes of their own")
	}
	want("a", 7, true)
	f.note(first, userDatabase{"a", "d"}, 8)
	want("a", 8, true)
}

// TestLastWritesAreBounded checks that an evicted user is recorded again at the next write of a session that
// still holds the old entry.
func TestLastWritesAreBounded(t *testing.T) {
	f := newLastWrites()
	kept := f.note(nil, userDatabase{"kept", "d"}, 1)
	for i := 0; kept.mark.Load() != evictedMark; i++ {
		f.note(nil, userDatabase{strconv.Itoa(i), "d"}, 2)
		if n := len(f.mu.values); n > maxLastWrites {
			t.Fatalf("%d users", n)
		}
	}
	if _, ok := f.lookup(userDatabase{"kept", "d"}); ok {
		t.Error("not forgotten")
	}
	f.note(kept, userDatabase{"kept", "d"}, 3)
	if mark, ok := f.lookup(userDatabase{"kept", "d"}); !ok || mark != 3 {
		t.Errorf("%d, %t, want 3", mark, ok)
	}
}

// TestLastWritesOfManySessions checks that the highest mark wins, however concurrent sessions interleave.
func TestLastWritesOfManySessions(t *testing.T) {
	f := newLastWrites()
	var sessions sync.WaitGroup
	for i := range uint64(8) {
		sessions.Go(func() {
			var at *userLastWrite
			for mark := range uint64(1000) {
				at = f.note(at, userDatabase{"u", "d"}, mark*8+i)
			}
		})
	}
	sessions.Wait()
	if mark, ok := f.lookup(userDatabase{"u", "d"}); !ok || mark != 7999 {
		t.Errorf("%d, %t, want 7999", mark, ok)
	}
}

// BenchmarkLastWrites measures concurrent writes by several sessions of one user, with many writes per
// sampling round.
func BenchmarkLastWrites(b *testing.B) {
	f := newLastWrites()
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		var at *userLastWrite
		for i := uint64(0); pb.Next(); i++ {
			at = f.note(at, userDatabase{"user", "d"}, i/64)
		}
	})
}
