package pgtest

import (
	"fmt"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Port is a TCP port on 127.0.0.1 that the kernel gives to no other socket until it is released. A server can listen
// on it, also again after a restart, if it sets SO_REUSEADDR as all servers do. While none does, clients are refused.
type Port struct {
	Number int
	socket *os.File
}

// ReservePort binds a socket to a free port and keeps it. The socket never listens: a child process has a copy of it
// until it executes its program, and a listening copy would keep the server out.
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

// bindAndShare allows sharing only after the bind, which therefore takes a port that no other socket has.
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

// Address returns 127.0.0.1:number.
func (p *Port) Address() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Number)) }

// Release gives the port back.
func (p *Port) Release() { p.socket.Close() }
