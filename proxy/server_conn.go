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
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// termOf is a term for package backend; nil: a standby's connection has none.
func termOf(t *pool.PrimaryTerm) backend.Term {
	if t == nil {
		return nil
	}
	return t
}

// loginBy logs clients in on a backend for the pools.
func poolConnectFunc(to *backend.Connector) func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
	return func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
		by := r.Login.(*clientLogin)
		l, err := to.LogIn(ctx, b, termOf(t), &by.Identity)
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
}

// connExtras is what the sessions keep with each connection of the pools.
type connExtras struct {
	sock     *socket              // nil: it blocks, for a replication client
	appName  string               // the application_name of whoever opened it
	account  auth.Account         // as its login has found it
	defaults auth.SettingDefaults // of the settings that account has
	attached attachedConn         // of the lock of the session that has the connection
}

// newBackendConn makes a connection that was logged in for a client one of the pools.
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

// adopt makes what the login of a connection has found the client's own: its session has not
// begun, and this is the newer truth.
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

// restores returns the settings that the client's login had and that of a connection has not,
// because they were changed in between. Behind a RESET of the connection they are to be made
// again. One whose default is not known stays as the connection has it: no value could be given.
func (c *client) settingsToRestore(l *pool.BackendConn) []session.Setting {
	if l.Key == c.request().Key {
		return nil
	}
	login := l.Owner.(*connExtras)
	if login.account.Settings == c.Account.Settings {
		return nil
	}
	had, has := c.Account.SettingList(), login.account.SettingList()
	var all []session.Setting
	add := func(name, value string) {
		if def, _ := login.defaults.Of(name); !def.Fixed && !c.setsAtStartup(name) {
			all = append(all, session.Setting{Name: name, Value: value})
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

// sets reports that the client has given a setting itself when it connected, which counts for
// more than what the server keeps for its role.
func (c *client) setsAtStartup(name string) bool {
	for _, p := range c.Params {
		if strings.EqualFold(p.Name, name) {
			return true
		}
		// In options a dash stands for an underscore, too (PostgreSQL, ParseLongOption).
		if p.Name == "options" && strings.Contains(strings.ReplaceAll(strings.ToLower(p.Value), "-", "_"), strings.ToLower(name)) {
			return true
		}
	}
	return false
}

// defaultIsolation returns default_transaction_isolation as the client, its role or its database have it, in lower case.
// It returns nothing where they leave it to the server.
func (c *client) defaultIsolation() string {
	level := isolationIn(c.Account.Settings)
	for _, p := range c.Params {
		switch {
		case strings.EqualFold(p.Name, "default_transaction_isolation"):
			return strings.ToLower(p.Value) // it counts for more than options
		case p.Name == "options" && c.setsAtStartup("default_transaction_isolation"):
			level = isolationIn(p.Value)
		}
	}
	return level
}

// isolationIn finds the level in a list of settings, of which the last one holds.
func isolationIn(settings string) string {
	const name = "default_transaction_isolation="
	settings = strings.ReplaceAll(strings.ToLower(settings), "-", "_")
	at := strings.LastIndex(settings, name)
	if at < 0 {
		return ""
	}
	for _, level := range []string{"repeatable read", "serializable"} {
		if first, _, _ := strings.Cut(level, " "); strings.HasPrefix(settings[at+len(name):], first) { // the space may be escaped
			return level
		}
	}
	return "read committed"
}
