package query

import (
	"errors"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Reader reads the columns of a row in order and remembers the first error.
type Reader struct {
	Row []string
	Err error
}

// Fail records err, unless an earlier error is recorded.
func (r *Reader) Fail(err error) {
	if r.Err == nil {
		r.Err = err
	}
}

// Text reads the next column as text. It returns "" for NULL.
func (r *Reader) Text() string {
	if len(r.Row) == 0 {
		r.Fail(errors.New("a column is missing"))
		return ""
	}
	v := r.Row[0]
	r.Row = r.Row[1:]
	return v
}

// Number reads the next column as an unsigned integer. It returns 0 for NULL.
func (r *Reader) Number() uint64 {
	v := r.Text()
	if v == "" {
		return 0
	}
	n, err := strconv.ParseUint(v, 10, 64)
	if err != nil {
		r.Fail(err)
	}
	return n
}

// LSN reads the next column as a WAL position. It returns 0 for NULL.
func (r *Reader) LSN() cluster.LSN {
	v := r.Text()
	if v == "" {
		return 0
	}
	l, err := cluster.ParseLSN(v)
	if err != nil {
		r.Fail(err)
	}
	return l
}
