package exhaustiontest

import (
	"net"
	"os"
	"syscall"
)

// ErrNoPorts is the error of a dial on a host without a free local port.
var ErrNoPorts error = &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.EADDRNOTAVAIL)}
