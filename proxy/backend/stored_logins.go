package backend

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// StoredLogin is a login for clients whose password, if it needs one, is in pgproxy's files.
type StoredLogin struct {
	Source   string // the part of the configuration that causes the login, such as routes[2]
	User     string
	Database string // empty if it depends on the client
	Password string // if empty, the password is looked up in auth.password_file and auth.user_file
}

// maxFailedLogins limits the failures that TryLogins causes on one server, because a server may lock out a host.
const maxFailedLogins = 10

// TryLogins logs in to b as pgproxy would for a client, and returns a warning for each failure. If users is true, it
// also tries the entries of auth.password_file and auth.user_file that name a role of the server.
func (c *Connector) TryLogins(ctx context.Context, b cluster.Backend, logins []StoredLogin, users bool) (warnings []string) {
	if r := c.rules.Load(); users && r.passfile != nil {
		stored, differing, err := c.storedUsers(ctx, b)
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("%s: cannot check the stored passwords: %v", b.Name, err))
		}
		if len(differing) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s: auth.user_file has another SCRAM verifier than the server for %d of the roles, "+
				"so pgproxy cannot log in as them with a password: %s", b.Name, len(differing), strings.Join(differing[:min(len(differing), maxFailedLogins)], ", ")))
		}
		logins = append(logins[:len(logins):len(logins)], stored...)
	}
	for i, l := range logins {
		skipped := func(why string) []string {
			return append(warnings, fmt.Sprintf("%s: %d of %d logins were not tried %s", b.Name, len(logins)-i, len(logins), why))
		}
		if len(warnings) >= maxFailedLogins {
			return skipped("after so many failures")
		}
		switch err := c.tryLogin(ctx, b, l); {
		case ctx.Err() != nil:
			return skipped("within --timeout")
		case err != nil:
			warnings = append(warnings, fmt.Sprintf("%s: %s: cannot log in as %q: %v", b.Name, l.Source, l.User, err))
		}
	}
	return warnings
}

// tryLogin makes one login. If the database depends on the client, it uses monitor.database, and ignores a
// refusal that may concern only that database.
func (c *Connector) tryLogin(ctx context.Context, b cluster.Backend, l StoredLogin) error {
	who := &Identity{User: l.User, Database: l.Database, Credential: &auth.Credential{Kind: auth.CredentialNone}}
	if l.Password != "" {
		who.Credential = auth.NewPasswordCredential(l.Password)
	}
	if l.Database == "" {
		who.Database = c.rules.Load().monitor.Database
	}
	conn, err := c.logInOnce(ctx, b, nil, who, auth.AccountName{User: who.User, Database: who.Database}, who.Credential)
	if err == nil {
		conn.terminate()
		return nil
	}
	if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
		if l.Database == "" && !refusesCredential(err) && refused.Routine() != "InitializeSessionUserId" { // that routine checks the role
			return nil
		}
		return errors.New(refused.Message)
	}
	return explainClientLogin(err)
}

// storedUsers returns the logins for the stored passwords of b's roles. A SCRAM verifier is not enough for a login,
// so storedUsers compares it with the server's if the auth query works, and returns the roles for which it differs.
func (c *Connector) storedUsers(ctx context.Context, b cluster.Backend) (logins []StoredLogin, differing []string, err error) {
	r := c.rules.Load()
	to, err := pgaddr.Parse(b.Address)
	if err != nil {
		return nil, nil, err
	}
	conn, err := c.monitor.connect(ctx, b, nil, r.authDatabase, authQueryTimeout)
	if err != nil {
		return nil, nil, err
	}
	defer conn.Close()
	result := conn.PgConn().ExecParams(ctx, "SELECT rolname FROM pg_roles WHERE rolcanlogin ORDER BY 1", nil, nil, nil, nil).Read()
	if result.Err != nil {
		return nil, nil, result.Err
	}
	databases, compare := r.passfile.Databases(to.Host, to.Port), !r.users.Only()
	for _, row := range result.Rows {
		user := string(row[0])
		for _, database := range databases[user] {
			logins = append(logins, StoredLogin{Source: "auth.password_file or auth.user_file", User: user, Database: database})
		}
		listed := r.users.Verifier(user)
		if listed.Kind != auth.VerifierSCRAM || !compare {
			continue
		}
		role, err := queryRole(ctx, conn.Conn, r.authQuery, user)
		switch {
		case authQueryUnusable(err) != nil: // MissingPrivileges reports it if the query is needed
			compare = false
		case err != nil:
			return logins, differing, err
		case role.Verifier.Kind != auth.VerifierNone && role.Verifier.SCRAM.StoredKey != listed.SCRAM.StoredKey:
			differing = append(differing, fmt.Sprintf("%q", user))
		}
	}
	return logins, differing, nil
}
