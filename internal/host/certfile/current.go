package certfile

import "sync/atomic"

// Current caches a value that is loaded from up to three files, and reloads it when the files change.
type Current[T any] struct {
	cached atomic.Pointer[cachedValue[T]]
}

type cachedValue[T any] struct {
	value  T
	stamps Stamps // state of the files at the last load attempt
}

// Get returns the cached value, calling load first if the files at paths have changed. If load fails, Get
// returns the previous value and does not call load again until the next change. It returns an error only if
// load has never succeeded.
func (c *Current[T]) Get(load func() (T, error), paths ...string) (T, error) {
	old := c.cached.Load()
	now, _ := StampsOf(paths...) // a missing file counts as a change, and load reports it
	if old != nil && now == old.stamps {
		return old.value, nil
	}
	value, err := load()
	if err != nil {
		if old == nil {
			return value, err
		}
		value = old.value // perhaps only some of the files have been replaced so far
	}
	c.cached.Store(&cachedValue[T]{value, now})
	return value, nil
}
