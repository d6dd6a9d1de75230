package upstream

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// serverOf returns the start time of the server that a probe has reached, in the form of
// pool.BackendConn.Started. It returns 0 if the probe failed.
func serverOf(o *cluster.Observation) uint64 {
	if !o.Ready || o.PostmasterAt.IsZero() {
		return 0
	}
	return uint64(o.PostmasterAt.UnixMicro())
}

// mayMove reports whether the address of b may lead to different servers. The address of a backend with an agent
// is that of its host.
func mayMove(b *cluster.Backend) bool { return b != nil && b.Agent == "" }

// otherServerError means that an address has led to an unexpected server. It is a net.Error, so that the pool
// paces further attempts as it does for an unreachable server.
type otherServerError string

func (e otherServerError) Error() string { return "the address leads to " + string(e) }
func (otherServerError) Timeout() bool   { return false }
func (otherServerError) Temporary() bool { return true }

// checkServer returns an error if a new connection to b has reached a server that must not be used. t is nil if b
// counts as a standby. If the last probe has reached the same server, checkServer sends no query and no probe.
//
//  1. The server must belong to the cluster, and a primary must not be on an older timeline.
//  2. A standby's address must not lead to a primary, unless the probed standby has just been promoted.
//  3. The primary's address must lead to the server that the probes reach, if they reach one.
func (c *Cluster) checkServer(ctx context.Context, b cluster.Backend, t backend.Term, s backend.Server) error {
	if !mayMove(&b) || t != nil && s.InRecovery { // the connector itself refuses a demoted primary
		return nil
	}
	o := c.Observations()[b.Name]
	differs := func() bool { return serverOf(&o) != 0 && serverOf(&o) != s.Started }
	if t != nil && differs() {
		c.StillRunning(ctx, b.Name, s.Started) // makes the probe log in again
		o = c.Observations()[b.Name]
	}
	if !s.InRecovery && (differs() || t == nil && serverOf(&o) == 0) {
		return otherServerError("a primary that the last probe did not reach")
	}
	if err := c.checkOrigin(ctx, s, &o); err != nil || t == nil {
		return err
	}
	if c.Pools.NoteServer(b.Name, s.Started) {
		return pool.ErrNoLease // the term of this connection has ended
	}
	return nil
}

// checkOrigin applies rule 1 of checkServer. It does not wait for the leader, which needs a moment to act on the
// probe o.
func (c *Cluster) checkOrigin(ctx context.Context, s backend.Server, o *cluster.Observation) (err error) {
	state := c.State()
	if state.SystemID == 0 {
		return nil
	}
	var origin backend.Origin
	if serverOf(o) != s.Started {
		if origin, err = s.Origin(ctx); err != nil {
			return err
		}
	} else if origin.SystemID = o.SystemID; o.Role == cluster.RolePrimary {
		origin.Timeline = o.Timeline
	}
	switch {
	case origin.SystemID == 0 && s.InRecovery:
		return otherServerError("a standby that was not probed, and the role may not call pg_control_system")
	case origin.SystemID != 0 && origin.SystemID != state.SystemID:
		return otherServerError("a server of another cluster")
	case origin.Timeline != 0 && origin.Timeline < state.Timeline:
		return otherServerError("a primary on an older timeline")
	}
	return nil
}

// PrimaryReplaced drops cached facts that may not hold on a new primary. otherSystem is true if that server has
// another system identifier, so that no fact about the old one is valid.
func (c *Cluster) PrimaryReplaced(otherSystem bool) {
	c.Connector.AccountsChanged()
	if !otherSystem {
		return
	}
	c.Connector.ForgetAccounts()
	c.Verifiers.Forget()
	for _, d := range c.Databases() {
		d.Catalog.Invalidate(true)
	}
}
