package readiness

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// Primary stands for the primary's host in Run.
const Primary = "the primary"

const restartCommand = "`sudo pgproxy restart`"

// Run returns the advice to run a shell command on a host.
func Run(host, command string) string { return "on " + host + ", run `" + command + "`" }

// Psql returns the shell command that runs statements on the host's server as a superuser.
func Psql(statements ...string) string {
	command := "sudo pgproxy server psql"
	for _, sql := range statements {
		if strings.ContainsAny(sql, "\"$`\\!") {
			command += " -c " + shellquote.Word(sql)
		} else {
			command += ` -c "` + sql + `"`
		}
	}
	return command
}

// Reload is the statement that makes a server read its files again.
const Reload = "SELECT pg_reload_conf()"

// Set returns the advice to change a setting of the server. The agent would undo ALTER SYSTEM for a shared setting.
func (s Server) Set(name, value string) string {
	if _, shared := s.Shared[name]; shared {
		return "run `sudo pgproxy config set " + Word(cluster.PostgresPrefix+name+"="+value) + "`"
	}
	return Run(s.Name, Psql(fmt.Sprintf("ALTER SYSTEM SET %s = %s", name, sqlquote.Literal(value)), Reload))
}

var (
	plainWord = regexp.MustCompile(`^[\w./=-]+$`)
	plainName = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)
)

// Word quotes a path or another argument of a shell command, if that is necessary.
func Word(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return shellquote.Word(text)
}

// name quotes the name of a role or a database for SQL or pg_hba.conf, if that is necessary.
func name(text string) string {
	if plainName.MatchString(text) {
		return text
	}
	return sqlquote.Identifier(text)
}
