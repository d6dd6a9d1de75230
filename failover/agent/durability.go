package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// maxWeaknesses bounds how many roles, databases and subscriptions a report names.
const maxWeaknesses = 20

// durabilityQuery returns three results:
//  1. whether the server has synchronous standbys, whether it is the primary, and when it last read its configuration
//  2. settings of the server with which flushed WAL or data may not survive a crash, and their safe values
//  3. roles, databases and subscriptions that set synchronous_commit: what they are, the value, and the statement that corrects it
const durabilityQuery = `SELECT current_setting('synchronous_standby_names') <> '', NOT pg_is_in_recovery(), pg_conf_load_time();
SELECT name, setting, source, boot_val FROM pg_settings WHERE name IN ('fsync', 'full_page_writes', 'data_sync_retry') AND setting <> boot_val ORDER BY 1;
SELECT concat_ws(' in ', 'role ' || quote_ident(rolname), 'database ' || quote_ident(datname)), split_part(s, '=', 2),
	CASE WHEN setrole = 0 AND setdatabase <> 0 THEN 'ALTER DATABASE ' || quote_ident(datname)
	ELSE concat('ALTER ROLE ', coalesce(quote_ident(rolname), 'ALL'), ' IN DATABASE ' || quote_ident(datname)) END || ' RESET synchronous_commit'
FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) s
WHERE lower(s) LIKE 'synchronous\_commit=%'
UNION ALL
SELECT format('subscription %I in database %I', subname, datname), subsynccommit, format('ALTER SUBSCRIPTION %I SET (synchronous_commit = on)', subname)
FROM pg_subscription JOIN pg_database d ON d.oid = subdbid ORDER BY 1`

// commitLevel is the server-wide value of synchronous_commit.
type commitLevel struct {
	value, source string
	loaded        string // pg_conf_load_time() when it was read; the value cannot change before that does
}

// waitsForFlush reports whether a value of synchronous_commit makes a commit wait until a standby has it on disk.
func waitsForFlush(value string) bool {
	return slices.Contains([]string{"on", "true", "yes", "1", "remote_apply"}, strings.ToLower(value))
}

// flushesLocally reports whether a value of synchronous_commit makes a commit wait until the server has it on disk.
func flushesLocally(value string) bool { return !isOff(value) }

// Weaknesses returns the settings that weaken synchronous replication on the local server, as lines for pgproxy check. It
// returns nil if the server cannot be asked.
func (a *Agent) Weaknesses(ctx context.Context) []string {
	conn, err := a.connect(ctx)
	if err != nil {
		return nil
	}
	defer closeConn(conn)
	found, _ := a.durabilityProblems(ctx, conn, new(commitLevel), true)
	var lines []string
	for _, p := range found {
		lines = append(lines, a.deps.Backend+": "+p.Text())
	}
	return lines
}

// durability finds the settings with which a failover can lose an acknowledged commit although replication is synchronous. Roles,
// databases and subscriptions are the same on all servers, so a standby reports them only if catalogs is set.
func (a *Agent) durabilityProblems(ctx context.Context, conn execer, level *commitLevel, catalogs bool) ([]cluster.Problem, error) {
	results, err := conn.exec(ctx, durabilityQuery)
	if err != nil {
		return nil, fmt.Errorf("look for settings that weaken synchronous replication: %w", err)
	}
	server, promised := textRows(results[0])[0], a.deps.Bounds().Synchronous
	safe := waitsForFlush
	if !promised && server[0] != "t" {
		if a.cfg.Storage == nil {
			return nil, nil
		}
		safe = flushesLocally // DRBD replicates what the server flushes
	}
	if level.loaded != server[2] {
		if *level, err = a.readCommitLevel(ctx); err != nil {
			return nil, err
		}
		level.loaded = server[2]
	}
	var serverWide, others []string
	if !safe(level.value) {
		serverWide = append(serverWide, serverWeakness("synchronous_commit", level.value, level.source, "on"))
	}
	for _, row := range textRows(results[1]) {
		others = append(others, serverWeakness(row[0], row[1], row[2], row[3]))
	}
	for _, row := range textRows(results[2]) {
		switch {
		case safe(row[1]), !catalogs && server[1] != "t":
		case row[0] == "":
			serverWide = append(serverWide, fmt.Sprintf("all roles have synchronous_commit = %s (%s)", row[1], row[2]))
		default:
			others = append(others, fmt.Sprintf("%s has synchronous_commit = %s (%s)", row[0], row[1], row[2]))
		}
	}
	var found []cluster.Problem
	if !promised { // with a list of the operator's, single transactions may be meant to ask for a standby
		others = append(serverWide, others...)
	} else if len(serverWide) > 0 {
		found = append(found, cluster.Problem{Kind: cluster.ProblemGuaranteeVoid, Detail: strings.Join(serverWide, "; ")})
	}
	if more := len(others) - maxWeaknesses; more > 0 {
		others = append(others[:maxWeaknesses], fmt.Sprintf("and %d more", more))
	}
	if len(others) > 0 {
		found = append(found, cluster.Problem{Kind: cluster.ProblemDurability, Detail: strings.Join(others, "; ")})
	}
	return found, nil
}

// serverWeakness describes a setting of the server, and how to give it a safe value.
func serverWeakness(name, value, source, safe string) string {
	remedy := fmt.Sprintf("ALTER SYSTEM SET %s = %s; SELECT pg_reload_conf()", name, safe)
	switch {
	case source == "command line":
		remedy = "remove it from the command line, and restart the server"
	case name == "data_sync_retry":
		remedy = "ALTER SYSTEM SET data_sync_retry = off, and restart the server"
	}
	return fmt.Sprintf("the server has %s = %s (%s)", name, value, remedy)
}

// readCommitLevel needs a session of its own, because all others of the agent override synchronous_commit. If a setting of the
// agent's role or database hides the server's value, the configuration files are read instead.
func (a *Agent) readCommitLevel(ctx context.Context) (commitLevel, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	cfg, err := a.localConfig()
	if err != nil {
		return commitLevel{}, err
	}
	delete(cfg.RuntimeParams, "synchronous_commit")
	pg, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return commitLevel{}, fmt.Errorf("read synchronous_commit: %w", err)
	}
	conn := connection{pg}
	defer closeConn(conn)
	row, err := query(ctx, conn, `SELECT CASE WHEN source IN ('default', 'configuration file', 'command line') THEN setting
		ELSE coalesce((SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = s.name ORDER BY seqno DESC LIMIT 1), 'on') END, source
		FROM pg_settings s WHERE name = 'synchronous_commit'`)
	if err != nil {
		return commitLevel{}, fmt.Errorf("read synchronous_commit: %w", err)
	}
	return commitLevel{value: row[0], source: row[1]}, nil
}
