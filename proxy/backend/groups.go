package backend

import (
	"context"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
)

// groupsSQL selects a role and all roles of which it is a member. A superuser counts as a member only through
// explicit grants, as in PostgreSQL's is_member_of_role_nosuper. It requires search_path = pg_catalog.
const groupsSQL = `WITH RECURSIVE g (oid) AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name` +
	` UNION SELECT m.roleid FROM pg_auth_members AS m JOIN g ON m.member = g.oid)` +
	` SELECT r.rolname::text FROM g JOIN pg_roles AS r USING (oid)`

// groupQueries caches role memberships, for use while no server is reachable.
type groupQueries struct {
	mu   sync.Mutex
	last map[string][]string // memberships by role name; at most maxAccounts entries
}

// Groups returns user and the names of all roles of which it is a direct or indirect member. If the query
// fails on every server, it returns the last known result, or an error if there is none.
func (c *Connector) Groups(ctx context.Context, user string) ([]string, error) {
	var groups []string
	err := c.monitor.onAnyForLogin(ctx, c.rules.Load().monitor.Database, func(ctx context.Context, conn *MonitorConn) error {
		rows, err := conn.Query(ctx, groupsSQL, user)
		if err != nil {
			return err
		}
		groups, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err
	})
	g := &c.groups
	g.mu.Lock()
	defer g.mu.Unlock()
	if err == nil {
		if g.last == nil || len(g.last) >= maxAccounts {
			g.last = make(map[string][]string)
		}
		g.last[user] = groups
		return groups, nil
	}
	if known, ok := g.last[user]; ok {
		return known, nil
	}
	return nil, fmt.Errorf("look up groups: %w", err)
}
