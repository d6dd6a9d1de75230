package exhaustion

import (
	"errors"
	"math"
	"os"
	"syscall"
)

// DescriptorsText describes the errors that Caused recognizes.
const DescriptorsText = "this member is short of file descriptors or memory"

// Descriptors is the budget for a process's file descriptors, as its limit on open files. A member that runs out of
// them cannot probe or control a server, renew its lease or hold a virtual IP. Clients therefore leave three shares
// alone: one for the server connections that admitted clients need, one for the other ports, and one for the rest of pgproxy.
type Descriptors int

const (
	// maxReserve caps the shares of the server connections and of the rest. A member that also runs an agent needs a few
	// dozen descriptors for its own work.
	maxReserve = 200
	// ports is the number of listeners that share ForPort: the members' port, the status port, the operator API's port and
	// socket, and the port for pgpool-II's tools.
	ports = 5
	// maxPerPort caps the share of each of them.
	maxPerPort = 400
)

// DescriptorBudget reads RLIMIT_NOFILE. Do not keep the result, because an operator can change the limit at any time with prlimit.
func DescriptorBudget() Descriptors {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32 // getrlimit does not fail for the calling process
	}
	return Descriptors(min(limit.Cur, math.MaxInt32))
}

func (d Descriptors) reserve() int { return min(int(d)/8, maxReserve) }

// ForPort returns the number of connections that each listener other than the clients' may keep open.
func (d Descriptors) ForPort() int { return min(int(d)/8/ports, maxPerPort) }

// ForServers returns the number of client and server sockets above which no new server connection is opened.
func (d Descriptors) ForServers() int { return int(d) - d.reserve() - ports*d.ForPort() }

// ForClients returns the number of client and server sockets above which new clients are refused.
func (d Descriptors) ForClients() int { return d.ForServers() - d.reserve() }

// NoDescriptors reports whether the process cannot open a file now.
func NoDescriptors() bool {
	fd, err := syscall.Open(os.DevNull, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err == nil {
		syscall.Close(fd)
	}
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
