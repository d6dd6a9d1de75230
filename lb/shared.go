package lb

import (
	"maps"
	"sync"
	"weak"
)

// Builtins lets the snapshots of several databases share memory: PostgreSQL's own functions, and the whole catalog of
// databases that are still equal copies of one template. It keeps nothing alive that no snapshot uses. The zero value is
// ready, and safe for concurrent use.
type Builtins struct {
	byListing sharedValues[builtinFunctions] // by the server and the versions of the rows
	byContent sharedValues[builtinFunctions]
	readings  sharedValues[reading]
}

// sharedValues finds immutable values by a digest, for as long as they are in use elsewhere.
type sharedValues[T any] struct {
	mu struct {
		sync.Mutex
		values map[[16]byte]weak.Pointer[T]
		live   int // entries after the last purge
	}
}

// get returns the value with that digest, or nil.
func (s *sharedValues[T]) get(key [16]byte) *T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.values[key].Value()
}

// share returns the value with that digest. If there is none, it adds the result of build.
func (s *sharedValues[T]) share(key [16]byte, build func() *T) *T {
	if v := s.get(key); v != nil {
		return v
	}
	built := build() // it can take seconds, so the lock is not held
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
