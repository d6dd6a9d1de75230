package consistency

import "sync"

// boundedMap is a concurrent map with at most maxKeys entries. When it is full, each new key evicts an
// arbitrary entry. onEvict marks the evicted value, so that code that still holds a pointer to it knows to
// look the key up again.
type boundedMap[K comparable, V any] struct {
	maxKeys  int
	newValue func() *V
	onEvict  func(*V)

	mu struct {
		sync.Mutex
		values map[K]*V
	}
}

// get returns the value for key, creating it if necessary.
func (r *boundedMap[K, V]) get(key K) *V {
	r.mu.Lock()
	defer r.mu.Unlock()
	if v := r.mu.values[key]; v != nil {
		return v
	}
	if r.mu.values == nil {
		r.mu.values = make(map[K]*V)
	}
	if len(r.mu.values) >= r.maxKeys {
		for k, old := range r.mu.values {
			r.onEvict(old)
			delete(r.mu.values, k)
			break
		}
	}
	v := r.newValue()
	r.mu.values[key] = v
	return v
}

// peek returns the value for key, or nil if there is none.
func (r *boundedMap[K, V]) peek(key K) *V {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.values[key]
}
