package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// An option on the command line of postgres overrides every file. There are three kinds:
//   - The host's, such as those of a service unit. The agent remembers them, and gives them too.
//   - Those of a start by hand, for some maintenance. The agent does not give them again.
//   - The agent's own: raised limits (limits.go) and the port. The agent computes them at each start.

// portOption begins the option with which the agent sets the port. PostgreSQL ignores the case, by which the agent knows its own.
const portOption = "--PORT="

func isOwnOption(option string) bool {
	return isLimitOption(option) || strings.HasPrefix(option, portOption)
}

// portOptions returns the option that makes the server listen on the port of agent.connect, unless it would anyway. The port may be
// only in PGPORT of a user's profile, or the files may be a copy from a host with another port.
func (a *Agent) portOptions(ctx context.Context, options []string) []string {
	cfg, err := a.localConfig()
	if err != nil {
		return nil
	}
	want := fmt.Sprint(cfg.Port)
	if port, err := a.configuredValue(ctx, options, "port"); err != nil || port == want {
		return nil // the server itself says what is wrong with its files
	}
	return []string{portOption + want}
}

// splitOptions groups the words of a command line into options with their values.
func splitOptions(words []string) (options [][]string) {
	const withValue = "BCcDdfhkNprStW" // PostmasterMain in postmaster.c
	for len(words) > 0 {
		n := 1
		if w := words[0]; len(w) == 2 && w[0] == '-' && strings.Contains(withValue, w[1:]) && len(words) > 1 {
			n = 2
		}
		options, words = append(options, words[:n]), words[n:]
	}
	return options
}

// connectionOption matches an option without which the server may not be reachable.
var connectionOption = regexp.MustCompile(`^(-[hikpl]|(-c ?|--)(port|listen.addresses|unix.socket.\w+|hba.file|ident.file|data.directory|ssl[\w-]*)=)`)

// hostOptions returns which options of a server that is in service count as its host's. All do if it is the first start that the
// agent sees, or a service manager made it. Of a later start by hand, only those count that were known or decide how it is reached.
func hostOptions(known *startup, seen []string, byService bool) []string {
	if known == nil || byService {
		return seen
	}
	var kept []string
	for _, option := range splitOptions(seen) {
		same := func(o []string) bool { return slices.Equal(o, option) }
		if slices.ContainsFunc(splitOptions(known.Options), same) || connectionOption.MatchString(strings.Join(option, " ")) {
			kept = append(kept, option...)
		}
	}
	return kept
}

// quotedOption matches an argument in postmaster.opts.
var quotedOption = regexp.MustCompile(` "[^"]*"`)

// forgetOwnOptions removes the agent's options from postmaster.opts, from which pg_ctl restart would give them again.
func forgetOwnOptions(dataDir string) error {
	path := filepath.Join(dataDir, "postmaster.opts")
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the server's command line: %w", err)
	}
	without := quotedOption.ReplaceAllStringFunc(string(content), func(quoted string) string {
		if isOwnOption(strings.Trim(quoted, ` "`)) {
			return ""
		}
		return quoted
	})
	if without == string(content) {
		return nil
	}
	return writeFile(path, []byte(without))
}

// overrides is what the command line of the running server overrides.
type overrides struct {
	queryResult string // the result of commandLineQuery for which text was worked out
	text        string
}

// commandLineQuery returns the settings that come from the command line, with what the files have for them. Those that say where
// the files are do not count, nor does a port of which the files say nothing.
const commandLineQuery = `SELECT name, setting, unit, files FROM (SELECT name, setting, unit,
	(SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = lower(s.name) ORDER BY seqno DESC LIMIT 1) AS files
	FROM pg_settings s WHERE source = 'command line') s
	WHERE name NOT IN ('config_file', 'data_directory', 'hba_file', 'ident_file') AND (name <> 'port' OR files IS NOT NULL) ORDER BY 1`

// overriddenSettings names the settings that the running server has from its command line, and that its files would give another value.
func (a *Agent) overriddenSettings(ctx context.Context, last *overrides) (string, error) {
	rows, err := queryRows(ctx, &a.localConn, commandLineQuery)
	if err != nil {
		return "", fmt.Errorf("look at the server's command line: %w", err)
	}
	if fmt.Sprint(rows) == last.queryResult {
		return last.text, nil
	}
	var differ []string
	for _, row := range rows {
		name, running, unit := row[0], row[1], row[2]
		files, err := a.configuredValue(ctx, a.configOption(), name) // in the same unit and spelling
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		if err != nil { // a setting of an extension, or files with an error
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
