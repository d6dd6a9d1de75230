package pgtest

import (
	"fmt"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Port is a reserved TCP port on 127.0.0.1, which the kernel assigns to no other socket until Release. A
// server that sets SO_REUSEADDR, as servers usually do, can listen on it, even after a restart. While no
// server is listening, connections are refused.
type Port struct {
	Number int
	socket *os.File
}

// ReservePort reserves a free port by binding a socket to it. The socket never listens, because a child
// process has a copy of it until exec, and a listening copy would prevent the server from binding.
func ReservePort() (*Port, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("reserve port: %w", err)
	}
	p := &Port{socket: os.NewFile(uintptr(fd), "port")}
	if p.Number, err = bindAndShare(fd); err != nil {
		p.Release()
		return nil, fmt.Errorf("reserve port: %w", err)
	}
	return p, nil
}

// bindAndShare binds fd to a free port and then sets SO_REUSEADDR. In this order, the kernel chooses a port
// that no other socket uses.
func bindAndShare(fd int) (port int, err error) {
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return 0, err
	}
	bound, err := unix.Getsockname(fd)
	if err != nil {
		return 0, err
	}
	return bound.(*unix.SockaddrInet4).Port, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
}

// Address returns the port's address as host:port.
func (p *Port) Address() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Number)) }

// Release ends the reservation.
func (p *Port) Release() { p.socket.Close() }
