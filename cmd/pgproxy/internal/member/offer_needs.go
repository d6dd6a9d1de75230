package member

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// needsQuery returns the fields of invite.Needs that describe a server, as JSON. It leaves out what the role may
// not read.
const needsQuery = `SET search_path = pg_catalog; SET statement_timeout = 0;
WITH spaces AS (SELECT pg_tablespace_location(oid) AS dir,
	CASE WHEN pg_has_role('pg_read_all_stats', 'USAGE') THEN pg_tablespace_size(oid) ELSE 0 END AS bytes FROM pg_tablespace)
SELECT json_build_object(
	'feedback', current_setting('hot_standby_feedback')::bool,
	'bytes', (SELECT sum(bytes) FROM spaces WHERE dir NOT LIKE '/%'),
	'tablespaces', (SELECT json_object_agg(dir, bytes) FROM spaces WHERE dir LIKE '/%'),
	'locales', ARRAY(SELECT datcollate::text FROM pg_database UNION SELECT datctype::text FROM pg_database
		UNION SELECT setting FROM pg_settings WHERE name IN ('lc_messages', 'lc_monetary', 'lc_numeric', 'lc_time')),
	'standbys', ARRAY(SELECT host(client_addr) FROM pg_stat_replication r WHERE client_addr IS NOT NULL AND replay_lsn IS NOT NULL
		AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical')),
	'sync_names', current_setting('synchronous_standby_names'),
	'libraries', ARRAY(SELECT trim(' "' FROM entry) FROM pg_settings, unnest(string_to_array(setting, ',')) AS entry
		WHERE name = 'shared_preload_libraries'))`

// offerNeeds describes what a joining host must provide.
func (m *member) offerNeeds(ctx context.Context, h invite.Host, p *invite.Preview) error {
	c := m.running().Config
	p.Needs = invite.Needs{MonitorUser: c.Monitor.User, MonitorDatabase: c.Monitor.Database}
	if h.Witness || c.Agent == nil || p.PrimaryAddress == "" {
		return nil
	}
	p.Needs.ReplicationUser = c.Agent.Replication.User
	p.Needs.Shared = sharedNeeds(m.main.watchdog.State().Shared.Settings(), c.Agent.DataDirectory)
	config, err := m.main.upstream.MonitorConfig(p.PrimaryAddress)
	if err != nil {
		return err
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return fmt.Errorf("%w: connect to the primary: %w", invite.ErrUnavailable, err)
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, needsQuery).ReadAll()
	if err != nil {
		return fmt.Errorf("%w: query the primary: %w", invite.ErrUnavailable, err)
	}
	if err := json.Unmarshal(results[len(results)-1].Rows[0][0], &p.Needs); err != nil {
		return err
	}
	if server := m.describePrimary(ctx, p.Primary); server != nil {
		addDatabaseNeeds(&p.Needs, server)
	}
	return nil
}

// sharedNeeds returns what the shared settings need from a new host. It omits the files in the data directory, which are
// copied, and what this member does not find either, because that may be optional or on another PATH.
func sharedNeeds(settings map[string]string, dataDirectory string) []pgconf.Need {
	return slices.DeleteFunc(pgconf.Needs(settings), func(n pgconf.Need) bool {
		unused := (n.Setting == "archive_command" || n.Setting == "archive_library") && settings["archive_mode"] == "off"
		copied := strings.HasPrefix(n.Name, filepath.Clean(dataDirectory)+"/")
		return unused || copied || n.Missing("")
	})
}

// describePrimary returns nil if the primary's agent does not respond. The new host then reports a missing extension or
// another collation version after it has joined.
func (m *member) describePrimary(ctx context.Context, primary string) *cluster.ServerConfiguration {
	b, deps := m.main.watchdog.State().Backend(primary), m.main.operatorDeps()
	if b == nil || b.Agent == "" {
		return nil
	}
	h, err := deps.DescribeMember(ctx, b.Agent)
	if h.Server == nil {
		m.main.log.Warn("cannot check that a joining host has the primary's extensions and collations", "err", err, "server", h.ServerError)
	}
	return h.Server
}

// addDatabaseNeeds adds the extensions and collations of the primary's databases. It leaves out a locale that the
// primary's host lacks too.
func addDatabaseNeeds(needs *invite.Needs, primary *cluster.ServerConfiguration) {
	needs.Extensions = make(map[string][]string)
	for _, e := range primary.Extensions {
		needs.Extensions[e.Name] = e.Files
	}
	for _, n := range primary.Needs {
		if n.Missing {
			continue
		}
		if !n.ICU && !slices.Contains(needs.Locales, n.Locale) {
			needs.Locales = append(needs.Locales, n.Locale)
		}
		if c := (invite.Collation{ICU: n.ICU, Locale: n.Locale, Version: n.Recorded}); c.Version != "" && !slices.Contains(needs.Collations, c) {
			needs.Collations = append(needs.Collations, c)
		}
	}
}
