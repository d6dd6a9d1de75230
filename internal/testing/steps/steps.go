// Package steps counts the steps executed by code that test/work has instrumented. No released binary links
// it.
package steps

// Count is the number of steps so far. It needs no lock, because the instrumented code runs on one goroutine.
var Count int64

// Slice adds one step for each element of s, and returns s.
func Slice[S ~[]E, E any](s S) S {
	Count += int64(len(s))
	return s
}

// Text adds one step for every 8 bytes of s, because string searches compare several bytes at a time. It
// returns s.
func Text[T ~string | ~[]byte](s T) T {
	Count += int64(len(s) / 8)
	return s
}
