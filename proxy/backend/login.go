package backend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgaddr"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

const (
	// loginTimeout bounds connecting to a backend and logging in.
	loginTimeout = 15 * time.Second
	// maxLoginMessage and maxLoginNotices bound what a server may send outside a
	// session, in bytes: one message, and all notices of a login.
	maxLoginMessage = 1 << 20
	maxLoginNotices = 64 << 10
)

// Identity is as whom a client is logged in on a server, and how its session there begins.
type Identity struct {
	User, Database string // Database is "" for physical replication
	Params         []pgwire.Parameter
	Replication    pgwire.Replication
	Credential     *auth.Credential
	// Account is who the role and the database were when the client came. They may have other
	// names now.
	Account auth.Account
}

// Conn is a connection that is logged in on a server, which waits for a query.
type Conn struct {
	net.Conn          // plain or *tls.Conn; nothing is buffered beside it
	Raw      net.Conn // the TCP or Unix connection itself

	PID      uint32
	Secret   []byte // the server's own cancel key
	Protocol uint32
	Params   []pgwire.Parameter // reported at the login, in order of arrival
	Notices  []byte             // whole NoticeResponses of the login
	Later    []pgwire.Parameter // reported behind the login

	Started  uint64 // when the server was started, in microseconds since 1970; 0: not known
	Account  auth.Account
	Defaults auth.SettingDefaults // of the settings that Account has
}

// terminate closes the connection.
func (c *Conn) terminate() { pgwire.CloseSession(c, time.Now().Add(time.Second)) }

// logInOnce connects to a backend and logs a client in there by these names. The error is a
// *pgwire.ServerError when the server refused.
func (c *Connector) logInOnce(ctx context.Context, b cluster.Backend, t Term, who *Identity, as auth.AccountName, cred *auth.Credential) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	var before *auth.Access
	if t != nil { // a standby may be behind
		before = c.accounts.known(as)
	}
	way := c.route(b.Address, t)
	d, err := way.dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect to backend %q: %w", b.Name, err)
	}
	var conn *Conn
	_, err = way.logIn(ctx, d, func(d *dialed) error {
		conn = &Conn{Conn: d.Conn, Raw: d.raw, Protocol: pgwire.VersionLatest}
		err := conn.startup(startupParams(who, as), d.login(c.credential(b.Address, who, cred), as.User, auth.TrustMD5))
		if err == nil && who.Replication == pgwire.ReplicationNone {
			err = c.identify(ctx, conn, as, before)
		}
		return err
	})
	if err != nil {
		if refused, ok := errors.AsType[*pgwire.ServerError](err); ok {
			refused.Backend = b.Name
			return nil, refused
		}
		return nil, fmt.Errorf("log in on backend %q: %w", b.Name, err)
	}
	return conn, nil
}

// credential returns what a client is logged in with on that server: what the authentication gave, else
// an entry of the password file.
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

// startup sends the startup message and reads up to the first ReadyForQuery.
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
				return errors.New("server is ready before it has authenticated or given its key")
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

// refusal returns the error for the body of an ErrorResponse to a login.
func refusal(body []byte) *pgwire.ServerError {
	return &pgwire.ServerError{
		Raw:     pgwire.AppendMessage(nil, pgwire.ErrorResponse, body),
		Code:    string(pgwire.ErrorField(body, 'C')),
		Message: cleantext.Message(string(pgwire.ErrorField(body, 'M'))),
	}
}

// identify finds out which run of the server it is connected to, and as whom. What a server
// does not want to say stays unknown. before is what the primary has told of the account before
// the login, if it is to the primary: when that is still so, the login has found it, too.
func (c *Connector) identify(ctx context.Context, conn *Conn, as auth.AccountName, before *auth.Access) error {
	if before != nil {
		began := time.Now()
		if _, err := conn.ask(whoSQL); err != nil {
			return err
		}
		now := c.accounts.get(ctx, as)
		if now != nil && !now.Asked.Before(began) && now.Account == before.Account && now.Role == conn.Account.Role && now.Database == conn.Account.Database {
			conn.Account = now.Account
			return nil
		}
	}
	failed, err := conn.ask(loginSQL)
	if err == nil && failed == pgerrcode.QueryCanceled { // the role has a statement_timeout
		_, err = conn.ask("SET LOCAL statement_timeout = 0; " + loginSQL)
	}
	return err
}

// ask sends a query whose row noteLogin takes. failed is the SQLSTATE of an error.
func (c *Conn) ask(sql string) (failed string, err error) {
	if _, err := c.Write(pgwire.AppendQuery(nil, sql)); err != nil {
		return "", fmt.Errorf("ask what the login has found: %w", err)
	}
	var buf []byte
	for {
		typ, body, err := pgwire.ReadMessage(c, &buf, maxLoginMessage)
		if err != nil {
			return "", fmt.Errorf("ask what the login has found: %w", err)
		}
		switch typ {
		case pgwire.DataRow:
			c.noteLogin(body)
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

// noteStartup takes what a server tells between AuthenticationOk and ReadyForQuery.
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

// negotiate takes the version of a server that does not speak the newest one. It
// must know all our options, for we send none.
func (c *Conn) negotiate(body []byte) error {
	version, unknown, ok := pgwire.ReadNegotiateProtocolVersion(body)
	if !ok || unknown != 0 || version>>16 != c.Protocol>>16 || version >= c.Protocol {
		return errors.New("malformed NegotiateProtocolVersion")
	}
	c.Protocol = version
	return nil
}

// startupParams returns the startup parameters with user and database, in the order
// of libpq.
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
