package proxy

import (
	"context"
	"math"
	"syscall"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// descriptors is the budget for this process's file descriptors. A member that runs out of them cannot probe
// or control a server, renew its lease or hold a virtual IP. To prevent that, two reserves are kept from
// clients: one for the server connections that admitted clients need, and one for the rest of pgproxy.
type descriptors struct {
	limit   int
	reserve int // size of each of the two reserves
}

// maxReserve caps the size of each reserve of file descriptors. A member that also runs an agent needs a few
// dozen descriptors for its own work.
const maxReserve = 200

// descriptorBudget computes the budget from RLIMIT_NOFILE. It reads the limit on every call, because an
// operator can change it at any time with prlimit.
func descriptorBudget() descriptors {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return descriptors{limit: math.MaxInt32} // getrlimit does not fail for the calling process
	}
	most := int(min(limit.Cur, math.MaxInt32))
	return descriptors{limit: most, reserve: min(most/8, maxReserve)}
}

// forClients returns the number of client and server sockets above which new clients are refused.
func (d descriptors) forClients() int { return d.limit - 2*d.reserve }

// forServers returns the number of client and server sockets above which no new server connection is opened.
func (d descriptors) forServers() int { return d.limit - d.reserve }

// sockets returns the number of authenticated clients plus the number of pooled server connections.
func (s *Server) sockets() int {
	n := int(s.clients.Load() + s.consoles.admitted.Load())
	for _, u := range s.upstreams() {
		n += u.cluster.Pools.Open()
	}
	return n
}

// descriptorsLow reports whether file descriptors are so scarce that accepting a new client requires evicting
// one that has not authenticated yet. It is called for each accepted connection, and also refreshes the
// cached socket limit, s.clientSockets.
func (s *Server) descriptorsLow() bool {
	most := descriptorBudget().forClients()
	s.clientSockets.Store(int64(most))
	return s.sockets()+s.admitter.Starting() >= most
}

// errFewDescriptors is sent to an authenticated client whose session would use reserved file descriptors.
var errFewDescriptors = &pgError{
	Code: pgerrcode.TooManyConnections, Message: "pgproxy: sorry, too many clients already: too few file descriptors are left",
}

// connectFunc is the type of pool.Deps.Connect.
type connectFunc = func(context.Context, cluster.Backend, *pool.PrimaryTerm, *pool.Request) (*pool.BackendConn, error)

// limitDescriptors wraps connect so that a shortage of file descriptors looks like a server's "too many
// connections" error. Clients then wait for the existing connections, and the server is not mistaken for
// down.
func (s *Server) limitDescriptors(connect connectFunc) connectFunc {
	return func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
		// the count includes the connection that is about to be opened
		if s.sockets()+s.admitter.Starting() > descriptorBudget().forServers() {
			return nil, errNoDescriptor(b.Name)
		}
		conn, err := connect(ctx, b, t, r)
		if exhaustion.Caused(err) {
			return nil, errNoDescriptor(b.Name)
		}
		return conn, err
	}
}

func errNoDescriptor(backend string) error {
	e := pgError{Code: pgerrcode.TooManyConnections, Message: "pgproxy: too few file descriptors are left for a connection to a server"}
	return &pgwire.ServerError{Backend: backend, Raw: e.Encode(pgwire.SeverityFatal), Code: e.Code, Message: e.Message}
}
