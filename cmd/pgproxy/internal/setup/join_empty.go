package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgdata"
)

// userObjectsQuery names an object in the current database that initdb has not created, or returns "nothing".
const userObjectsQuery = `SELECT coalesce((SELECT * FROM (
	SELECT 'the database ' || datname FROM pg_database WHERE oid >= 16384 AND datname NOT IN ('postgres', 'template0', 'template1')
	UNION ALL SELECT 'the role ' || rolname FROM pg_roles WHERE oid >= 16384
	UNION ALL SELECT 'the relation ' || relname FROM pg_class WHERE oid >= 16384
	UNION ALL SELECT 'the schema ' || nspname FROM pg_namespace WHERE oid >= 16384 AND nspname NOT LIKE 'pg\_%'
	UNION ALL SELECT 'the function ' || proname FROM pg_proc WHERE oid >= 16384
	UNION ALL SELECT 'the type ' || typname FROM pg_type WHERE oid >= 16384
	UNION ALL SELECT 'the extension ' || extname FROM pg_extension WHERE oid >= 16384
	UNION ALL SELECT 'a large object' FROM pg_largeobject_metadata) AS found LIMIT 1), 'nothing')`

// singleUserRow matches a value in the output of a server in single-user mode.
var singleUserRow = regexp.MustCompile(`(?s) = "(.*?)"\s+\(typeid`)

// checkUnused returns an error unless the local data directory is missing, empty, or holds nothing but what
// initdb has created. It changes nothing, and does not start the server.
func checkUnused(ctx context.Context, s *host.Server) error { return refuseData(s, signOfUse(ctx, s)) }

// signOfUse returns the reason for the error of checkUnused, or nil.
func signOfUse(ctx context.Context, s *host.Server) error {
	if hostfs.IsEmptyDirectory(s.DataDirectory) {
		return nil
	}
	err := checkUnusedFiles(s)
	switch {
	case err != nil:
	case s.Running(ctx):
		err = checkUnusedCatalogs(func(database string) (string, error) { return s.SQL(ctx, database, userObjectsQuery) })
	default:
		err = dialog.During(ctx, "examining a copy of "+s.DataDirectory, func() error { return checkUnusedCopy(ctx, s) })
	}
	return err
}

// refuseData explains a reason why the data directory may be in use. It returns nil if the reason is nil.
func refuseData(s *host.Server, reason error) error {
	if reason == nil {
		return nil
	}
	return fmt.Errorf("%s may contain user data: %w\npgproxy join replaces only an unused cluster. If you do not need this one, stop its server and move the directory away",
		s.DataDirectory, reason)
}

// checkUnusedFiles looks for files that show that a cluster has been used.
func checkUnusedFiles(s *host.Server) error {
	dir := s.DataDirectory
	switch {
	case !hostfs.Exists(filepath.Join(dir, "PG_VERSION")) || !hostfs.Exists(filepath.Join(dir, "global", "pg_control")):
		return errors.New("it has files, but is not a complete data directory")
	case hostfs.Exists(filepath.Join(dir, "standby.signal")) || hostfs.Exists(filepath.Join(dir, "recovery.signal")) || hostfs.Exists(filepath.Join(dir, "backup_label")):
		return errors.New("it is a standby or a backup of another server")
	}
	return s.Owner.As(func() error { return pgdata.CheckUnused(dir) })
}

// checkUnusedCatalogs looks for objects that have no file of their own. query runs userObjectsQuery in a database.
func checkUnusedCatalogs(query func(database string) (string, error)) error {
	for _, database := range []string{"postgres", "template1"} {
		found, err := query(database)
		if err != nil {
			return fmt.Errorf("it cannot be examined: %w", err)
		}
		if found != "nothing" {
			return errors.New("it has " + found)
		}
	}
	return nil
}

// checkUnusedCopy examines a stopped cluster. It runs a server in single-user mode on a temporary copy, so that the
// cluster itself stays as it is.
func checkUnusedCopy(ctx context.Context, s *host.Server) error {
	dir := hostfs.Resolved(s.DataDirectory) + ".pgproxy-inspect"
	if !s.Owner.CanWrite(ctx, filepath.Dir(dir)) {
		return fmt.Errorf("it cannot be examined while its server is stopped, because the user %s cannot make a copy next to it", s.User)
	}
	defer s.Owner.Discard(dir)
	const script = `rm -rf "$2" && cp -RL "$1" "$2" && cd "$2" && rm -f postmaster.pid postgresql.conf postgresql.auto.conf && touch postgresql.conf && chmod 700 .`
	if _, err := hostfs.Execute(s.Owner.Command(ctx, "sh", "-c", script, "sh", hostfs.Resolved(s.DataDirectory), dir)); err != nil {
		return fmt.Errorf("it cannot be examined: %w", err)
	}
	return checkUnusedCatalogs(func(database string) (string, error) {
		cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "postgres"), "--single", "-F", "-D", dir, "-c", "exit_on_error=on", database)
		cmd.Stdin = strings.NewReader(strings.ReplaceAll(userObjectsQuery, "\n", " ") + "\n")
		out, err := hostfs.Execute(cmd)
		if m := singleUserRow.FindStringSubmatch(out); m != nil {
			return m[1], err
		}
		return "", cmp.Or(err, errors.New("the server returned no result"))
	})
}
