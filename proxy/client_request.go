package proxy

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// request returns what the pool is asked for in the name of the client. It is made when it is
// first asked for.
func (c *client) request() *pool.Request {
	if r := c.poolRequest.Load(); r != nil {
		return r
	}
	by := c.login()
	q := pool.Requester{User: pool.User{Database: c.Database, Name: c.User, Replication: c.Replication != pgwire.ReplicationNone}, Since: c.Asked, Login: by}
	q.Key, q.Basis = by.keys(&by.Account)
	if c.loop != nil {
		q.Worker = c.loop
	}
	c.poolRequest.CompareAndSwap(nil, pool.NewRequest(q))
	return c.poolRequest.Load()
}

// want tells what the client's session looks for in the next connection.
func (c *client) setWants(w session.Wants) {
	r := c.request()
	if next := r.LookingFor(w); next != r {
		c.poolRequest.Store(next)
	}
}

// clientLogin is what it takes to open a server connection for a client. It is immutable: the pools
// keep it with the last request, and log in by it while the client's session goes on.
type clientLogin struct {
	backend.Identity
	appName          string     // the application_name among Params
	overridesAppName bool       // as in client
	loop             *eventLoop // that serves the connection; nil: it blocks
}

// login is how server connections are opened for the client.
func (c *client) login() *clientLogin {
	return &clientLogin{
		Identity: backend.Identity{
			User: c.User, Database: c.Database, Params: c.Params, Replication: c.Replication, Credential: c.Credential, Account: c.Account,
		},
		appName: c.AppName, overridesAppName: c.overridesAppName, loop: c.loop,
	}
}

// keys returns the key of the connections to an account, and the part of it without the settings
// that are kept for the account. All startup parameters are in it: application_name too, since RESET
// must give the client's own value, but for clients that rename. It is empty for a replication
// connection, which nobody gets a second time.
func (l *clientLogin) keys(a *auth.Account) (key, basis pool.Key) {
	if l.Replication != pgwire.ReplicationNone {
		return "", ""
	}
	b := make([]byte, 0, 256) // on the stack
	b = append(append(append(b, l.Database...), 0), l.User...)
	b = a.AppendIdentity(b)
	if l.overridesAppName {
		b = append(b, 0, 1) // apart from those who have no name to give
	}
	if l.loop != nil {
		b = append(b, 0, 2) // apart from those whose connections block
	}
	switch l.Credential.Kind { // apart from those who have proved a password of the servers: their connections are not for others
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
