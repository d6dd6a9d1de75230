package backend

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// loginTimeout limits the time for connecting to a server and logging in.
	loginTimeout = 15 * time.Second
	// maxLoginMessage limits the size of a single server message during a login, and maxLoginNotices the
	// total size of the notices that are kept. Both are in bytes.
	maxLoginMessage = 1 << 20
	maxLoginNotices = 64 << 10
)

// Identity holds the user, database, credentials and startup parameters with which a client is logged in on a
// server.
type Identity struct {
	User, Database string // Database is "" for physical replication
	Params         []pgwire.Parameter
	Replication    pgwire.Replication
	Credential     *auth.Credential
	// Account identifies the role and database as they were when the client connected. They may have been
	// renamed since.
	Account auth.Account
	// Provenance tells where the OIDs in Account are valid.
	Provenance *auth.Provenance
}

// Conn is an authenticated connection to a server that is ready for a query.
type Conn struct {
	net.Conn          // a plain connection or a *tls.Conn; no data is buffered outside of it
	Raw      net.Conn // underlying TCP or Unix connection

	PID      uint32
	Secret   []byte // cancel key issued by the server
	Protocol uint32
	Params   []pgwire.Parameter // parameters that the server reported at login, in order
	Notices  []byte             // complete NoticeResponse messages received during the login
	Later    []pgwire.Parameter // parameters that the server reported during the queries that follow the login

	Started uint64 // server start time in microseconds since 1970, or 0 if unknown
	Account auth.Account
	// Defaults holds the server's default values of the settings that ALTER ROLE or ALTER DATABASE override
	// for this connection.
	Defaults auth.SettingDefaults

	inRecovery bool   // result of pg_is_in_recovery() after the login; false if the query did not run
	loaded     string // value of keepalive.LoadedSQL after the login; "" if the query did not run
}

// onStandby reports whether the server was a standby at the login. PostgreSQL 13 does not report
// in_hot_standby, and a replication connection runs no query, so both sources are needed.
func (c *Conn) onStandby() bool {
	return c.inRecovery || slices.Contains(c.Params, pgwire.Parameter{Name: "in_hot_standby", Value: "on"})
}

// terminate sends a Terminate message and closes the connection.
func (c *Conn) terminate() { pgwire.CloseSession(c, time.Now().Add(time.Second)) }

// terminateAndWait is like terminate, but waits up to a second for the server process to exit and free its slot.
func (c *Conn) terminateAndWait() {
	_ = c.SetDeadline(time.Now().Add(time.Second))
	_, _ = c.Write(pgwire.AppendEmpty(nil, pgwire.Terminate))
	_, _ = io.Copy(io.Discard, c)
	_ = c.Close()
}

// logInOnce makes one attempt to log a client in on b. It uses the credential cred and the user and database
// names given by the argument as. If the server refuses, the error is a *pgwire.ServerError.
func (c *Connector) logInOnce(ctx context.Context, b cluster.Backend, t Term, who *Identity, as auth.AccountName, cred *auth.Credential) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	account := &who.Account
	if who.Replication == pgwire.ReplicationPhysical {
		account = &auth.Account{} // the server applies no settings of the role
	}
	options := c.keepalives.of(b.Address).options(account)
	conn, err := c.logInWith(ctx, b, t, who, as, cred, options)
	if err != nil || conn.loaded == "" {
		return conn, err
	}
	// Only the login shows whether the operator has just set or removed a keepalive value.
	if now := c.currentKeepalives(ctx, b.Address, conn.loaded).options(&conn.Account); now != options {
		conn.terminateAndWait()
		return c.logInWith(ctx, b, t, who, as, cred, now)
	}
	return conn, nil
}

