package proxy

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// consoleRoleAge is how often the roles of auth.stats_users are looked up while there is a primary.
const consoleRoleAge = 10 * time.Second

// consoleRoles remembers what the primary last said about the roles of auth.stats_users, so that they can log in to
// PgBouncer's console while the servers are down. It is safe for concurrent use.
type consoleRoles struct {
	byUser sync.Map // of *auth.Access, whose Fresh is never nil
}

// entersConsole reports whether a client with these names asks for the console, and may use it.
func (s *Server) entersConsole(name auth.AccountName) bool {
	return name.Database == consoleDatabase && slices.Contains(s.cfg.Load().Auth.StatsUsers, name.User)
}

// access returns what is known of a client's role and database, or nil. For a client of the console it falls back on the
// last answer of the primary, however old. That answer admits to no database.
func (s *Server) access(ctx context.Context, name auth.AccountName) *auth.Access {
	if !s.entersConsole(name) {
		return s.accounts(ctx, name)
	}
	now, current := s.lookUpConsoleRole(ctx, name)
	if last := s.consoleRoles.get(name.User); !current && last != nil && last.Entry == auth.EntryNoDatabase {
		remembered := *last
		remembered.Remembered = true
		return &remembered
	}
	return now
}

// lookUpConsoleRole asks about a role and remembers the answer. current is false if no server has answered.
func (s *Server) lookUpConsoleRole(ctx context.Context, name auth.AccountName) (now *auth.Access, current bool) {
	began := time.Now()
	if now = s.accounts(ctx, name); now == nil || now.Asked.Before(began) {
		return now, false
	}
	complete := *now
	if complete.Fresh == nil { // the auth query was not sent with that question
		role, err := s.connector.Role(ctx, name.User)
		if err != nil {
			s.consoleRoles.byUser.Delete(name.User) // the role may have changed
			return now, true
		}
		complete.Fresh = &role
	}
	s.consoleRoles.byUser.Store(name.User, &complete)
	return &complete, true
}

// get returns the last answer about a role, or nil.
func (r *consoleRoles) get(user string) *auth.Access {
	found, _ := r.byUser.Load(user)
	access, _ := found.(*auth.Access)
	return access
}

// followConsoleRoles keeps consoleRoles current until ctx ends: an operator's first login may come during an outage.
func (s *Server) followConsoleRoles(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		for _, user := range s.cfg.Load().Auth.StatsUsers {
			last := s.consoleRoles.get(user)
			if (last == nil || time.Since(last.Asked) > consoleRoleAge) && upPrimary(s.deps.Cluster.State()) != nil && ctx.Err() == nil {
				s.lookUpConsoleRole(ctx, auth.AccountName{User: user, Database: consoleDatabase})
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
