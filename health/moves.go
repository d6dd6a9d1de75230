package health

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// A backend's address may lead to different servers over time, or for each connection: it can be a cloud's writer
// or reader endpoint, a Kubernetes service or a load balancer. A server is identified by the start time of its
// postmaster in microseconds, so a restarted server counts as another one.
//
// The prober keeps the connection of its latest login, and all observations describe that server. The sampler
// uses only a connection to the same server, and labels each position with it.

const (
	// moveWindow is how long addresses are expected to move after a sign of a failover. An open connection
	// does not show that a load balancer has moved its address, so each probe logs in during that time.
	moveWindow = 30 * time.Second
	// maxSearchLogins limits the logins with which the sampler looks for the probed server behind an address.
	// If none reaches it, the sampler waits for searchDelay, or until the prober reaches another server.
	maxSearchLogins = 8
	searchDelay     = 10 * time.Second
)

// server returns the ID of the server that responded.
func (f *serverInfo) server() uint64 { return uint64(f.startedAt.UnixMicro()) }

// suggestsFailover reports whether two consecutive probes of a backend show a sign of a failover: a primary has
// failed or lost a standby, or a server is on a new timeline. Without timelines, a new role is such a sign.
func suggestsFailover(before, now lastProbe) bool {
	switch {
	case !before.obs.Ready:
		return false
	case !now.obs.Ready:
		return before.obs.Role == cluster.RolePrimary
	}
	return now.info.timeline > before.info.timeline || now.obs.NoPositions != "" && now.obs.Role != before.obs.Role ||
		now.obs.Role == cluster.RolePrimary && len(now.info.replicas) < len(before.info.replicas)
}

// expectMoves makes each probe log in, for the duration of moveWindow. It leaves out backends with an agent,
// whose addresses are those of their hosts.
func (m *Monitor) expectMoves() {
	if m.cluster == nil {
		return
	}
	probers := *m.probers.Load()
	for _, b := range m.cluster.State().Backends {
		if p := probers[b.Name]; p != nil && b.Agent == "" {
			p.mu.Lock()
			p.mu.movesUntil = time.Now().Add(moveWindow)
			p.mu.Unlock()
		}
	}
}

// follow makes the sampler use only connections to the given server for a backend. If that is a change, it
// discards the backend's position.
func (s *Sampler) follow(backend string, server uint64) {
	for _, a := range *s.readers.Load() {
		if a.name == backend && a.probed.Swap(server) != server {
			s.invalidate(backend)
		}
	}
}

var errOtherServer = errors.New("the address does not lead to the server that was probed")

// connectToProbed returns a connection to the server that the prober has reached, and that server's ID. Before
// the first successful probe, it accepts any server and returns the ID 0.
func (a *positionReader) connectToProbed(ctx context.Context) (*pgconn.PgConn, uint64, error) {
	want := a.probed.Load()
	if want == a.missed && time.Since(a.missedAt) < searchDelay {
		return nil, 0, errReconnectBackoff
	}
	// Keep the wrong connections open until the end, because a load balancer may choose the server with the
	// fewest connections.
	var wrong []*pgconn.PgConn
	defer func() {
		for _, conn := range wrong {
			pgprobe.Disconnect(conn)
		}
	}()
	for range maxSearchLogins {
		conn, err := a.connect(ctx)
		if err != nil || want == 0 {
			return conn, 0, err
		}
		result := conn.ExecParams(ctx, "SELECT "+startedSQL, nil, nil, nil, nil).Read()
		if result.Err != nil {
			pgprobe.Disconnect(conn)
			return nil, 0, fmt.Errorf("identify the server: %w", result.Err)
		}
		if len(result.Rows) == 1 && (&row{values: result.Rows[0]}).uint(64) == want {
			return conn, want, nil
		}
		wrong = append(wrong, conn)
	}
	a.missed, a.missedAt = want, time.Now()
	return nil, 0, errOtherServer
}
