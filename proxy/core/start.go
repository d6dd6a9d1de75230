package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Start describes a session at the end of its startup phase.
type Start struct {
	// Params lists the parameters that were reported to the client. If Renames is set, the client was given
	// AppName instead of the application_name in this list. The core does not modify the slice.
	Params []pgwire.Parameter
	// PID is the process ID reported to the client, if pgproxy generated it. It is 0 if the client was given
	// the server's process ID.
	PID uint32
	// ReadOnly is true if the client connected through a read-only port or address. The core then rejects
	// writes; see refuse_writes.go.
	ReadOnly bool
	// FirstReadWaits makes the session's first read wait for a standby to catch up, instead of going to the
	// primary.
	//
	// Written is true if an earlier session of the same user wrote. Mark is then the round of WAL position
	// sampling in which it did. To serve this session, a standby must have replayed the position of a later
	// round.
	FirstReadWaits, Written bool
	Mark                    uint64

	// Statements, if not nil, puts the session in transaction mode. The session then normally holds a server
	// connection for only one transaction, and its settings and prepared statements are restored on the next
	// connection. If Statements is nil, the session does not release its connections between transactions.
	Statements *Statements
	// MaxStatements limits the number of prepared statements with pgproxy's names that a connection keeps.
	MaxStatements int
	// Renames is true if the session may be given connections that were opened with an application_name other
	// than AppName.
	Renames bool
	AppName string
	// SharesListens is true if the proxy's shared LISTEN connection listens on behalf of the session. See
	// Requests.Listen.
	SharesListens bool
}

// New returns the core for a new session. The caller must call Begin next.
func New(env Env) *Core {
	c := &Core{env: env, rare: noRareState}
	c.settings = settings{env: env, rareSettings: noRareSettings}
	c.statements = statements{env: env, settings: &c.settings}
	c.exchange = exchange{env: env, settings: &c.settings, statements: &c.statements, sequences: &c.sequences, input: &c.input, phase: &c.phase, cold: noColdState, server: [numSlots]*server{noServer, noServer, noServer}}
	c.router = router{env: env, settings: &c.settings, input: &c.input, exchange: &c.exchange}
	return c
}

// Begin starts the session. Server connections are added later with Attach.
func (c *Core) Begin(s Start) {
	c.exchange.begin(&s)
	c.router.begin(&s)
	c.settings.begin(&s)
	c.statements.setStore(s.Statements, s.MaxStatements)
}
