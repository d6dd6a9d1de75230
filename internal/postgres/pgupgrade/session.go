package pgupgrade

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// sessionSettings returns the settings of every session on a server of the given version. They are sent at the login,
// because only that overrides the settings of a database or a role.
func sessionSettings(version int) map[string]string {
	all := map[string]string{
		"default_transaction_read_only": "off", "role": "none", "search_path": "pg_catalog", "statement_timeout": "0", "lock_timeout": "0",
		"idle_in_transaction_session_timeout": "0",
	}
	if version >= 14 {
		all["idle_session_timeout"] = "0"
	}
	if version >= 17 { // A login trigger could write to linked files before the agent has recorded that.
		all["event_triggers"], all["transaction_timeout"] = "off", "0"
	}
	return all
}

// sessionVariable returns the environment variable that gives sessionSettings to PostgreSQL's programs.
func sessionVariable(version int) string {
	var options []string
	settings := sessionSettings(version)
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		options = append(options, "-c "+name+"="+settings[name])
	}
	return "PGOPTIONS=" + strings.Join(options, " ")
}

// withSession returns a copy of cfg that has sessionSettings.
func withSession(cfg *pgconn.Config, version int) *pgconn.Config {
	cfg = cfg.Copy()
	maps.Copy(cfg.RuntimeParams, sessionSettings(version))
	return cfg
}

// inDatabase returns a copy of cfg for another database.
func inDatabase(cfg *pgconn.Config, database string) *pgconn.Config {
	cfg = cfg.Copy()
	cfg.Database = database
	return cfg
}

// query runs SQL on a new connection, and returns the rows of the last statement.
func query(ctx context.Context, cfg *pgconn.Config, sql string) (rows [][]string, err error) {
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	for _, values := range results[len(results)-1].Rows {
		row := make([]string, len(values))
		for i, value := range values {
			row[i] = string(value)
		}
		rows = append(rows, row)
	}
	return rows, nil
}
