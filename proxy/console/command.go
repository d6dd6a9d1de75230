package console

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// command is a parsed console command.
type command struct {
	tag     string // command tag; empty for an empty query
	show    string // word after SHOW; empty if the command returns no rows
	columns []column
	help    bool
}

// controlCommands maps PgBouncer's administrative commands, which the console rejects, to their pgproxy
// equivalents.
var controlCommands = map[string]string{
	"PAUSE": "pgproxy pause", "RESUME": "pgproxy resume", "SUSPEND": "pgproxy pause", "WAIT_CLOSE": "pgproxy pause --wait 30s",
	"RELOAD": "pgproxy reload", "KILL": "pgproxy kill ID", "KILL_CLIENT": "pgproxy kill ID", "RECONNECT": "pgproxy kill ID",
	"SHUTDOWN": "systemctl stop pgproxy", "DISABLE": "pgproxy reload, after adding a reject line to auth.hba_file", "ENABLE": "pgproxy reload, after editing auth.hba_file",
}

// driverSettings lists the settings that drivers commonly set after connecting. The console accepts and
// ignores SET for them.
var driverSettings = []string{
	"application_name", "bytea_output", "client_encoding", "client_min_messages", "datestyle", "extra_float_digits", "intervalstyle",
	"names", "session", "standard_conforming_strings", "timezone", "time",
}

// parse parses one console command.
func parse(sql string) (command, *pgwire.Error) {
	sql = strings.TrimSpace(sql)
	for strings.HasPrefix(sql, "--") { // skip comments; pgx sends one as a ping
		_, sql, _ = strings.Cut(sql, "\n")
		sql = strings.TrimSpace(sql)
	}
	words := strings.Fields(strings.ToUpper(strings.TrimRight(sql, "; \t\r\n")))
	if len(words) == 0 {
		return command{}, nil
	}
	switch first := words[0]; first {
	case "SHOW":
		if len(words) != 2 {
			break
		}
		if words[1] == "HELP" {
			return command{tag: "SHOW", help: true}, nil
		}
		if columns := tables()[words[1]]; columns != nil {
			return command{tag: "SHOW", show: words[1], columns: columns}, nil
		}
		if i := slices.IndexFunc(Parameters, func(p pgwire.Parameter) bool { return strings.EqualFold(p.Name, words[1]) }); i >= 0 {
			return command{tag: "SHOW", show: words[1], columns: []column{{name: strings.ToLower(words[1]), oid: textOID}}}, nil
		}
	case "SET":
		if len(words) > 1 {
			name, _, _ := strings.Cut(words[1], "=")
			if slices.Contains(driverSettings, strings.ToLower(name)) {
				return command{tag: "SET"}, nil
			}
		}
		return command{}, refuse(first, "the equivalent key in pgproxy.yaml")
	default:
		if ours := controlCommands[first]; ours != "" {
			return command{}, refuse(first, ours)
		}
	}
	// PgBouncer uses this SQLSTATE, and pgcli recognizes a console by it.
	return command{}, &pgwire.Error{
		Code: pgerrcode.ProtocolViolation, Message: fmt.Sprintf("pgproxy: PgBouncer's console has no command %q", sql[:min(len(sql), 100)]),
		Hint: "SHOW HELP lists the commands. For SQL connect to another database.",
	}
}

func refuse(name, ours string) *pgwire.Error {
	return &pgwire.Error{
		Code:    pgerrcode.FeatureNotSupported,
		Message: fmt.Sprintf("pgproxy: this console does not support %s; on the pgproxy host, use: %s", name, ours),
	}
}

// help returns the text of SHOW HELP.
func help() string {
	all := make([]string, 0, len(tables()))
	for name := range tables() {
		all = append(all, name)
	}
	slices.Sort(all)
	return "SHOW " + strings.Join(all, "|")
}
