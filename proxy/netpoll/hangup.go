package netpoll

import "golang.org/x/sys/unix"

// Ended reports whether the loop has seen the peer's FIN or an error. Data may still be unread. It makes no system call.
func (c *Conn) Ended() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.ended
}

// grownBuffer is twice the largest send buffer that Linux gives a peer by default, in bytes. The kernel limits it to half
// the maximum of net.ipv4.tcp_rmem.
const grownBuffer = 8 << 20

// GrowReceiveBuffer lets the kernel accept about grownBuffer bytes while the connection is not read.
// It acts at most once, and only if the socket may have unread data.
func (c *Conn) GrowReceiveBuffer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.grown || !c.mu.readable || c.mu.fd < 0 {
		return
	}
	c.mu.grown = true
	// Linux grows the buffer to fit the low-water mark (tcp_set_rcvlowat). SO_RCVBUF has a far lower limit, and would
	// switch automatic tuning off. The calls fail only for a bad descriptor.
	_ = unix.SetsockoptInt(c.mu.fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, grownBuffer)
	_ = unix.SetsockoptInt(c.mu.fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1)
	_, _ = c.peek() // a read announces the larger window
}
