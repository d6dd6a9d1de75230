package backend

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// ErrOtherAccount means that, on some server, the name of the client's role or database refers to a different
// object. A retry may succeed, because the server may be lagging.
var ErrOtherAccount = errors.New("has a different role or database with that name")

// LogIn opens a connection to b for a client. t is the primary's term, or nil for a standby. It logs in to
// the role and database that the client originally connected to, using their new names if they have been
// renamed. It does not follow renames for replication connections, or if who.Account is unknown. It returns
// ErrAccountReplaced if the OIDs may mean other objects now (lineage.go).
//
// If the server refuses, the error is a *pgwire.ServerError. Other errors meant for the client are of type
// *pgwire.Error.
func (c *Connector) LogIn(ctx context.Context, b cluster.Backend, t Term, who *Identity) (*Conn, error) {
	as := auth.AccountName{User: who.User, Database: who.Database}
	conn, err := c.logInAs(ctx, b, t, who, as)
	if who.Replication != pgwire.ReplicationNone || !who.Account.Known() || !who.mayBeRenamed(conn, err) {
		return conn, err
	}
	if conn != nil {
		conn.terminate()
	}
	now, fail := c.monitor.currentNames(ctx, who)
	switch {
	case errors.Is(fail, ErrAccountReplaced):
		return nil, fail
	case fail != nil:
		return nil, errors.Join(err, fail)
	case now.User == "":
		return nil, &pgwire.Error{Code: pgerrcode.InvalidAuthorizationSpecification, Message: fmt.Sprintf("role with OID %d does not exist", who.Account.Role)}
	case now.Database == "":
		return nil, &pgwire.Error{Code: pgerrcode.InvalidCatalogName, Message: fmt.Sprintf("database %d does not exist", who.Account.Database)}
	case now == as && err != nil:
		return nil, err
	case now == as:
		// The names are current, yet the login reached another role or database. Either they were renamed
		// again, or b is a lagging standby.
		return nil, fmt.Errorf("backend %q %w", b.Name, ErrOtherAccount)
	}
	if conn, err = c.logInAs(ctx, b, t, who, now); err == nil && !conn.Account.Same(&who.Account) {
		conn.terminate()
		return nil, fmt.Errorf("backend %q %w", b.Name, ErrOtherAccount)
	}
	return conn, err
}

// mayBeRenamed reports whether the result of a login suggests that the client's role or database was renamed.
// Either the login reached a different role or database, or it failed with an error that a rename can cause.
func (who *Identity) mayBeRenamed(conn *Conn, err error) bool {
	if conn != nil {
		return !conn.Account.Same(&who.Account)
	}
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
		return refused.Code == pgerrcode.InvalidPassword || refused.Code == pgerrcode.InvalidAuthorizationSpecification || refused.Code == pgerrcode.InvalidCatalogName
	}
	return pgwire.RefusesPassword(err)
}

// logInAs logs a client in with the user and database names given by the argument as. If the server rejects
// the client's credential, the password has probably changed, so it also tries a credential that another
// client of the role has presented since, and the one in the user file. If all are rejected, it calls
// Deps.PasswordRefused.
func (c *Connector) logInAs(ctx context.Context, b cluster.Backend, t Term, who *Identity, as auth.AccountName) (conn *Conn, err error) {
	for _, cred := range c.Users().Candidates(who.User, who.Credential) {
		conn, err = c.logInOnce(ctx, b, t, who, as, cred)
		cred.NoteRefusal(refusesCredential(err))
		if !refusesCredential(err) {
			break
		}
	}
	if err != nil {
		c.noteClientLogin(ctx, b.Name, as, err)
	} else if conn.Account.Settings != "" {
		conn.Defaults = c.defaults.of(ctx, &conn.Account)
	}
	if !refusesCredential(err) {
		return conn, err
	}
	c.deps.PasswordRefused(who.User)
	if _, told := errors.AsType[*pgwire.ServerError](err); told {
		return nil, err
	}
	refused := &pgwire.Error{
		Code:    pgerrcode.InvalidPassword,
		Message: fmt.Sprintf("password authentication failed for user \"%s\"", who.User),
		Routine: "auth_failed",
	}
	if c.Users().Decides(who.User) {
		refused.Hint = "The verifier or hash in pgproxy's auth.user_file is not the one that the server has. Put the server's verifier or the plaintext password there."
	}
	return nil, refused
}

// refusesCredential reports whether err means that the server did not accept the credential with which the
// client authenticated to pgproxy.
func refusesCredential(err error) bool {
	return pgwire.RefusesPassword(err) || errors.Is(err, auth.ErrKeyMismatch) || errors.Is(err, auth.ErrOtherVerifier)
}
