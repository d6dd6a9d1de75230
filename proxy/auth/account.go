package auth

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
)

// AccountName holds the role and database names that a client sent. Database is "" for physical replication.
type AccountName struct{ User, Database string }

// Account is the server-side state that a login depends on: the OIDs of the role and the database, and the
// settings with which a session starts. It determines which server connections a session may use.
type Account struct {
	Role, Database uint32 // OIDs; 0 if unknown
	// Super is true for a superuser. Its value at login governs is_superuser and SET SESSION AUTHORIZATION
	// for the whole session.
	Super bool
	// Settings holds the applicable elements of pg_db_role_setting.setconfig as an array literal, converted
	// to ASCII with encode(..., 'escape'). Later elements override earlier ones. It is "" if there are none.
	Settings string
}

// Known reports whether a server has supplied the role's OID.
func (a *Account) Known() bool { return a.Role != 0 }

// Same reports whether a and b have the same role and database OIDs. It also returns true if either account
// is unknown.
func (a *Account) Same(b *Account) bool {
	return !a.Known() || !b.Known() || a.Role == b.Role && a.Database == b.Database
}

// AppendIdentity appends the role and database OIDs to b. Unlike the settings, these cannot be adjusted with
// SET on an existing connection.
func (a *Account) AppendIdentity(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(append(b, 0), a.Role)
	return binary.BigEndian.AppendUint32(b, a.Database)
}

// Entry is the result of PostgreSQL's checks on whether an authenticated role may connect to a database.
type Entry uint8

// The reasons for a refusal are listed in the order in which PostgreSQL checks them (InitPostgres and
// CheckMyDatabase in postinit.c).
const (
	EntryAllowed       Entry = iota
	EntryNoDatabase          // the database does not exist
	EntryInvalid             // a DROP DATABASE was interrupted
	EntryNoConnections       // the database has ALLOW_CONNECTIONS false
	EntryDenied              // the role has no CONNECT privilege
)

// Access is an Account together with whether PostgreSQL would allow it to log in.
type Access struct {
	Account
	User     string    // name under which the role was looked up
	Asked    time.Time // when the query for this information was sent
	CanLogin bool
	Entry    Entry
	// Fresh is the result of the auth query for the role, fetched at the same time. If it is nil, the role is
	// looked up in the Store.
	Fresh *Role
	// Requery is true if Fresh is nil because the auth query needs another database. The Store then uses no result
	// from before Asked.
	Requery bool
	// Remembered is true if no server responded and this is the last known result. The role data in Fresh is
	// then used regardless of its age.
	Remembered bool
	// The following privileges give a role access to all data, even if it is not a superuser.
	Replicates     bool // has the REPLICATION attribute, and so can copy the whole cluster
	ReadsVerifiers bool // may call pgproxy.user_lookup, and so can read all password verifiers
	// Provenance tells where the OIDs are valid.
	Provenance *Provenance
	// As is the fixed role of the client's route, or nil if the client uses its own role on the servers.
	As *Access
}

// OnServers returns the Access of the role that logs in to the servers for this client.
func (a *Access) OnServers() *Access { return cmp.Or(a.As, a) }

// Present returns the information about the role that an authentication Exchange needs.
func (a *Access) Present() Present {
	return Present{
		Known: true, OID: a.Role, CanLogin: a.CanLogin, Super: a.Super, Replicates: a.Replicates, ReadsVerifiers: a.ReadsVerifiers,
		Fresh: a.Fresh, Requery: a.Requery, Asked: a.Asked, Remembered: a.Remembered,
	}
}

// Admits reports whether PostgreSQL would allow this role to log in to this database.
func (a *Access) Admits() bool { return a.Known() && a.CanLogin && a.Entry == EntryAllowed }

// FixedRoleError returns the error that PostgreSQL would send if the fixed role of the client's route has NOLOGIN,
// and otherwise nil. Pooled connections of that role would still accept the client.
func (a *Access) FixedRoleError() error {
	if a.As == nil || !a.As.Known() || a.As.CanLogin {
		return nil
	}
	return &Error{
		Code: pgerrcode.InvalidAuthorizationSpecification, Message: fmt.Sprintf("role \"%s\" is not permitted to log in", a.As.User),
		Routine: "InitializeSessionUserId",
	}
}

// consoleHints maps the database names under which clients expect an admin console to a hint for the "does
// not exist" error.
var consoleHints = map[string]string{
	"pgbouncer": "This is pgproxy. Its PgBouncer-compatible console is available to the roles in auth.stats_users. On its host, you can also run pgproxy pools, pgproxy sessions and pgproxy pause.",
	"pgproxy":   "To administer pgproxy, run a command such as pgproxy status on its host. In psql, SHOW pool_nodes works in every database, and the roles in auth.stats_users can run SHOW POOLS in the database pgbouncer.",
}

// LoginError returns the error that PostgreSQL would send if the role may not connect to the named database.
// It returns nil if a.Entry is EntryAllowed, and does not check a.CanLogin.
func (a *Access) LoginError(database string) error {
	switch a.Entry {
	case EntryNoDatabase:
		return &Error{
			Code: pgerrcode.InvalidCatalogName, Message: fmt.Sprintf("database \"%s\" does not exist", database),
			Hint: consoleHints[database], Routine: "InitPostgres",
		}
	case EntryInvalid:
		return &Error{
			Code: pgerrcode.ObjectNotInPrerequisiteState, Message: fmt.Sprintf("cannot connect to invalid database \"%s\"", database),
			Hint: "Use DROP DATABASE to drop invalid databases.", Routine: "InitPostgres",
		}
	case EntryNoConnections:
		return &Error{
			Code: pgerrcode.ObjectNotInPrerequisiteState, Message: fmt.Sprintf("database \"%s\" is not currently accepting connections", database),
			Routine: "CheckMyDatabase",
		}
	case EntryDenied:
		if !a.Known() && a.User != "" { // a user of the user file, or the fixed role of a route
			return &Error{
				Code: pgerrcode.InvalidAuthorizationSpecification, Message: fmt.Sprintf("role \"%s\" does not exist", a.User),
				Routine: "InitializeSessionUserId",
			}
		}
		return &Error{
			Code: pgerrcode.InsufficientPrivilege, Message: fmt.Sprintf("permission denied for database \"%s\"", database),
			Detail: "User does not have CONNECT privilege.", Routine: "CheckMyDatabase",
		}
	case EntryAllowed:
	}
	return nil
}
