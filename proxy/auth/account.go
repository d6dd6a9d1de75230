package auth

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
)

// AccountName is how a client calls its role and its database; "" for physical replication.
type AccountName struct{ User, Database string }

// Account is what a login on a server depends on beside what the client sends: who the role
// and the database are, whatever they are called, and with which settings the session begins.
// Sessions may share server connections only where it is the same.
type Account struct {
	Role, Database uint32 // OIDs; 0: not known
	Super          bool   // it decides about is_superuser and SET SESSION AUTHORIZATION for as long as the session lives
	// Settings are the elements of pg_db_role_setting.setconfig that hold, as the text of an
	// array in ASCII (encode(..., 'escape')), the ones that win last; "": there are none.
	Settings string
}

// Known reports that a server has told who they are.
func (a *Account) Known() bool { return a.Role != 0 }

// Same reports that role and database are the same, or that one is not known.
func (a *Account) Same(b *Account) bool {
	return !a.Known() || !b.Known() || a.Role == b.Role && a.Database == b.Database
}

// AppendIdentity appends what no SET can make good.
func (a *Account) AppendIdentity(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(append(b, 0), a.Role)
	return binary.BigEndian.AppendUint32(b, a.Database)
}

// Entry is what PostgreSQL says to a role that has authenticated and wants to enter a database.
type Entry uint8

// The answers, in the order in which PostgreSQL looks at the reasons (postinit.c, InitPostgres and
// CheckMyDatabase).
const (
	EntryAllowed       Entry = iota
	EntryNoDatabase          // there is none of that name
	EntryInvalid             // a DROP DATABASE was interrupted
	EntryNoConnections       // ALLOW_CONNECTIONS false
	EntryDenied              // the role has no CONNECT privilege
)

// Access is an account and whether PostgreSQL would let it in.
type Access struct {
	Account
	Asked    time.Time // when the query was sent that tells it
	CanLogin bool
	Entry    Entry
	// Fresh is what the auth query says of the role at the same time; nil: the cache is to be asked.
	Fresh *Role
	// Remembered means that no server can be asked, and that Fresh is to be used however old it is.
	Remembered bool
	// What else lets a role read everything, beside being a superuser.
	Replicates     bool // it may copy the whole cluster: the attribute REPLICATION
	ReadsVerifiers bool // it may look up all passwords' verifiers: a right on pgproxy.user_lookup
}

// Present is what the authentication needs to know of it.
func (a *Access) Present() Present {
	return Present{
		Known: true, OID: a.Role, CanLogin: a.CanLogin, Super: a.Super, Replicates: a.Replicates, ReadsVerifiers: a.ReadsVerifiers,
		Fresh: a.Fresh, Asked: a.Asked, Remembered: a.Remembered,
	}
}

// Admits reports that PostgreSQL lets it in.
func (a *Access) Admits() bool { return a.Known() && a.CanLogin && a.Entry == EntryAllowed }

// consoleHints are for clients that look for a console, by the database where they do.
var consoleHints = map[string]string{
	"pgbouncer": "This is pgproxy. It shows PgBouncer's console to the roles in auth.stats_users. On its host, pgproxy pools, pgproxy sessions and pgproxy pause do the same.",
	"pgproxy":   "pgproxy's console is the command pgproxy on its host, such as pgproxy status. In psql, SHOW pool_nodes works in every database, and SHOW POOLS in the database pgbouncer for the roles in auth.stats_users.",
}

// LoginError is what PostgreSQL tells a client that may not enter the database of that name. It returns nil if it may.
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
		return &Error{
			Code: pgerrcode.InsufficientPrivilege, Message: fmt.Sprintf("permission denied for database \"%s\"", database),
			Detail: "User does not have CONNECT privilege.", Routine: "CheckMyDatabase",
		}
	case EntryAllowed:
	}
	return nil
}
