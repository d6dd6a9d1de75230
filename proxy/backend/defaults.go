package backend

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// defaultsQueries reads and caches the server's default values of settings, which apply if neither the role
// nor the database overrides them. It is safe for concurrent use.
type defaultsQueries struct {
	monitor *monitor

	mu struct {
		sync.Mutex
		known auth.SettingDefaults
		at    time.Time
	}
}

// defaultsAge is how long the defaults are cached. They can change with the server's configuration.
const defaultsAge = time.Minute

// of returns the server's default values for at least those settings that the role or database in a
// overrides. It returns nil if they override none. If no server responds, it returns the cached defaults,
// which may be incomplete or nil.
func (d *defaultsQueries) of(ctx context.Context, a *auth.Account) auth.SettingDefaults {
	settings := a.SettingList()
	if len(settings) == 0 {
		return nil
	}
	d.mu.Lock()
	known, fresh := d.mu.known, time.Since(d.mu.at) < defaultsAge
	d.mu.Unlock()
	names := make([]string, 0, len(settings)+len(known))
	for _, s := range settings {
		name := strings.ToLower(s.Name)
		if _, ok := known[name]; !ok {
			fresh = false
		}
		names = append(names, name)
	}
	if fresh {
		return known
	}
	for name := range known {
		names = append(names, name)
	}
	read, err := d.monitor.settingDefaults(ctx, names)
	if err != nil {
		d.monitor.connector.deps.Log.Debug("could not read the default values of settings", "error", err)
		return known
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.known, d.mu.at = read, time.Now()
	return read
}

// defaultsSQL reads the values that settings have in a connection without overrides. If the monitor's own
// value comes from ALTER ROLE or ALTER DATABASE, the configured value is not visible, and the compiled-in
// default is used instead.
const defaultsSQL = `SELECT n, CASE WHEN s.source OPERATOR(pg_catalog.~) 'global|database|^user' THEN s.boot_val ELSE s.reset_val END,` +
	` s.context OPERATOR(pg_catalog.<>) 'user' FROM pg_catalog.unnest($1::pg_catalog.text[]) AS n LEFT JOIN pg_catalog.pg_settings AS s ON pg_catalog.lower(s.name) OPERATOR(pg_catalog.=) n`

// settingDefaults reads the defaults from the primary or, if that fails, from a standby. It opens a separate
// connection.
func (m *monitor) settingDefaults(ctx context.Context, names []string) (auth.SettingDefaults, error) {
	state := m.connector.deps.State()
	err := m.connector.noServer(state)
	for _, b := range m.connector.toAsk(state) {
		var d auth.SettingDefaults
		if d, err = m.settingDefaultsOf(ctx, b, names); err == nil {
			return d, nil
		}
	}
	return nil, err
}

func (m *monitor) settingDefaultsOf(ctx context.Context, b cluster.Backend, names []string) (auth.SettingDefaults, error) {
	t, err := m.connector.deps.Term(b)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, m.connector.Patience)
	defer cancel()
	config, err := m.config(b.Address, m.connector.rules.Load().monitor.Database, t)
	if err != nil {
		return nil, err
	}
	conn, err := m.logIn(ctx, b.Name, config)
	if err != nil {
		return nil, fmt.Errorf("read default values of settings: %w", err)
	}
	defer closeAll(&MonitorConn{Conn: conn})
	rows, err := conn.Query(ctx, defaultsSQL, names)
	if err != nil {
		return nil, fmt.Errorf("read default values of settings: %w", err)
	}
	all := make(auth.SettingDefaults)
	var name string
	var value pgtype.Text
	var fixed pgtype.Bool
	_, err = pgx.ForEachRow(rows, []any{&name, &value, &fixed}, func() error {
		all[name] = auth.SettingDefault{Value: value.String, Fixed: fixed.Bool}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read default values of settings: %w", err)
	}
	return all, nil
}
