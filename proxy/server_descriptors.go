package proxy

import (
	"context"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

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
	most := exhaustion.DescriptorBudget().ForClients()
	s.clientSockets.Store(int64(most))
	return s.sockets()+s.admitter.Starting() >= most
}

// FewDescriptors reports whether the sessions use so many file descriptors that new clients are refused.
func (s *Server) FewDescriptors() bool {
	return s.sockets() >= exhaustion.DescriptorBudget().ForClients()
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
		if s.sockets()+s.admitter.Starting() > exhaustion.DescriptorBudget().ForServers() {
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
