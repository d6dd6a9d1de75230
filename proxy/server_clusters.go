package proxy

import (
	"context"
	"slices"
	"strings"
)

// AddCluster creates a further cluster, to which routes can send clients while its Run method is running. It reads
// the files that the configuration names, but opens no connections. The metrics of the cluster are registered
// with deps.Registerer.
func (s *Server) AddCluster(name string, cfg Config, deps Deps) (*Upstream, error) {
	return s.newUpstream(name, cfg, deps)
}

// Run serves the cluster's clients until ctx is canceled or the Server stops. It then gives busy sessions
// listen.drain to become idle, closes the remaining sessions and all server connections, and returns nil. It must
// be called at most once, and only for a cluster from AddCluster.
func (u *Upstream) Run(ctx context.Context) error {
	s := u.server
	if !s.attach(u) {
		return nil
	}
	defer s.detach(u)
	close(u.reachable)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(s.accepting, stop)()
	u.serve(ctx)
	return nil
}

// Reachable returns a channel that is closed when Run has made the cluster available to routes.
func (u *Upstream) Reachable() <-chan struct{} { return u.reachable }

// attach makes u reachable by routes. It returns false if the Server has stopped.
func (s *Server) attach(u *Upstream) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.accepting.Err() != nil {
		return false
	}
	u.cluster.Pools.ConfigureRoutes(s.routes.Load().table.Pools())
	all := append(slices.Clone(s.upstreams()), u)
	slices.SortStableFunc(all[1:], func(a, b *Upstream) int { return strings.Compare(a.name, b.name) })
	s.attached.Store(&all)
	s.mu.running.Add(1)
	return true
}

func (s *Server) detach(u *Upstream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(s.upstreams()), func(other *Upstream) bool { return other == u })
	s.attached.Store(&all)
	s.mu.running.Done()
}

// awaitDetached blocks until all clusters from AddCluster have stopped. s.accepting must have been canceled.
func (s *Server) awaitDetached() {
	s.mu.Lock()
	running := &s.mu.running // no call of attach succeeds after this lock is released
	s.mu.Unlock()
	running.Wait()
}

// upstreams returns main, followed by the running clusters in the order of their names. It includes clusters that
// are ending their sessions. The caller must not change the slice.
func (s *Server) upstreams() []*Upstream { return *s.attached.Load() }

// clusters is like upstreams, but omits main if it has no servers.
func (s *Server) clusters() []*Upstream {
	if s.cfg.Load().NoMain {
		return s.upstreams()[1:]
	}
	return s.upstreams()
}

// upstreamNamed returns the cluster with the given name, or nil if it is not running. While a cluster is being
// replaced, it returns the newer one.
func (s *Server) upstreamNamed(name string) *Upstream {
	for _, u := range slices.Backward(s.upstreams()) {
		if u.name == name {
			return u
		}
	}
	return nil
}

// allSessions returns the sessions of all clusters.
func (s *Server) allSessions() (all []*clientSession) {
	for _, u := range s.upstreams() {
		all = append(all, u.all()...)
	}
	return all
}

// hasRoomFor reports whether listen.max_clients allows total clients, of which u would have one more than now.
// The last tenth is open only to clusters below an equal share, so that clients who pile up in front of a dead
// cluster cannot lock out those of the others.
func (s *Server) hasRoomFor(u *Upstream, total int64) bool {
	limit, clusters := int64(s.cfg.Load().Listen.MaxClients), int64(len(s.clusters()))
	return total <= limit && (clusters <= 1 || total <= limit-max(limit/10, 1) || u.clients.Load()*clusters < limit)
}
