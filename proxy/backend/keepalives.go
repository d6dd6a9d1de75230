package backend

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/singleflight"

	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// keepalives records which of keepalive.Settings each server leaves at their defaults. A client's connection gets them as
// startup options, which survive RESET ALL. Such options hide the server's own values, so pgproxy's own connections
// look those up instead. The zero value is ready to use, and is safe for concurrent use.
type keepalives struct {
	refresh singleflight.Group
	mu      struct {
		sync.Mutex
		byAddress map[string]serverKeepalives
	}
}

type serverKeepalives struct {
	unset  [len(keepalive.Settings)]bool
	loaded string // value of keepalive.LoadedSQL for which unset was determined, or "" if it never was
	warned bool
}

func (k *keepalives) of(address string) serverKeepalives {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.byAddress[address]
}

func (k *keepalives) update(address string, change func(*serverKeepalives)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.byAddress == nil {
		k.mu.byAddress = make(map[string]serverKeepalives)
	}
	s := k.mu.byAddress[address]
	change(&s)
	k.mu.byAddress[address] = s
}

// options returns the startup options for the settings that neither the server, the role nor the database sets.
func (s serverKeepalives) options(a *auth.Account) (options string) {
	ofAccount := a.SettingList()
	for i, setting := range keepalive.Settings {
		named := func(own auth.Setting) bool { return strings.EqualFold(own.Name, setting.Name) }
		if s.unset[i] && !slices.ContainsFunc(ofAccount, named) {
			options += fmt.Sprintf("-c %s=%d ", setting.Name, setting.Value)
		}
	}
	return options
}

// withOptions puts options in front of the client's own, which therefore win, as its other parameters do. It leaves them
// out if the server would reject the packet for its length.
func withOptions(params []pgwire.Parameter, options string) []pgwire.Parameter {
	const maxStartupPacket = 10000 // MAX_STARTUP_PACKET_LENGTH in PostgreSQL
	all, found := slices.Clone(params), false
	for i, p := range all {
		if p.Name == "options" {
			all[i].Value, found = options+p.Value, true
		}
	}
	if !found {
		all = append(all, pgwire.Parameter{Name: "options", Value: options})
	}
	if options == "" || len(pgwire.AppendStartup(nil, pgwire.Version30, all)) > maxStartupPacket {
		return params
	}
	return all
}

// setKeepalives applies keepalive.Settings to one of pgproxy's own connections, and records the server's values. It
// returns an error only if the connection is lost.
func (c *Connector) setKeepalives(ctx context.Context, address string, conn *pgconn.PgConn) error {
	results, err := conn.Exec(ctx, keepalive.SetSQL(conn.PID())).ReadAll()
	if conn.IsClosed() {
		return fmt.Errorf("set TCP keepalives: %w", err)
	}
	warn := false
	c.keepalives.update(address, func(s *serverKeepalives) {
		if err != nil || len(results) != 2 || len(results[1].Rows) != len(s.unset) {
			// Forget the earlier values, because the address may now lead to a pooler that rejects startup options.
			warn, *s = !s.warned, serverKeepalives{warned: true}
			return
		}
		for i, row := range results[1].Rows {
			// A value of this connection's role or database hides the server's.
			if len(row) == 3 && !slices.Contains([]string{"user", "database", "database user"}, string(row[0])) {
				s.unset[i], s.loaded = string(row[0]) == "default", string(row[1])
			} else if !s.unset[i] && !s.warned {
				warn, s.warned = true, true
				err = fmt.Errorf("the role or database of pgproxy's own connection hides the server's %s", keepalive.Settings[i].Name)
			}
		}
	})
	if warn {
		c.deps.Log.Warn("cannot set TCP keepalives on a server; set them in its configuration", "address", address, "error", err)
	}
	return nil
}

// currentKeepalives returns the values of a server whose keepalive.LoadedSQL is loaded. After a reload, it makes one attempt to
// look them up again. If that fails, the next login of a health check corrects them.
func (c *Connector) currentKeepalives(ctx context.Context, address, loaded string) serverKeepalives {
	if s := c.keepalives.of(address); s.loaded == "" || s.loaded == loaded {
		return s
	}
	_, _, _ = c.keepalives.refresh.Do(address, func() (any, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.Patience)
		defer cancel()
		if err := c.logInBriefly(ctx, address); err != nil {
			c.deps.Log.Info("could not read a server's TCP keepalives after its reload", "address", address, "error", err)
		}
		c.keepalives.update(address, func(s *serverKeepalives) { s.loaded = loaded })
		return nil, nil
	})
	return c.keepalives.of(address)
}

// logInBriefly opens and closes a connection of the monitor role, which calls setKeepalives.
func (c *Connector) logInBriefly(ctx context.Context, address string) error {
	config, err := c.ProbeConfig(address)
	if err != nil {
		return err
	}
	conn, _, err := pgprobe.Login(ctx, config, c.Patience)
	if err == nil {
		pgprobe.Disconnect(conn)
	}
	return err
}
