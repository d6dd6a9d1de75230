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

// The roles of every server. The passwords are no secrets: who lets others than
// 127.0.0.1 in changes them first.
const (
	Superuser   = "postgres" // trusted on the Unix socket
	AppUser     = "app"      // an ordinary role that owns the database app
	MonitorUser = "pgproxy"  // has no rights yet: see pgproxy setup-sql
	ReplUser    = "repl"     // REPLICATION
	AppDatabase = "app"
)

// Password returns the password that a role has from the template.
func Password(role string) string { return role + "-password" }

// roles is run once in the template. The verifiers are made by the server itself.
var roles = strings.Join([]string{
	"ALTER ROLE postgres PASSWORD '" + Password(Superuser) + "'",
	"CREATE ROLE app LOGIN PASSWORD '" + Password(AppUser) + "'",
	"CREATE ROLE pgproxy LOGIN PASSWORD '" + Password(MonitorUser) + "'",
	"CREATE ROLE repl LOGIN REPLICATION PASSWORD '" + Password(ReplUser) + "'",
	"CREATE DATABASE app OWNER app STRATEGY file_copy", // logs one record, not each page
}, ";\n") + ";\n"

// Conf returns a postgresql.conf with these settings.
func Conf(settings map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(&b, "%s = '%s'\n", name, strings.ReplaceAll(settings[name], "'", "''"))
	}
	return b.String()
}

// MakeData makes a data directory of the servers' user with the roles of every
// server in it: a copy of the template, or with fresh by an initdb of its own. Its
// configuration files are the caller's to write. The arguments are further ones of
// initdb; each set of them has a template.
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

// initdb makes a data directory with the roles in it.
func (b Binaries) initdb(ctx context.Context, dir string, args []string) error {
	all := append([]string{
		"-D", dir, "-U", Superuser, "--encoding=UTF8", "--locale=C.UTF-8", "--data-checksums",
		"--auth=trust", "--no-sync", // pg_hba.conf is replaced before the server starts
	}, args...)
	if err := b.run(ctx, "", "initdb", all...); err != nil {
		return err
	}
	if err := b.emptyLog(ctx, dir); err != nil {
		return err
	}
	// The control file remembers these settings, and a standby refuses to start with
	// smaller ones: keep them below what anybody will ask for.
	single := []string{
		"--single", "-D", dir, "-c", "fsync=off", "-c", "max_connections=5", "-c", "max_wal_senders=1",
		"-c", "max_worker_processes=0", "-c", "max_locks_per_transaction=10", "-c", "password_encryption=scram-sha-256", "postgres",
	}
	sql := strings.ReplaceAll(roles, ";\n", "\n")
	if b.Major < 15 {
		sql = strings.ReplaceAll(sql, " STRATEGY file_copy", "") // they know no other
	}
	return b.run(ctx, sql, "postgres", single...)
}

// template returns a data directory to copy from, made by the first caller on
// this machine. A stopped server's directory serves for a primary and, with
// standby.signal in it, for its standbys.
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
	if err := os.RemoveAll(base); err != nil { // of one who was killed in the middle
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

// emptyLog replaces the write-ahead log of a stopped server by an empty one: what
// initdb has logged is a third of the data directory. The new segment is a hole behind
// its first page, and copying a hole costs nothing.
func (b Binaries) emptyLog(ctx context.Context, dir string) error {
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
		const firstPage = 8192 // has the only record, a checkpoint
		if err := errors.Join(os.Truncate(path, firstPage), os.Truncate(path, info.Size())); err != nil {
			return fmt.Errorf("empty the log: %w", err)
		}
	}
	return nil
}
