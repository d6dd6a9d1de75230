package pcp

import (
	"net"

	"golang.org/x/sys/unix"
)

// peerUID returns the user ID that the client of a Unix socket had when it connected (unix(7), SO_PEERCRED).
func peerUID(conn net.Conn) (uid int, ok bool) {
	uc, ok := conn.(*net.UnixConn)
	if !ok {
		return 0, false
	}
	rc, err := uc.SyscallConn()
	if err != nil {
		return 0, false
	}
	var cred *unix.Ucred
	var credErr error
	err = rc.Control(func(fd uintptr) {
		cred, credErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err != nil || credErr != nil {
		return 0, false
	}
	return int(cred.Uid), true
}
