package proxy

import (
	"context"
	"math"
	"syscall"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/exhaustion"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// descriptors shares out the file descriptors of this process. Without one nobody could probe a server, control it, renew a
// lease or hold a virtual address. So clients leave two parts of reserve: one for connections to servers, which
// they wait for, and one that neither they nor these connections get.
type descriptors struct {
	limit   int
	reserve int // each part
}

// mostReserved bounds descriptors.reserve. A member with an agent takes some dozens for itself.
const maxReserve = 200

// allDescriptors reads the limit of this process, which an operator may change at any time (prlimit).
func descriptorBudget() descriptors {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return descriptors{limit: math.MaxInt32} // there is no such error for this process
	}
	most := int(min(limit.Cur, math.MaxInt32))
	return descriptors{limit: most, reserve: min(most/8, maxReserve)}
}

// forClients returns how many sockets of clients and of their connections to servers there may be before no further client gets in.
func (d descriptors) forClients() int { return d.limit - 2*d.reserve }

// forServers is forClients for a further connection to a server.
func (d descriptors) forServers() int { return d.limit - d.reserve }

// sockets counts those of authenticated clients and of their connections to servers.
func (s *Server) sockets() int {
	return int(s.clients.Load()+s.sessions.consoles.admitted.Load()) + s.pools.Open()
}

// crowded reports that a further client may only come in the place of one that has not authenticated yet. It is
// called for each client that is accepted.
func (s *Server) descriptorsLow() bool {
	most := descriptorBudget().forClients()
	s.clientSockets.Store(int64(most))
	return s.sockets()+s.admitter.Starting() >= most
}

// errFewDescriptors is for a client that has authenticated, and would take of the reserve.
var errFewDescriptors = &pgError{
	Code: pgerrcode.TooManyConnections, Message: "pgproxy: sorry, too many clients already: few file descriptors are left",
}

// connectFunc is pool.Deps.Connect.
type connectFunc = func(context.Context, cluster.Backend, *pool.PrimaryTerm, *pool.Request) (*pool.BackendConn, error)

// withinDescriptors has connect fail as on a server that is full where too few descriptors are left: so clients wait for the
// connections that there are, and nobody takes the server for lost.
func (s *Server) limitDescriptors(connect connectFunc) connectFunc {
	return func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
		if s.sockets()+s.admitter.Starting() > descriptorBudget().forServers() { // the one to be opened is counted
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
