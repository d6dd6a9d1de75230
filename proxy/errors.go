package proxy

import (
	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// codeTransactionTimeout is the SQLSTATE transaction_timeout of PostgreSQL 17, which package pgerrcode does
// not define.
const codeTransactionTimeout = "25P04"

// Errors that are sent to clients. A pgError comes from pgproxy itself, and a ServerError from a server that
// refused a login.
type (
	pgError     = pgwire.Error
	ServerError = pgwire.ServerError
)

// errCanceled is sent to a client whose statement was canceled before it reached a server.
var errCanceled = &pgError{Code: pgerrcode.QueryCanceled, Message: "canceling statement due to user request"}

// errShutdown is sent to clients when pgproxy stops.
var errShutdown = &pgError{Code: pgerrcode.AdminShutdown, Message: "pgproxy: shutting down"}

// errShutdownUnknown replaces errShutdown if the client's statement may have been committed.
var errShutdownUnknown = &pgError{
	Code: pgerrcode.TransactionResolutionUnknown, Message: "pgproxy: shutting down, the outcome of the statement is unknown",
}

var errKilled = &pgError{Code: pgerrcode.AdminShutdown, Message: "pgproxy: terminating connection due to administrator command"}

// errRouteChanged is sent to a client whose route has another destination after a reload. errReroutedUnknown
// replaces it if the client's statement may have been committed.
var (
	errRouteChanged    = &pgError{Code: pgerrcode.AdminShutdown, Message: "pgproxy: terminating connection because its route has changed"}
	errReroutedUnknown = &pgError{
		Code: pgerrcode.TransactionResolutionUnknown, Message: "pgproxy: the route has changed, the outcome of the statement is unknown",
	}
)

// errTooManyClients is sent to a client above listen.max_clients.
var errTooManyClients = &pgError{Code: pgerrcode.TooManyConnections, Message: "pgproxy: sorry, too many clients already"}
