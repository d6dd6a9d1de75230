// Package netpoll provides event loops for non-blocking sockets. Each Loop is one goroutine that waits in
// epoll(7) for all its connections and calls their handlers. Reads and writes never block, and handling an
// event does not allocate.
//
// A connection is registered once, edge-triggered. If it has more data than one read returns, it is served
// again after all other connections, so a heavy sender cannot starve light ones. If several connections are
// readable, the loop reads the first 4 KB from each before it calls their handlers. Likewise, SendAll writes
// to several connections in one batch. With io_uring, each batch is one system call that does not wait for
// data and leaves no operation in flight. EPOLLOUT is requested only after a partial write.
//
// The package does not interpret the bytes. Like the rest of pgproxy, it works only on Linux.
//
// # Goroutines
//
// Loop.Run is the only goroutine. It owns the loop's buffer and calls the handlers one at a time. It is woken
// by epoll or by Post, and ends when its context is canceled.
//
// Any goroutine may read, write and close a Conn. The Conn's mutex is held during the system call. Close
// therefore returns only when no other call is in progress and the descriptor is closed.
package netpoll
