package member

import (
	"cmp"
	"fmt"
	"regexp"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// clientLogins describes how pgproxy logs in to one cluster for its clients.
type clientLogins struct {
	fixed    []backend.StoredLogin // the distinct logins of the routes that have a role
	ownRoles bool                  // some clients log in under their own names
	warnings []string
}

// clientLoginsOf returns the logins that the routes of a whole file cause in the named cluster.
func clientLoginsOf(cfg *configs.Config, name string) (all clientLogins) {
	all.ownRoles = name == configs.MainCluster && cfg.Unrouted != proxy.UnroutedRefuse
	seen := make(map[backend.StoredLogin]bool)
	for i := range cfg.Routes {
		r := &cfg.Routes[i]
		if r.Refuse || cmp.Or(r.Cluster, configs.MainCluster) != name {
			continue
		}
		if r.Role == "" || r.Role == r.User && r.PasswordFile == "" {
			all.ownRoles = true
			continue
		}
		l := backend.StoredLogin{User: r.Role, Database: r.DBName}
		if l.Database == "" && regexp.QuoteMeta(r.Database) == r.Database {
			l.Database = r.Database
		}
		if r.PasswordFile != "" {
			var err error
			if l.Password, err = secretfile.Read(r.PasswordFile); err != nil {
				all.warnings = append(all.warnings, fmt.Sprintf("routes[%d].password_file: %v", i, err))
				continue
			}
		}
		if !seen[l] {
			seen[l], l.Source = true, fmt.Sprintf("routes[%d]", i)
			all.fixed = append(all.fixed, l)
		}
	}
	return all
}
