// Package steps counts the work of code that test/work has instrumented. No program links it.
package steps

// Count is the number of steps so far. The instrumented code runs on one goroutine.
var Count int64

// Slice counts a pass over s and returns s.
func Slice[S ~[]E, E any](s S) S {
	Count += int64(len(s))
	return s
}

// Text counts a search in s, which compares several bytes in one step, and returns s.
func Text[T ~string | ~[]byte](s T) T {
	Count += int64(len(s) / 8)
	return s
}
