package check

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// checkServer checks the local server through conn, and returns its values of datadir.StandbyLimits.
func (c *pass) checkServer(ctx context.Context, conn query.Conn) (limits datadir.Limits, err error) {
	row, err := query.Row(ctx, conn, "SELECT current_user, current_setting('is_superuser')")
	if err != nil {
		return limits, err
	}
	if row[1] != "on" { // The views of the files need a superuser too.
		c.add(partServer, cluster.Defect{
			Blocks: cluster.CanLead | cluster.CanFollow, Advice: "as a superuser, run ALTER ROLE " + sqlquote.Identifier(row[0]) + " SUPERUSER",
			Text: "the role " + row[0] + " in agent.connect is not a superuser: in a failover, this server can neither be promoted nor follow another server",
		})
		return limits, nil
	}
	for _, check := range []func(context.Context, query.Conn) error{c.checkRoles, c.checkStart, c.checkSyncNames, c.noteLeftovers} {
		if err := check(ctx, conn); err != nil {
			return limits, err
		}
	}
	c.checkRejoin()
	return local.QueryLimits(ctx, conn)
}

// note records something that makes no failover fail.
func (c *pass) note(format string, args ...any) {
	c.add(partServer, cluster.Defect{Text: fmt.Sprintf(format, args...)})
}

// roleQuery returns the fields of readiness.Role for a role and a database, or NULL if there is no such role.
const roleQuery = `SELECT (SELECT json_build_object('exists', true, 'can_log_in', rolcanlogin, 'replicates', rolreplication OR rolsuper,
	'expired', rolvaliduntil < now(), 'no_sessions', rolconnlimit = 0 AND NOT rolsuper,
	'can_connect', rolsuper OR NOT EXISTS (SELECT FROM pg_database d
		WHERE datname = %s AND (datconnlimit = 0 OR NOT has_database_privilege(r.oid, d.oid, 'CONNECT'))),
	'reads_stats', pg_has_role(r.oid, 'pg_read_all_stats', 'USAGE'), 'md5', starts_with(rolpassword, 'md5'),
	'can_rewind', (SELECT bool_and(has_function_privilege(r.oid, f, 'EXECUTE')) FROM unnest(ARRAY['pg_ls_dir(text,boolean,boolean)',
		'pg_stat_file(text,boolean)', 'pg_read_binary_file(text)', 'pg_read_binary_file(text,bigint,bigint,boolean)']) f))
	FROM pg_authid r WHERE rolname = %s)`

// checkRoles checks pgproxy's roles, which are the same on all servers.
func (c *pass) checkRoles(ctx context.Context, conn query.Conn) error {
	for _, role := range []*readiness.Role{&c.replication, &c.monitor} {
		unused := role.User == "" || role.Replication && c.server.OnDRBD && c.server.Others == 0
		if unused {
			continue
		}
		if err := queryJSON(ctx, conn, fmt.Sprintf(roleQuery, sqlquote.Literal(role.Database), sqlquote.Literal(role.User)), role); err != nil {
			return err
		}
		d := cluster.Defect{Blocks: cluster.CanStart | cluster.CanLead}
		if role.Replication {
			d.Blocks = cluster.CanFollow
		}
		if d.Text, d.Advice = role.WhyNoLogin(); d.Text != "" {
			c.roleAtFault[role.User] = true
			c.add(partServer, d)
		} else {
			c.add(partServer, role.CheckPrivileges(c.server)...)
		}
	}
	return nil
}

// queryJSON decodes the only value of a query into result. NULL leaves result unchanged.
func queryJSON(ctx context.Context, conn query.Conn, sql string, result any) error {
	row, err := query.Row(ctx, conn, sql)
	if err != nil || row[0] == "" {
		return err
	}
	return json.Unmarshal([]byte(row[0]), result)
}

