package proxy

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
)

// routes is the immutable routing configuration of a Server.
type routes struct {
	table           *route.Table
	refusesUnrouted bool
	// replaced lists the earlier configurations whose sessions may still run at a destination that has changed.
	// settled is closed when all those sessions have ended. Both are nil before the first reload.
	replaced []*routes
	settled  chan struct{}
	// drains has a channel for each origin of such sessions, which is closed when they have ended. The map is complete,
	// and may be read, once listed is closed.
	drains map[origin]chan struct{}
	listed chan struct{}
}

// origin is a route of an earlier configuration, and one database to which it led.
type origin struct {
	route    *route.Route
	database string
}

func originOf(r *route.Route, l route.Login) origin { return origin{r, destinationOf(r, l).DBName} }

// mainRoute applies to the clients that no route matches, unless they are refused.
var mainRoute = &route.Route{Destination: route.Destination{Cluster: MainCluster}}

// find returns the route of a login, or nil if the login is refused.
func (r *routes) find(l route.Login) *route.Route {
	switch found := r.table.Find(l); {
	case found == nil && !r.refusesUnrouted:
		return mainRoute
	case found == nil || found.Refuse:
		return nil
	default:
		return found
	}
}

// destinationOf returns the destination of a login on route r, with the client's names filled in. It returns the
// zero value if r is nil.
func destinationOf(r *route.Route, l route.Login) (to route.Destination) {
	if r == nil {
		return to
	}
	to = r.Destination
	to.Role = cmp.Or(to.Role, l.User)
	if to.DBName == "" || l.Database == "" { // physical replication has no database
		to.DBName = l.Database
	}
	return to
}

// follow returns the route that login l has now, and reports whether it has the same destination as was.
func (r *routes) follow(was *route.Route, l route.Login) (now *route.Route, same bool) {
	now = r.find(l)
	return now, now == was || destinationOf(now, l) == destinationOf(was, l)
}

// pendingDrain returns nil unless sessions of the login's previous route may still be running in another database or
// cluster. A new session then has to wait for the channel and ask again, because the application would otherwise write
// to both.
func (r *routes) pendingDrain(l route.Login) <-chan struct{} {
	if len(r.replaced) == 0 || isClosed(r.settled) {
		return nil
	}
	now := destinationOf(r.find(l), l)
	for _, old := range r.replaced {
		from := old.find(l)
		if was := destinationOf(from, l); was.Cluster == "" || was.Cluster == now.Cluster && was.DBName == now.DBName {
			continue
		}
		if !isClosed(r.listed) {
			return r.listed
		}
		if ended := r.drains[originOf(from, l)]; ended != nil && !isClosed(ended) {
			return ended
		}
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitMoved blocks while sessions of the same login are ending at the previous destination of its route. That
// takes at most listen.drain.
func (s *Server) awaitMoved(ctx context.Context, l route.Login) error {
	for drain := s.routes.Load().pendingDrain(l); drain != nil; drain = s.routes.Load().pendingDrain(l) {
		departure.NoteQueued(ctx)
		select {
		case <-drain:
		case <-ctx.Done():
			return errShutdown
		}
	}
	return nil
}

// whileRouted runs wait, which blocks until the authenticated client c can be served. If a reload changes the
// client's destination meanwhile, whileRouted cancels wait and returns errRulesChanged, even if wait has succeeded.
// The client cannot follow its route, because its password, HBA rule and privileges were checked for the old
// destination. The wait also ends if the client leaves or is turned away.
func (s *Server) whileRouted(ctx context.Context, c *client, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	checkRoute := func() {
		if _, same := s.routes.Load().follow(c.route.Load(), c.requested); !same {
			cancel(errRulesChanged)
		} else if s.turnsAway(c) {
			cancel(errSiteCutLogin)
		}
	}
	s.waitingLogins.Store(c, checkRoute)
	defer s.waitingLogins.Delete(c)
	checkRoute() // a reload misses a login that is not registered yet
	err := departure.WatchLogin(ctx, c, wait)
	if cause := context.Cause(ctx); errors.Is(cause, errRulesChanged) || errors.Is(cause, errSiteCutLogin) {
		return cause
	}
	return err
}

// useRoutes applies new routes to new clients, to waiting logins and to all sessions.
func (s *Server) useRoutes(next *routes) {
	s.mu.Lock()
	old := s.routes.Load()
	next.replaced, next.settled = []*routes{{table: old.table, refusesUnrouted: old.refusesUnrouted}}, make(chan struct{})
	next.drains, next.listed = make(map[origin]chan struct{}), make(chan struct{})
	defer close(next.listed)
	if !isClosed(old.settled) {
		next.replaced = append(next.replaced, old.replaced...)
	}
	for _, u := range s.upstreams() {
		u.cluster.Pools.ConfigureRoutes(next.table.Pools())
	}
	s.routes.Store(next)
	s.mu.Unlock()

	for _, checkRoute := range s.waitingLogins.Range {
		checkRoute.(func())()
	}
	moved, count := make(map[origin][]*clientSession), 0
	for _, cs := range s.allSessions() {
		cs.update(func() {
			if cs.followRoutes(); cs.mu.rerouted {
				from := originOf(cs.client.currentRoute(), cs.client.requested)
				moved[from] = append(moved[from], cs)
				count++
			}
		})
	}
	if len(moved) == 0 {
		close(next.settled)
		return
	}
	s.log.Info("the route of some sessions has changed; they end when they are idle", "sessions", count)
	var draining sync.WaitGroup
	for from, sessions := range moved {
		ended := make(chan struct{})
		next.drains[from] = ended
		draining.Go(func() {
			defer close(ended)
			endWithin(sessions, s.cfg.Load().Listen.Drain)
		})
	}
	go func() {
		defer close(next.settled)
		draining.Wait()
	}()
}

// endWithin waits until the rerouted sessions have ended. It ends those that are still busy after timeout.
func endWithin(sessions []*clientSession, timeout time.Duration) {
	tick := time.NewTicker(drainCheckInterval)
	defer tick.Stop()
	for deadline := time.Now().Add(timeout); len(sessions) > 0 && time.Now().Before(deadline); <-tick.C {
		sessions = slices.DeleteFunc(sessions, func(cs *clientSession) (ended bool) {
			cs.locked(func() { ended = cs.over() })
			return ended
		})
	}
	for _, cs := range sessions {
		cs.end(func() *pgError {
			if cs.mu.core.Busy() == core.Primary {
				return errReroutedUnknown
			}
			return errRouteChanged
		})
	}
}

// followRoutes applies the active routes to the session. If its destination has changed, the session ends as soon
// as it is idle. Otherwise it takes the pool and the password of its current route, but keeps its pool mode.
// s.mu must be held.
func (s *clientSession) followRoutes() {
	c := s.client
	was := c.route.Load()
	switch now, same := s.upstream.server.routes.Load().follow(was, c.requested); {
	case !same:
		s.mu.rerouted = true
	case now != was:
		c.route.Store(now)
		c.poolRequest.Store(nil)
	}
}
