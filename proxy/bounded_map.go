package proxy

import "sync"

// boundedMap holds a value for each of a bounded number of keys. With more keys, any one is dropped for
// each new one, and drop tells those who still have its value to get another.
type boundedMap[K comparable, V any] struct {
	maxKeys  int
	newValue func() *V
	onEvict  func(*V)

	mu struct {
		sync.Mutex
		values map[K]*V
	}
}

// get returns the value of a key, a new one if there is none.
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

// peek returns the value of a key; nil: there is none.
func (r *boundedMap[K, V]) peek(key K) *V {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.values[key]
}
