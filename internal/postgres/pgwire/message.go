package pgwire

import (
	"errors"
	"fmt"
	"io"
)

// ErrTooLong is wrapped in the error for a message that exceeds the limit passed to ReadMessage.
var ErrTooLong = errors.New("more than")

// ReadMessage reads exactly one message from r into *buf, which grows as needed. body is valid until the next
// call with the same buffer. If the body is longer than limit bytes, the error wraps ErrTooLong.
func ReadMessage(r io.Reader, buf *[]byte, limit int) (typ byte, body []byte, err error) {
	if cap(*buf) < HeaderLen {
		*buf = make([]byte, 1024)
	}
	header := (*buf)[:HeaderLen]
	if _, err := io.ReadFull(r, header); err != nil {
		return 0, nil, err
	}
	typ, n, _, err := Header(header)
	if err != nil {
		return typ, nil, err
	}
	n -= HeaderLen
	if n > limit && IsForkFailure(typ, header[1]) { // A translation into ASCII may consist of question marks.
		return typ, nil, ErrCannotFork
	} else if n > limit {
		return typ, nil, fmt.Errorf("read message %q: %d bytes, %w %d", typ, n, ErrTooLong, limit)
	}
	if cap(*buf) < n {
		*buf = make([]byte, n)
	}
	body = (*buf)[:n]
	if _, err := io.ReadFull(r, body); err != nil {
		return typ, nil, fmt.Errorf("read message %q: %w", typ, unexpectedEOF(err))
	}
	return typ, body, nil
}

// unexpectedEOF converts io.EOF to io.ErrUnexpectedEOF, for a stream that ends inside a message.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
