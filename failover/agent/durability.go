package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// maxWeaknesses is the maximum number of unsafe settings that one problem lists.
const maxWeaknesses = 20

// durabilityQuery returns three result sets:
//  1. Whether synchronous_standby_names is set, whether the server is a primary, and when it last loaded its
//     configuration.
//  2. The server settings that can lose flushed WAL or data in a crash, with their safe values.
//  3. The roles, databases and subscriptions that set synchronous_commit, each with its value and the
//     statement that corrects it.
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
	loaded        string // pg_conf_load_time() when the value was read; only a reload can change the value
}

// waitsForFlush reports whether this value of synchronous_commit makes a commit wait until a standby has
// flushed it.
func waitsForFlush(value string) bool {
	return slices.Contains([]string{"on", "true", "yes", "1", "remote_apply"}, strings.ToLower(value))
}

// flushesLocally reports whether this value of synchronous_commit makes a commit wait for the local WAL
// flush.
func flushesLocally(value string) bool { return !pgconf.IsOff(value) }

// Weaknesses returns the settings that weaken synchronous replication on the local server, as lines for
// pgproxy check. It returns nil if the server cannot be queried.
func (a *Agent) Weaknesses(ctx context.Context) []string {
	conn, err := a.server.Connect(ctx)
	if err != nil {
		return nil
	}
	defer query.Close(conn)
	found, _ := a.durabilityProblems(ctx, conn, new(commitLevel), true)
	var lines []string
	for _, p := range found {
		lines = append(lines, a.deps.Backend+": "+p.Text())
	}
	return lines
}

// durabilityProblems finds the settings that let a failover lose acknowledged commits despite synchronous
// replication. The settings of roles, databases and subscriptions are the same on all servers, so a standby
// reports them only if the catalogs argument is true.
func (a *Agent) durabilityProblems(ctx context.Context, conn query.Conn, level *commitLevel, catalogs bool) ([]cluster.Problem, error) {
	results, err := conn.Run(ctx, durabilityQuery)
	if err != nil {
		return nil, fmt.Errorf("check for settings that weaken synchronous replication: %w", err)
	}
	server, promised := query.Text(results[0])[0], a.deps.Bounds().Synchronous
	safe := waitsForFlush
	if !promised && server[0] != "t" {
		if a.cfg.Storage == nil {
			return nil, nil
		}
		// DRBD replicates every write that the server flushes, so a local flush is sufficient.
		safe = flushesLocally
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
	for _, row := range query.Text(results[1]) {
		others = append(others, serverWeakness(row[0], row[1], row[2], row[3]))
	}
	for _, row := range query.Text(results[2]) {
		switch {
		case safe(row[1]), !catalogs && server[1] != "t":
		case row[0] == "":
			serverWide = append(serverWide, fmt.Sprintf("all roles have synchronous_commit = %s (%s)", row[1], row[2]))
		default:
			others = append(others, fmt.Sprintf("%s has synchronous_commit = %s (%s)", row[0], row[1], row[2]))
		}
	}
	var found []cluster.Problem
	// Unless failover.synchronous is on or strict, a weak server-wide synchronous_commit may be
	// deliberate, so that only selected transactions wait. Report it as ProblemDurability then, and not as
	// the more severe ProblemGuaranteeVoid.
	if !promised {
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

// serverWeakness describes an unsafe server setting and how to correct it.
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

// readCommitLevel returns the server-wide value of synchronous_commit. It opens a separate connection,
// because the agent's other connections override that setting. If a setting of the agent's role or database
// hides the server's value, it uses the value in the configuration files.
func (a *Agent) readCommitLevel(ctx context.Context) (commitLevel, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	cfg, err := a.server.ConnConfig()
	if err != nil {
		return commitLevel{}, err
	}
	delete(cfg.RuntimeParams, "synchronous_commit")
	pg, err := a.server.LogIn(ctx, a.deps.Backend, cfg)
	if err != nil {
		return commitLevel{}, fmt.Errorf("read synchronous_commit: %w", err)
	}
	conn := query.Session{PgConn: pg}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, query.Quietly+`SELECT CASE WHEN source IN ('default', 'configuration file', 'command line') THEN setting
		ELSE coalesce((SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = s.name ORDER BY seqno DESC LIMIT 1), 'on') END, source
		FROM pg_settings s WHERE name = 'synchronous_commit'`)
	if err != nil {
		return commitLevel{}, fmt.Errorf("read synchronous_commit: %w", err)
	}
	return commitLevel{value: row[0], source: row[1]}, nil
}
