package consistency

import (
	"strconv"
	"sync"
	"testing"
)

func TestLastWrites(t *testing.T) {
	f := NewLastWrites()
	want := func(user string, mark uint64, ok bool) {
		t.Helper()
		if got, known := f.Lookup(UserDatabase{user, "d"}); known != ok || ok && got != mark {
			t.Errorf("%s: %d, %t, want %d, %t", user, got, known, mark, ok)
		}
	}
	want("a", 0, false)
	first := f.Note(nil, UserDatabase{"a", "d"}, 0) // mark 0: no sample has been requested yet
	want("a", 0, true)
	want("b", 0, false)
	second := f.Note(nil, UserDatabase{"a", "d"}, 7)
	if f.Note(first, UserDatabase{"a", "d"}, 5) != second { // an older mark that is recorded after a newer one
		t.Error("two sessions of a user have last writes of their own")
	}
	want("a", 7, true)
	f.Note(first, UserDatabase{"a", "d"}, 8)
	want("a", 8, true)
}

// TestLastWritesAreBounded checks that an evicted user is recorded again at the next write of a session that
// still holds the old entry.
func TestLastWritesAreBounded(t *testing.T) {
	f := NewLastWrites()
	kept := f.Note(nil, UserDatabase{"kept", "d"}, 1)
	for i := 0; kept.mark.Load() != evictedMark; i++ {
		f.Note(nil, UserDatabase{strconv.Itoa(i), "d"}, 2)
		if n := len(f.mu.values); n > maxLastWrites {
			t.Fatalf("%d users", n)
		}
	}
	if _, ok := f.Lookup(UserDatabase{"kept", "d"}); ok {
		t.Error("not forgotten")
	}
	f.Note(kept, UserDatabase{"kept", "d"}, 3)
	if mark, ok := f.Lookup(UserDatabase{"kept", "d"}); !ok || mark != 3 {
		t.Errorf("%d, %t, want 3", mark, ok)
	}
}

// TestLastWritesOfManySessions checks that the highest mark wins, however concurrent sessions interleave.
func TestLastWritesOfManySessions(t *testing.T) {
	f := NewLastWrites()
	var sessions sync.WaitGroup
	for i := range uint64(8) {
		sessions.Go(func() {
			var at *LastWrite
			for mark := range uint64(1000) {
				at = f.Note(at, UserDatabase{"u", "d"}, mark*8+i)
			}
		})
	}
	sessions.Wait()
	if mark, ok := f.Lookup(UserDatabase{"u", "d"}); !ok || mark != 7999 {
		t.Errorf("%d, %t, want 7999", mark, ok)
	}
}

// BenchmarkLastWrites measures concurrent writes by several sessions of one user, with many writes per
// sampling round.
func BenchmarkLastWrites(b *testing.B) {
	f := NewLastWrites()
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		var at *LastWrite
		for i := uint64(0); pb.Next(); i++ {
			at = f.Note(at, UserDatabase{"user", "d"}, i/64)
		}
	})
}
