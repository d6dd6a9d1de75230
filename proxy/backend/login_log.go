package backend

import (
	"context"
	"errors"

	"github.com/pgproxy/pgproxy/internal/postgres/loginlog"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// errClientCleartext replaces auth.ErrUnproven, whose advice about monitor.require_auth does not apply to clients.
var errClientCleartext = errors.New("the server requests a cleartext password, but its identity is not verified; backend_tls.mode: verify-full allows it")

// refusedClient lets package loginlog read the SQLSTATE of a server's error.
type refusedClient struct{ *pgwire.ServerError }

func (r refusedClient) SQLState() string { return r.Code }

// explainClientLogin returns the error of a client's login in the form for the operator.
func explainClientLogin(err error) error {
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
		return refusedClient{refused}
	}
	if errors.Is(err, auth.ErrUnproven) {
		return errClientCleartext
	}
	return err
}

// noteClientLogin logs a failed login for a client.
func (c *Connector) noteClientLogin(ctx context.Context, backend string, as auth.AccountName, err error) {
	c.logins.Note(ctx, c.deps.Log, loginlog.Login{For: "a client", Server: backend, User: as.User, Database: as.Database}, explainClientLogin(err))
}
