package pgtest

import "github.com/pgproxy/pgproxy/internal/testing/pgserver"

// These roles and this database exist on every server.
const (
	Superuser   = pgserver.Superuser
	AppUser     = pgserver.AppUser
	MonitorUser = pgserver.MonitorUser
	ReplUser    = pgserver.ReplUser
	AppDatabase = pgserver.AppDatabase
)

// Password returns the password of a role.
func Password(role string) string { return pgserver.Password(role) }
