// Package exhaustion recognizes errors that occur because the local host has run out of resources. Such an
// error is no evidence about the server, host or file that the caller was checking.
package exhaustion

import (
	"errors"
	"net"
	"strings"
	"syscall"
)

// kinds lists the errors for running out of file descriptors or kernel memory.
var kinds = []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS}

// Caused reports whether err was caused by a local shortage of file descriptors or memory.
func Caused(err error) bool {
	lookup, ok := errors.AsType[*net.DNSError](err) // a DNSError contains the socket error only as text
	for _, kind := range kinds {
		if errors.Is(err, kind) || ok && strings.HasSuffix(lookup.Err, kind.Error()) {
			return true
		}
	}
	return false
}
