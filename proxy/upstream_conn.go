package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// connectFor logs in to a server on behalf of the client that made the pool request r.
func connectFor(ctx context.Context, to *backend.Connector, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
	by := r.Login.(*clientLogin)
	l, err := to.LogIn(ctx, b, upstream.TermOf(t), &by.Identity)
	if errors.Is(err, backend.ErrOtherAccount) {
		return nil, fmt.Errorf("%w: %w", err, pool.ErrRetryable)
	}
	if err != nil {
		return nil, err
	}
	conn, err := newBackendConn(l, b, t, by)
	if err != nil {
		_ = l.Close()
	}
	return conn, err
}

// connExtras is the data that this package attaches to each pooled server connection.
type connExtras struct {
	sock     *socket              // nil for a replication connection, which uses blocking I/O
	appName  string               // application_name with which the connection was opened
	account  auth.Account         // role and database as they were when the connection logged in
	defaults auth.SettingDefaults // default values of the settings that the role or database overrides
	attached attachedConn         // guarded by the lock of the session that holds the connection
}

// newBackendConn wraps a newly logged-in connection for the pool. If the client has an event loop, it
// registers the connection with that loop.
func newBackendConn(l *backend.Conn, b cluster.Backend, t *pool.PrimaryTerm, by *clientLogin) (*pool.BackendConn, error) {
	kept := &connExtras{appName: by.appName, account: l.Account, defaults: l.Defaults}
	conn := &pool.BackendConn{
		Conn: l.Conn, Raw: l.Raw, Owner: kept, Backend: b.Name, Address: b.Address, User: by.User, Database: by.Database,
		PID: l.PID, Secret: l.Secret, Params: l.Params, Notices: l.Notices, Started: l.Started, Account: l.Account,
	}
	if by.loop != nil {
		k, err := newSocket(by.loop.Loop, l.Conn, t)
		if err != nil {
			return nil, fmt.Errorf("hand a connection to an event loop: %w", err)
		}
		conn.Conn, conn.Raw, kept.sock = k, k, k
	}
	conn.Key, conn.Basis = by.keys(&l.Account)
	for _, p := range l.Later {
		conn.NoteParameter(p.Name, p.Value)
	}
	return conn, nil
}

// adoptAccount replaces the client's role and database information with the newer information from the login
// of connection l. It must be called before the session begins.
func (c *client) adoptAccount(l *pool.BackendConn, p *pool.Pool) {
	old := c.request()
	if l.Key == old.Key {
		return
	}
	c.Account, c.Asked = l.Owner.(*connExtras).account, l.Created
	now := *old.Requester
	now.Key, now.Basis, now.Since, now.Login = l.Key, l.Basis, l.Created, c.login()
	c.poolRequest.Store(pool.NewRequest(now))
	p.Renew(old, c.request())
}

// settingsToRestore returns the SET values that make connection l behave like the client's own login. They
// are needed if ALTER ROLE or ALTER DATABASE changed settings between the client's login and the
// connection's. The session must apply them again after a RESET.
//
// A setting that only the connection has is set back to its default, or skipped if that default is unknown.
// Settings that the client's startup packet sets, or that a session may not change, are skipped too.
func (c *client) settingsToRestore(l *pool.BackendConn) []core.Setting {
	if l.Key == c.request().Key {
		return nil
	}
	login := l.Owner.(*connExtras)
	if login.account.Settings == c.Account.Settings {
		return nil
	}
	had, has := c.Account.SettingList(), login.account.SettingList()
	var all []core.Setting
	add := func(name, value string) {
		if def, _ := login.defaults.Of(name); !def.Fixed && !c.setsAtStartup(name) {
			all = append(all, core.Setting{Name: name, Value: value})
		}
	}
	for _, s := range had {
		if !slices.Contains(has, s) {
			add(s.Name, s.Value)
		}
	}
	for _, s := range has {
		def, known := login.defaults.Of(s.Name)
		if known && !slices.ContainsFunc(had, func(h auth.Setting) bool { return strings.EqualFold(h.Name, s.Name) }) {
			add(s.Name, def.Value)
		}
	}
	return all
}

// setsAtStartup reports whether the client's startup packet sets the named setting. Such a value takes
// precedence over the settings of the role and the database. Any occurrence of the name in the parameter
// "options" counts as setting it.
func (c *client) setsAtStartup(name string) bool {
	for _, p := range c.Params {
		if strings.EqualFold(p.Name, name) {
			return true
		}
		// In the options parameter, a dash can stand for an underscore (ParseLongOption in PostgreSQL).
		if p.Name == "options" && strings.Contains(strings.ReplaceAll(strings.ToLower(p.Value), "-", "_"), strings.ToLower(name)) {
			return true
		}
	}
	return false
}

// defaultIsolation returns, in lower case, the default_transaction_isolation that the client, its role or its
// database sets. It returns "" if none of them sets it.
func (c *client) defaultIsolation() string {
	level := isolationIn(c.Account.Settings)
	for _, p := range c.Params {
		switch {
		case strings.EqualFold(p.Name, "default_transaction_isolation"):
			return strings.ToLower(p.Value) // a startup parameter takes precedence over options
		case p.Name == "options" && c.setsAtStartup("default_transaction_isolation"):
			level = isolationIn(p.Value)
		}
	}
	return level
}

// isolationIn returns the last value that the text settings assigns to default_transaction_isolation, or ""
// if it assigns none. Any value other than repeatable read or serializable is reported as "read committed".
func isolationIn(settings string) string {
	const name = "default_transaction_isolation="
	settings = strings.ReplaceAll(strings.ToLower(settings), "-", "_")
	at := strings.LastIndex(settings, name)
	if at < 0 {
		return ""
	}
	for _, level := range []string{"repeatable read", "serializable"} {
		// Compare only the first word of the isolation level, because the space in "repeatable read" may be
		// escaped.
		if first, _, _ := strings.Cut(level, " "); strings.HasPrefix(settings[at+len(name):], first) {
			return level
		}
	}
	return "read committed"
}
