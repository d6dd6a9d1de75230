package proxy

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// consoleRoleAge is how often the roles in auth.stats_users are looked up while a primary is available.
const consoleRoleAge = 10 * time.Second

// consoleRoles caches the last lookup result for each role in auth.stats_users, so that these roles can log
// in to the PgBouncer console while the servers are down. It is safe for concurrent use.
type consoleRoles struct {
	byUser sync.Map // user name to *auth.Access, whose Fresh field is never nil
}

// entersConsole reports whether a login asks for the PgBouncer console's database as a user that is listed in
// auth.stats_users.
func (u *Upstream) entersConsole(name auth.AccountName) bool {
	return name.Database == consoleDatabase && slices.Contains(u.cfg.Load().Auth.StatsUsers, name.User)
}

// access looks up a client's role and database, and returns nil if nothing is known about them. If no server
// responds, a console client gets the last cached result, however old it is, provided that this result found
// no real database with the console's name. That result grants access only to the console.
func (u *Upstream) access(ctx context.Context, name auth.AccountName) *auth.Access {
	if !u.entersConsole(name) {
		cfg := u.cfg.Load()
		return u.cluster.Connector.HoldLogin(ctx, name.User, cfg.Hold.Timeout, cfg.Auth.Cache, func() *auth.Access { return u.cluster.Accounts(ctx, name) })
	}
	now, current := u.lookUpConsoleRole(ctx, name)
	if last := u.consoleRoles.get(name.User); !current && last != nil && last.Entry == auth.EntryNoDatabase {
		remembered := *last
		remembered.Remembered = true
		return &remembered
	}
	return now
}

// lookUpConsoleRole looks up a role on the primary and caches the result. current is false if no server
// responded.
func (u *Upstream) lookUpConsoleRole(ctx context.Context, name auth.AccountName) (now *auth.Access, current bool) {
	began := time.Now()
	if now = u.cluster.Accounts(ctx, name); now == nil || now.Asked.Before(began) {
		return now, false
	}
	complete := *now
	if complete.Fresh == nil { // the account lookup did not include the auth query
		role, err := u.cluster.Connector.Role(ctx, name.User)
		if err != nil {
			u.consoleRoles.byUser.Delete(name.User) // the cached role may be stale
			return now, true
		}
		complete.Fresh = &role
	}
	u.consoleRoles.byUser.Store(name.User, &complete)
	return &complete, true
}

// get returns the cached lookup result for a role, or nil.
func (r *consoleRoles) get(user string) *auth.Access {
	found, _ := r.byUser.Load(user)
	access, _ := found.(*auth.Access)
	return access
}

// followConsoleRoles refreshes consoleRoles until ctx is canceled. The roles are looked up in advance because
// an operator's first login may happen during an outage.
func (u *Upstream) followConsoleRoles(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		for _, user := range u.cfg.Load().Auth.StatsUsers {
			last := u.consoleRoles.get(user)
			if (last == nil || time.Since(last.Asked) > consoleRoleAge) && u.cluster.State().UpPrimary() != nil && ctx.Err() == nil {
				u.lookUpConsoleRole(ctx, auth.AccountName{User: user, Database: consoleDatabase})
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
