package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// Start is what is known of a session when its startup is over.
type Start struct {
	// Params are the parameters that the client was told, but that one who Renames was told AppName. The core does not change the slice.
	Params []pgwire.Parameter
	// PID is the process id that the client was told, if that is pgproxy's own. 0: it is that of its server.
	PID uint32
	// ReadOnly: it has come by a read-only port or address, and writes nothing (refuse_writes.go).
	ReadOnly bool
	// FirstReadWaits: until a standby has the last writes to the tables that it reads, instead of going to the primary.
	// Written: the standby must also have replayed the sample of a later round than Mark, in which an earlier session wrote.
	FirstReadWaits, Written bool
	Mark                    uint64

	// Statements: the session is in transaction mode. It keeps a server connection for one transaction only, and its settings
	// and prepared statements follow it to the next one. nil: it keeps its connections until it ends.
	Statements *Statements
	// MaxStatements is the number of prepared statements that a connection keeps.
	MaxStatements int
	// Renames: it can get connections that clients with another application_name than AppName have opened.
	Renames bool
	AppName string
	// SharesListens: the driver's shared connection listens for it (Requests).
	SharesListens bool
}

// New returns the core of a session. Begin comes next.
func New(env Env) *Core {
	c := &Core{env: env, rare: noRareState}
	c.settings = settings{env: env, rareSettings: noRareSettings}
	c.statements = statements{env: env}
	c.exchange = exchange{env: env, settings: &c.settings, statements: &c.statements, sequences: &c.sequences, input: &c.input, cold: noColdState, server: [numSlots]*server{noServer, noServer, noServer}}
	c.router = router{env: env, settings: &c.settings, input: &c.input, exchange: &c.exchange}
	return c
}

// Begin begins the session. Attach gives it its server connections.
func (c *Core) Begin(s Start) {
	c.exchange.begin(&s)
	c.router.begin(&s)
	c.settings.begin(&s)
	c.statements.setStore(s.Statements, s.MaxStatements)
}
