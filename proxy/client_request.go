package proxy

import (
	"cmp"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/route"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// request returns the pool request that describes the server connections this client can use. The request is
// built on first use.
func (c *client) request() *pool.Request {
	if r := c.poolRequest.Load(); r != nil {
		return r
	}
	by := c.login()
	of := pool.User{Database: c.Database, Name: by.User, Replication: c.Replication != pgwire.ReplicationNone, Route: c.currentRoute().ID, Mode: c.poolMode()}
	q := pool.Requester{User: of, Since: c.Asked, Login: by}
	q.Key, q.Basis = by.keys(&by.Account)
	if by.loop != nil {
		q.Worker, q.Shard = by.loop, by.loop.index
	}
	r := pool.NewRequest(q)
	c.poolRequest.CompareAndSwap(nil, r)
	return r
}

// setWants records in the pool request which session state the client's next server connection should
// preferably have already, and whether the request is urgent.
func (c *client) setWants(w core.Wants, urgent bool) {
	r := c.request()
	if next := r.LookingFor(w).Urgent(urgent); next != r {
		c.poolRequest.Store(next)
	}
}

// clientLogin holds everything needed to open a server connection for a client. It is immutable, because the
// pool keeps it with the last request and logs in with it concurrently with the client's session.
type clientLogin struct {
	backend.Identity
	appName          string     // value of application_name in Params
	overridesAppName bool       // true if the session sets application_name on each connection it acquires
	loop             *eventLoop // first event loop of the new connection; nil for blocking I/O
}

func (c *client) currentRoute() *route.Route { return cmp.Or(c.route.Load(), mainRoute) }

func (c *client) poolMode() pool.Mode {
	if c.transactionMode {
		return pool.Transaction
	}
	return pool.Session
}

// role returns the role as which the client's statements run on the servers.
func (c *client) role() string { return cmp.Or(c.currentRoute().Role, c.User) }

// serverCredential returns the credential of c.role. The client's own is never offered for another role.
func (c *client) serverCredential() *auth.Credential {
	switch r := c.currentRoute(); {
	case r.Password != nil:
		return r.Password
	case c.role() != c.User:
		return &auth.Credential{Kind: auth.CredentialNone}
	}
	return c.Credential
}

// login returns the parameters for opening server connections on behalf of the client.
func (c *client) login() *clientLogin {
	return &clientLogin{
		Identity: backend.Identity{
			User: c.role(), Database: c.Database, Params: c.Params, Replication: c.Replication, Credential: c.serverCredential(),
			Account: c.Account, Provenance: c.Provenance,
		},
		appName: c.AppName, overridesAppName: c.overridesAppName, loop: c.loop.Load(),
	}
}

// keys returns the pool key for this client's connections under account a. Only connections with the same key
// are interchangeable. basis is the same key without the superuser flag and the settings of the role and the
// database. Both are empty for a replication connection, which is never reused.
//
// The key contains the startup parameters, because RESET must restore the client's own values.
// application_name is left out if the session sets it on each connection itself (overridesAppName).
func (l *clientLogin) keys(a *auth.Account) (key, basis pool.Key) {
	if l.Replication != pgwire.ReplicationNone {
		return "", ""
	}
	b := make([]byte, 0, 256) // allocated on the stack
	b = append(append(append(b, l.Database...), 0), l.User...)
	b = a.AppendIdentity(b)
	if l.overridesAppName {
		// keep these connections apart from those of sessions that do not set application_name on each
		// connection
		b = append(b, 0, 1)
	}
	if l.loop != nil {
		b = append(b, 0, 2) // do not share with clients that use blocking I/O
	}
	// A client that logged in without a PostgreSQL password must not get a server connection that was opened
	// with another client's password.
	switch l.Credential.Kind {
	case auth.CredentialNone:
		b = append(b, 0, 5)
	case auth.CredentialLDAP:
		b = append(b, 0, 6)
	case auth.CredentialMD5, auth.CredentialSCRAM, auth.CredentialPassword, auth.CredentialUnknown:
	}
	for _, p := range l.Params {
		if !l.overridesAppName || !isApplicationName(p) {
			b = append(append(b, 0), p.Name...)
			b = append(append(b, 0), p.Value...)
		}
	}
	n := len(b)
	if a.Super {
		b = append(b, 0, 4)
	}
	if a.Settings != "" {
		b = append(append(b, 0, 3), a.Settings...)
	}
	key = pool.Key(b)
	return key, key[:n]
}
