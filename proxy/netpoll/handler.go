package netpoll

import (
	"errors"

	"golang.org/x/sys/unix"
)

// BufferLen is the size of a loop's buffer, in bytes.
const BufferLen = 128 << 10

// Handler receives the events of a connection. Its methods run on the goroutine of the connection's loop.
type Handler interface {
	// Readable is called when data, EOF or an error can be read, and also after the connection was closed
	// locally. It should read once. If it returns true and more data may be available, it is called again in
	// the next iteration. If it returns false, it is not called for the remaining data until Conn.Resume.
	Readable(l *Loop) (again bool)
	// Writable is called when the connection can accept data again after a partial write.
	Writable(l *Loop)
}

// Task is work that runs on the goroutine of a loop, which calls its Turn method.
type Task interface {
	Turn(l *Loop)
}

// ErrWouldBlock means that there is currently nothing to read or accept. crypto/tls treats it as a temporary
// error.
const ErrWouldBlock = unix.EAGAIN

// ErrClosed means that the connection was closed locally.
var ErrClosed = errors.New("netpoll: the connection is closed")