// logInWith is like logInOnce, with the given startup options in addition to the client's.
func (c *Connector) logInWith(ctx context.Context, b cluster.Backend, t Term, who *Identity, as auth.AccountName, cred *auth.Credential, options string) (*Conn, error) {
	var before *auth.Access
	// Use the cached role and database only for a login on the primary. They were read there, and a standby
	// may lag behind.
	if t != nil {
		before = c.accounts.cached(as)
	}
	route := c.clientRoute(b.Address, t)
	d, err := route.dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect to backend %q: %w", b.Name, err)
	}
	var conn *Conn
	_, err = route.logIn(ctx, d, func(d *dialed) error {
		conn = &Conn{Conn: d.Conn, Raw: d.raw, Protocol: pgwire.VersionLatest}
		err := conn.startup(withOptions(startupParams(who, as), options), d.login(c.credential(b.Address, who, cred), as.User, auth.TrustMD5))
		if err == nil {
			c.deps.LoggedIn(b.Address, conn.PID)
		}
		if err == nil && who.Replication == pgwire.ReplicationNone {
			err = c.identify(ctx, conn, as, before)
		}
		if err != nil {
			return err
		}
		return c.checkServer(ctx, b, t, Server{Started: conn.Started, InRecovery: conn.inRecovery, conn: conn})
	})
	if err != nil {
		if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
			refused.Backend = b.Name
			return nil, refused
		}
		return nil, fmt.Errorf("log in on backend %q: %w", b.Name, err)
	}
	if t != nil && conn.onStandby() {
		// The primary has come back as a standby, and no probe has noticed yet. Treat it like a server that
		// is still starting, so that writes keep waiting instead of failing.
		conn.terminate()
		const message = "the server is a standby, but the cluster state still names it as the primary"
		raw := pgwire.AppendError(nil, pgwire.SeverityFatal, pgerrcode.CannotConnectNow, message, "", "")
		return nil, &pgwire.ServerError{Backend: b.Name, Raw: raw, Code: pgerrcode.CannotConnectNow, Message: message}
	}
	return conn, nil
}

// credential returns the credential for logging a client in on the server at address. It uses the one from
// the client's authentication, with an entry of the password file as the fallback.
func (c *Connector) credential(address string, who *Identity, cred *auth.Credential) *auth.Credential {
	to, err := pgaddr.Parse(address)
	if err != nil {
		return cred
	}
	database := who.Database
	if who.Replication == pgwire.ReplicationPhysical {
		database = "replication"
	}
	return cred.WithPassfile(c.rules.Load().passfile, to.Host, to.Port, database, who.User)
}

// startup sends the startup message and reads until the first ReadyForQuery.
func (c *Conn) startup(params []pgwire.Parameter, login *auth.Login) error {
	if _, err := c.Write(pgwire.AppendStartup(nil, c.Protocol, params)); err != nil {
		return fmt.Errorf("send startup: %w", err)
	}
	var buf []byte
	for authenticated := false; ; {
		typ, body, err := pgwire.ReadMessage(c, &buf, maxLoginMessage)
		if err != nil {
			return err
		}
		switch typ {
		case pgwire.Authentication:
			send, done, err := login.Next(body)
			if err != nil {
				return err
			}
			authenticated = authenticated || done
			if len(send) > 0 {
				if _, err := c.Write(send); err != nil {
					return fmt.Errorf("send authentication: %w", err)
				}
			}
		case pgwire.ErrorResponse:
			return refusal(body)
		case pgwire.NoticeResponse:
			if len(c.Notices)+len(body) < maxLoginNotices {
				c.Notices = pgwire.AppendMessage(c.Notices, typ, body)
			}
		case pgwire.NegotiateProtocolVersion:
			if err := c.negotiate(body); err != nil {
				return err
			}
		case pgwire.ReadyForQuery:
			if !authenticated || c.PID == 0 {
				return errors.New("server sent ReadyForQuery before AuthenticationOk or BackendKeyData")
			}
			return nil
		default:
			if !authenticated {
				return fmt.Errorf("unexpected message %q before authentication", typ)
			}
			if err := c.noteStartup(typ, body); err != nil {
				return err
			}
		}
	}
}

// refusal converts the body of an ErrorResponse received during a login into an error.
func refusal(body []byte) *pgwire.ServerError {
	return &pgwire.ServerError{
		Raw:     pgwire.AppendMessage(nil, pgwire.ErrorResponse, body),
		Code:    string(pgwire.ErrorField(body, 'C')),
		Message: cleantext.Message(string(pgwire.ErrorField(body, 'M'))),
	}
}