// syncNamesQuery returns the receivers that confirm commits and are no standby, the standbys that do so and are not among
// the given names, synchronous_standby_names, whether the command line sets that, and the server's version.
const syncNamesQuery = `SELECT
	(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
		WHERE sync_state IN ('sync', 'quorum') AND (replay_lsn IS NULL OR EXISTS (
			SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND slot_type = 'logical'))),
	(SELECT string_agg(DISTINCT application_name, ', ') FROM pg_stat_replication r
		WHERE sync_state IN ('sync', 'quorum') AND replay_lsn IS NOT NULL AND application_name NOT IN (%s) AND NOT EXISTS (
			SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND (slot_type = 'logical' OR starts_with(slot_name, '` + plan.SlotPrefix + `')))),
	current_setting('synchronous_standby_names'), (SELECT source = 'command line' FROM pg_settings WHERE name = 'synchronous_standby_names'),
	current_setting('server_version_num')`

// checkSyncNames checks which standbys confirm commits now, and which would do so if this server were the primary.
func (c *pass) checkSyncNames(ctx context.Context, conn query.Conn) error {
	known := []string{"''"}
	for _, b := range c.backends {
		known = append(known, sqlquote.Literal(b.Name))
	}
	row, err := query.Row(ctx, conn, fmt.Sprintf(syncNamesQuery, strings.Join(known, ", ")))
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	if receivers := r.Text(); receivers != "" { // receivers such as pg_receivewal and logical subscribers
		c.note("synchronous_standby_names lets %s confirm commits, but it is not a standby: commits that only it has are lost in a failover", receivers)
	}
	if unknownStandbys := r.Text(); unknownStandbys != "" {
		c.note("synchronous_standby_names lets %s confirm commits, but it is not in backends: a failover waits for an operator, because that standby may be the only one with a commit", unknownStandbys)
	}
	names, namesErr := cluster.ParseSyncNames(r.Text())
	if fixed := r.Text() == "t"; fixed && c.deps.State != nil && c.deps.State().Guarantee != nil {
		c.note("synchronous_standby_names is set on the command line: as the primary, this server would not wait for the standbys that pgproxy chooses (failover.synchronous)")
	}
	if update := releaseWithSyncFix(r.Number()); update != "" && c.deps.Synchronous() {
		c.note("this PostgreSQL version does not wait for synchronous standbys for a moment after each start (failover.synchronous): update it to PostgreSQL %s", update)
	}
	if namesErr != nil || c.deps.OwnsSyncNames() { // The promotion sets a value that pgproxy manages.
		return r.Err
	}
	listsItself := slices.ContainsFunc(names.Names, c.deps.IsOwnName)
	others := slices.DeleteFunc(names.Names, c.deps.IsOwnName)
	if len(others) >= names.Num || slices.Contains(others, "*") {
		return r.Err
	}
	d := cluster.Defect{Text: fmt.Sprintf("synchronous_standby_names lists %d other servers but requires %d: if this server became the primary, commits would wait forever", len(others), names.Num)}
	// A promotion replaces the server's own name with that of the old primary, which then only has to return.
	if !listsItself {
		d.Blocks, d.Advice = cluster.CanLead, "list the other servers there, or run `sudo pgproxy config set failover.synchronous=on`"
	}
	c.add(partServer, d)
	return r.Err
}

// TooOld returns a text if the server behind conn has an unsupported version, and otherwise "".
func TooOld(conn *pgconn.PgConn) string {
	version, _, _ := strings.Cut(conn.ParameterStatus("server_version"), " ")
	var major int
	if _, err := fmt.Sscanf(version, "%d", &major); err != nil || major >= 13 {
		return ""
	}
	return fmt.Sprintf("the server has version %s, but %s", version, VersionNeeded)
}

// releaseWithSyncFix returns the minor release that the given server_version_num has to be updated to, so
// that commits wait for a synchronous standby right from the start of the server. It returns "" if the
// version already has that fix. See the release notes of May 2025: "Fix race condition in handling of
// synchronous_standby_names immediately after startup".
func releaseWithSyncFix(version uint64) (newer string) {
	major, minor := version/10000, version%10000
	if first := map[uint64]uint64{13: 21, 14: 18, 15: 13, 16: 9, 17: 5}[major]; minor < first {
		return fmt.Sprintf("%d.%d", major, first)
	}
	return ""
}

// VersionNeeded is the end of each text that TooOld returns.
const VersionNeeded = "pgproxy needs PostgreSQL 13 or later"

func (c *pass) noteLeftovers(ctx context.Context, conn query.Conn) error {
	texts, err := c.deps.Leftovers(ctx, conn)
	for _, text := range texts {
		c.note("%s", text)
	}
	return err
}
