package pgserver

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// These roles and this database exist on every server. The passwords are not secret, so callers must change
// them before they admit connections from addresses other than 127.0.0.1.
const (
	Superuser   = "postgres" // trusted on the Unix socket
	AppUser     = "app"      // an ordinary role that owns the database app
	MonitorUser = "pgproxy"  // has no privileges until pgproxy setup-sql is run
	ReplUser    = "repl"     // has the REPLICATION attribute
	AppDatabase = "app"
)

// Password returns the initial password of a role.
func Password(role string) string { return role + "-password" }

// roles is the SQL that creates the roles and the application database after initdb. The server computes the
// password verifiers.
var roles = strings.Join([]string{
	"ALTER ROLE postgres PASSWORD '" + Password(Superuser) + "'",
	"CREATE ROLE app LOGIN PASSWORD '" + Password(AppUser) + "'",
	"CREATE ROLE pgproxy LOGIN PASSWORD '" + Password(MonitorUser) + "'",
	"CREATE ROLE repl LOGIN REPLICATION PASSWORD '" + Password(ReplUser) + "'",
	"CREATE DATABASE app OWNER app STRATEGY file_copy", // file_copy does not write each page to the WAL
}, ";\n") + ";\n"

// Conf formats settings as the content of a postgresql.conf.
func Conf(settings map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(&b, "%s = '%s'\n", name, strings.ReplaceAll(settings[name], "'", "''"))
	}
	return b.String()
}

// MakeData creates a data directory with the standard roles, owned by the PostgreSQL user. It copies a
// template, or runs initdb if fresh is true. The caller must write the configuration files. initdbArgs are
// additional arguments for initdb; each distinct list has its own template.
func (b Binaries) MakeData(ctx context.Context, dir string, fresh bool, initdbArgs ...string) error {
	if fresh {
		if err := b.Mkdir(dir); err != nil {
			return err
		}
		return b.initdb(ctx, dir, initdbArgs)
	}
	template, err := b.template(ctx, initdbArgs)
	if err != nil {
		return err
	}
	return CopyData(ctx, template, dir)
}

// initdb runs initdb and then creates the standard roles.
func (b Binaries) initdb(ctx context.Context, dir string, args []string) error {
	all := append([]string{
		"-D", dir, "-U", Superuser, "--encoding=UTF8", "--locale=C.UTF-8", "--data-checksums",
		"--auth=trust", "--no-sync", // pg_hba.conf is replaced before the server starts
	}, args...)
	if err := b.run(ctx, "", "initdb", all...); err != nil {
		return err
	}
	if err := b.resetWAL(ctx, dir); err != nil {
		return err
	}
	// pg_control records these settings, and a standby refuses to start with smaller values. Keep them below
	// any value that a test will use.
	single := []string{
		"--single", "-D", dir, "-c", "fsync=off", "-c", "max_connections=5", "-c", "max_wal_senders=1",
		"-c", "max_worker_processes=0", "-c", "max_locks_per_transaction=10", "-c", "password_encryption=scram-sha-256", "postgres",
	}
	sql := strings.ReplaceAll(roles, ";\n", "\n")
	if b.Major < 15 {
		// older versions have no STRATEGY and always copy files
		sql = strings.ReplaceAll(sql, " STRATEGY file_copy", "")
	}
	return b.run(ctx, sql, "postgres", single...)
}

// template returns the path of the template data directory, and creates it if this is the first use on this
// machine. A copy of it can start as a primary, or as a standby if standby.signal is added.
func (b Binaries) template(ctx context.Context, args []string) (string, error) {
	root, err := SharedDir()
	if err != nil {
		return "", err
	}
	key := sha256.Sum256([]byte(b.Dir + "\n" + strings.Join(args, "\n") + "\n" + roles))
	base := filepath.Join(root, fmt.Sprintf("template-%d-%s", b.Major, hex.EncodeToString(key[:6])))
	lock, err := LockFile(base + ".lock")
	if err != nil {
		return "", err
	}
	defer lock.Close()
	dir := filepath.Join(base, "data")
	if _, err := os.Stat(filepath.Join(base, "ready")); err == nil {
		return dir, nil
	}
	if err := os.RemoveAll(base); err != nil { // a killed process may have left an incomplete template
		return "", fmt.Errorf("make template: %w", err)
	}
	if err := b.Mkdir(base); err != nil {
		return "", err
	}
	if err := b.Mkdir(dir); err != nil {
		return "", err
	}
	if err := b.initdb(ctx, dir, args); err != nil {
		return "", fmt.Errorf("make template: %w", err)
	}
	return dir, b.WriteFile(filepath.Join(base, "ready"), "")
}

// resetWAL replaces the WAL of a stopped server with an empty segment, because initdb's WAL is a third of the
// data directory. The new segment is sparse after its first page, so copying it is almost free.
func (b Binaries) resetWAL(ctx context.Context, dir string) error {
	if err := b.run(ctx, "", "pg_resetwal", "-D", dir); err != nil {
		return err
	}
	segments, err := filepath.Glob(filepath.Join(dir, "pg_wal", "0*"))
	if err != nil {
		return fmt.Errorf("find the log: %w", err)
	}
	for _, path := range segments {
		info, err := os.Stat(path)
		if err != nil {
			return fmt.Errorf("empty the log: %w", err)
		}
		const firstPage = 8192 // the first page contains the only record, a checkpoint
		if err := errors.Join(os.Truncate(path, firstPage), os.Truncate(path, info.Size())); err != nil {
			return fmt.Errorf("empty the log: %w", err)
		}
	}
	return nil
}
