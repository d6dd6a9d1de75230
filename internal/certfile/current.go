package certfile

import "sync/atomic"

// Current keeps what was made of up to three files, and makes it again when they were replaced.
type Current[T any] struct {
	kept atomic.Pointer[kept[T]]
}

type kept[T any] struct {
	value T
	read  Stamps // of the files when they were last read
}

// Get returns what load makes of the files with these names. While it makes nothing of new ones the old value stays, and load is
// asked again after the next change. The error is not nil when the files were never read.
func (c *Current[T]) Get(load func() (T, error), paths ...string) (T, error) {
	old := c.kept.Load()
	now, _ := StampsOf(paths...) // that a file is missing is a change, too, and for load to report
	if old != nil && now == old.read {
		return old.value, nil
	}
	value, err := load()
	if err != nil {
		if old == nil {
			return value, err
		}
		value = old.value // half of a replacement, perhaps
	}
	c.kept.Store(&kept[T]{value, now})
	return value, nil
}
