package autoconf

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// plainName matches the name of a setting that ALTER SYSTEM takes without quotes.
var plainName = regexp.MustCompile(`^[a-z]+(_[a-z0-9]+)+$`)

// alterSystem writes one entry with ALTER SYSTEM, which locks the file against an operator's concurrent command.
func (f *File) alterSystem(ctx context.Context, conn query.Conn, name string, entry Entry) error {
	arguments := elements(name, entry.Value)
	if entry.Set && len(arguments) == 0 {
		return f.appendEntry(ctx, conn, name, entry) // ALTER SYSTEM would write a list with one empty element
	}
	if strings.Contains(name, ".") {
		// Before PostgreSQL 17, ALTER SYSTEM knows the setting of a library that is not loaded only if the session has
		// named it. NULL leaves the setting at its default.
		literal := sqlquote.Literal(name)
		if _, err := query.Rows(ctx, conn, "SELECT set_config("+literal+", NULL, false) WHERE current_setting("+literal+", true) IS NULL"); err != nil {
			return err
		}
	}
	if !plainName.MatchString(name) {
		name = pgx.Identifier(strings.Split(name, ".")).Sanitize()
	}
	statement := "ALTER SYSTEM RESET " + name
	if entry.Set {
		for i := range arguments {
			arguments[i] = sqlquote.Literal(arguments[i])
		}
		statement = "ALTER SYSTEM SET " + name + " = " + strings.Join(arguments, ", ")
	}
	_, err := query.Rows(ctx, conn, statement)
	return err
}

// appendEntry writes an entry that ALTER SYSTEM cannot write as it is. Unlike a rewrite, an appended line cannot
// discard an operator's concurrent change (PostgreSQL manual, "Parameter Interaction via the Configuration File").
// That change can discard the line, which is then appended again.
func (f *File) appendEntry(ctx context.Context, conn query.Conn, name string, entry Entry) error {
	return sleep.Until(ctx, func() (bool, error) {
		if err := f.alterSystem(ctx, conn, name, Entry{}); err != nil {
			return false, err
		}
		file, err := os.OpenFile(Path(f.dir()), os.O_WRONLY|os.O_APPEND, 0)
		if err == nil {
			size, _ := file.Seek(0, io.SeekEnd) // It cannot fail on a regular file.
			_, err = file.WriteString(withinPage(pgconf.FormatLine(name, entry.Value), size))
			err = errors.Join(err, file.Close())
		}
		if err != nil {
			return false, fmt.Errorf("write %s: %w", name, err)
		}
		// This command changes no entry. It waits for a command that has read the file without the line, and syncs the
		// file to disk.
		if err := f.alterSystem(ctx, conn, "pgproxy.unused", Entry{}); err != nil {
			return false, err
		}
		now, err := f.Read()
		return now[name] == entry, err
	})
}

// withinPage pads a line for a file of the given size, so that it crosses no page boundary. The kernel extends a file page
// by page, and a concurrent ALTER SYSTEM would fail on half a line.
func withinPage(line string, size int64) string {
	const page = 4096
	if room := int(page - size%page); len(line) > room {
		return strings.Repeat("\n", room) + line
	}
	return line
}
