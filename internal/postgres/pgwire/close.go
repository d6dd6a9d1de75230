package pgwire

import (
	"io"
	"time"
)

// CloseSession sends Terminate on a server connection and closes it. Terminate keeps the server from logging
// an unexpected disconnect. until is the deadline for the write.
func CloseSession(conn interface {
	io.WriteCloser
	SetWriteDeadline(t time.Time) error
}, until time.Time,
) {
	_ = conn.SetWriteDeadline(until)
	_, _ = conn.Write(AppendEmpty(nil, Terminate))
	_ = conn.Close()
}
