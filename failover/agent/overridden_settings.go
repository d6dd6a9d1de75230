package agent

import (
	"context"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// overrides caches the description of the settings whose command-line values override the configuration
// files. overriddenSettings computes it.
type overrides struct {
	queryResult string // result of commandLineQuery from which text was computed
	text        string
}

// commandLineQuery returns the settings that come from the command line, with their values in the
// configuration files. It omits the file locations, and it omits the port unless the files set one.
const commandLineQuery = query.Quietly + `SELECT name, setting, unit, files FROM (SELECT name, setting, unit,
	(SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = lower(s.name) ORDER BY seqno DESC LIMIT 1) AS files
	FROM pg_settings s WHERE source = 'command line') s
	WHERE name NOT IN ('config_file', 'data_directory', 'hba_file', 'ident_file') AND (name <> 'port' OR files IS NOT NULL) ORDER BY 1`

// overriddenSettings describes the settings for which the command line of the running server overrides a
// different value in its configuration files.
func (a *Agent) overriddenSettings(ctx context.Context, last *overrides) (string, error) {
	rows, err := query.Rows(ctx, a.server.Conn, commandLineQuery)
	if err != nil {
		return "", fmt.Errorf("read the server's command-line settings: %w", err)
	}
	if fmt.Sprint(rows) == last.queryResult {
		return last.text, nil
	}
	var differ []string
	for _, row := range rows {
		name, running, unit := row[0], row[1], row[2]
		// postgres -C prints the value in the same unit and spelling as pg_settings.
		files, err := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), name)
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		// postgres -C fails for the setting of an extension, and if the configuration files have an error.
		// Fall back to the value from pg_file_settings.
		if err != nil {
			files = row[3]
		}
		if files != running {
			differ = append(differ, fmt.Sprintf("%s is %s, not %s", name, showSetting(running, unit), showSetting(files, unit)))
		}
	}
	*last = overrides{queryResult: fmt.Sprint(rows), text: strings.Join(differ, "; ")}
	return last.text, nil
}

func showSetting(value, unit string) string {
	switch {
	case value == "":
		return "empty"
	case unit != "":
		return value + " (in " + unit + ")"
	}
	return value
}
