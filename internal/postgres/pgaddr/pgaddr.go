// Package pgaddr parses the server addresses in pgproxy's configuration. An address is host:port, where the
// host can be the directory of a Unix socket.
package pgaddr

import (
	"fmt"
	"net"
	"strings"
)

// Address is the parsed address of a server. Host and Port have the same meaning as in libpq, so Host is a
// directory for a Unix socket. Network and Target are the arguments for net.Dial.
type Address struct {
	Host, Port      string
	Network, Target string
}

// Parse splits an address into its parts. It does not validate the host or the port.
func Parse(address string) (Address, error) {
	if strings.HasPrefix(address, "/") {
		i := strings.LastIndexByte(address, ':')
		if i < 0 {
			return Address{}, fmt.Errorf("address %q: no port", address)
		}
		dir, port := address[:i], address[i+1:]
		return Address{Host: dir, Port: port, Network: "unix", Target: dir + "/.s.PGSQL." + port}, nil
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return Address{}, fmt.Errorf("address %q: %w", address, err)
	}
	return Address{Host: host, Port: port, Network: "tcp", Target: address}, nil
}
