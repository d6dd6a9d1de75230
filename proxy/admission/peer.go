package admission

import (
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/host/osuser"
)

// peerUser returns the name of the operating system user at the other end of a Unix socket (unix(7),
// SO_PEERCRED). It returns "" if the user cannot be determined.
func peerUser(socket controller) string {
	var cred *unix.Ucred
	err := control(socket, func(fd int) (err error) {
		cred, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		return err
	})
	if err != nil {
		return ""
	}
	return osuser.Name(cred.Uid)
}