// identify queries the server for its start time and for the role and database of the new connection. It
// stores them in conn.Started and conn.Account, which remain zero if the server rejects the query.
//
// For a connection to the primary, before is the role and database state that was cached before the login, or
// nil. If a lookup after the login returns the same state, the login must have seen it too, and the more
// expensive loginSQL is skipped.
func (c *Connector) identify(ctx context.Context, conn *Conn, as auth.AccountName, before *auth.Access) error {
	if before != nil {
		began := time.Now()
		if _, err := conn.queryIdentity(identitySQL); err != nil {
			return err
		}
		now := c.accounts.get(ctx, as)
		if now != nil && !now.Asked.Before(began) && now.Account == before.Account && now.Role == conn.Account.Role && now.Database == conn.Account.Database {
			conn.Account = now.Account
			return nil
		}
	}
	failed, err := conn.queryIdentity(loginSQL)
	// The role's statement_timeout may be too short for the query, and a standby rejects a default isolation level
	// of serializable.
	if err == nil && (failed == pgerrcode.QueryCanceled || failed == pgerrcode.FeatureNotSupported) {
		_, err = conn.queryIdentity("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; " + loginSQL)
	}
	return err
}

// queryIdentity runs sql and stores the start time, role and database from its result row in c. If the server
// reports an error, failed is its SQLSTATE.
func (c *Conn) queryIdentity(sql string) (failed string, err error) {
	failed, err = c.queryAfterLogin(sql, c.noteLogin)
	if err == nil && failed == pgerrcode.InsufficientPrivilege {
		// The checks after a login must not depend on the function that only the keepalives need.
		return c.queryAfterLogin(strings.Replace(sql, keepalive.LoadedSQL, "NULL", 1), c.noteLogin)
	}
	return failed, err
}

// queryAfterLogin runs sql and passes the body of each DataRow to row. If the server reports an error, failed is
// its SQLSTATE.
func (c *Conn) queryAfterLogin(sql string, row func(body []byte)) (failed string, err error) {
	if _, err := c.Write(pgwire.AppendQuery(nil, sql)); err != nil {
		return "", fmt.Errorf("query session identity after login: %w", err)
	}
	var buf []byte
	for {
		typ, body, err := pgwire.ReadMessage(c, &buf, maxLoginMessage)
		if err != nil {
			return "", fmt.Errorf("query session identity after login: %w", err)
		}
		switch typ {
		case pgwire.DataRow:
			row(body)
		case pgwire.ErrorResponse:
			failed = string(pgwire.ErrorField(body, 'C'))
		case pgwire.ParameterStatus:
			if name, value, ok := pgwire.ReadParameterStatus(body); ok {
				c.Later = append(c.Later, pgwire.Parameter{Name: string(name), Value: string(value)})
			}
		case pgwire.ReadyForQuery:
			return failed, nil
		}
	}
}

// noteStartup handles a message that the server sends between AuthenticationOk and ReadyForQuery.
func (c *Conn) noteStartup(typ byte, body []byte) error {
	switch typ {
	case pgwire.ParameterStatus:
		name, value, ok := pgwire.ReadParameterStatus(body)
		if !ok {
			return errors.New("malformed ParameterStatus")
		}
		c.Params = append(c.Params, pgwire.Parameter{Name: string(name), Value: string(value)})
		return nil
	case pgwire.BackendKeyData:
		pid, secret, ok := pgwire.ReadBackendKeyData(body)
		if !ok {
			return errors.New("malformed BackendKeyData")
		}
		c.PID, c.Secret = pid, append([]byte(nil), secret...)
		return nil
	}
	return fmt.Errorf("unexpected message %q during startup", typ)
}

// negotiate handles NegotiateProtocolVersion from a server that does not support the newest protocol version.
// The message must list no unrecognized options, because pgproxy sends none.
func (c *Conn) negotiate(body []byte) error {
	version, unknown, ok := pgwire.ReadNegotiateProtocolVersion(body)
	if !ok || unknown != 0 || version>>16 != c.Protocol>>16 || version >= c.Protocol {
		return errors.New("malformed NegotiateProtocolVersion")
	}
	c.Protocol = version
	return nil
}

// startupParams returns the parameters of the startup message, including user and database, in the same order
// as libpq.
func startupParams(who *Identity, as auth.AccountName) []pgwire.Parameter {
	params := []pgwire.Parameter{{Name: "user", Value: as.User}}
	switch who.Replication {
	case pgwire.ReplicationPhysical:
		params = append(params, pgwire.Parameter{Name: "replication", Value: "true"})
	case pgwire.ReplicationDatabase:
		params = append(params,
			pgwire.Parameter{Name: "database", Value: as.Database},
			pgwire.Parameter{Name: "replication", Value: "database"})
	case pgwire.ReplicationNone:
		params = append(params, pgwire.Parameter{Name: "database", Value: as.Database})
	}
	return append(params, who.Params...)
}
