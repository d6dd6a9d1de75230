package lb

import (
	"maps"
	"sync"
	"weak"
)

// Builtins lets the snapshots of several databases share memory. They share the built-in functions, and
// unmodified copies of a template database share their whole catalog. Builtins holds only weak references.
// The zero value is ready to use and safe for concurrent use.
type Builtins struct {
	byListing sharedValues[builtinFunctions] // keyed by a digest of the server and the row versions
	byContent sharedValues[builtinFunctions]
	catalogs  sharedValues[loadedCatalog]
}

// sharedValues maps digests to immutable values. An entry lasts only as long as its value is referenced
// elsewhere.
type sharedValues[T any] struct {
	mu struct {
		sync.Mutex
		values map[[16]byte]weak.Pointer[T]
		live   int // number of entries after the last purge
	}
}

// get returns the value for key, or nil.
func (s *sharedValues[T]) get(key [16]byte) *T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.values[key].Value()
}

// share returns the value for key. If there is none, it stores and returns the result of build.
func (s *sharedValues[T]) share(key [16]byte, build func() *T) *T {
	if v := s.get(key); v != nil {
		return v
	}
	built := build() // build can take seconds, so the lock is not held
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.mu.values[key].Value(); v != nil {
		return v
	}
	if s.mu.values == nil {
		s.mu.values = make(map[[16]byte]weak.Pointer[T])
	}
	if len(s.mu.values) > 2*s.mu.live {
		maps.DeleteFunc(s.mu.values, func(_ [16]byte, p weak.Pointer[T]) bool { return p.Value() == nil })
		s.mu.live = len(s.mu.values)
	}
	s.mu.values[key] = weak.Make(built)
	return built
}
