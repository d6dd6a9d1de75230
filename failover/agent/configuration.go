package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// setting is a line of a file of settings.
type setting struct{ name, value string }

// maxKept bounds a file of the configuration, in bytes. What is longer is a log.
const maxConfigFileSize = 4 << 20

// serverNames are what PostgreSQL itself has at the top of a data directory (manual, "Database File Layout").
var postgresNames = []string{
	"PG_VERSION", "base", "global", "current_logfiles", "postmaster.pid", "postmaster.opts", "standby.signal",
	"recovery.signal", "backup_label", "backup_label.old", "backup_manifest", "tablespace_map", "tablespace_map.old",
	"pg_commit_ts", "pg_dynshmem", "pg_logical", "pg_multixact", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat",
	"pg_stat_tmp", "pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_xact", "pg_internal.init", "autoprewarm.blocks",
}

func isPostgresFile(name string) bool {
	return slices.Contains(postgresNames, name) || strings.HasPrefix(name, "pgsql_tmp") || strings.HasSuffix(name, ".tmp")
}

// isLogs reports whether a name at the top of a data directory is that of the server's own log, by default.
func isLogDirectory(name string) bool { return name == "log" || name == "pg_log" }

// ofServer reports whether a name at the top of a data directory is none of this server's configuration, keys and certificates,
// which a copy from another server must not replace.
func isNotConfiguration(name string) bool {
	return isPostgresFile(name) || isLogDirectory(name) || name == "lost+found" || name == "core" || strings.HasPrefix(name, "core.") || name == markerInData
}

// saveConfiguration copies the configuration in a data directory to where it outlives it. What was kept before
// stays where the directory lacks what its server cannot do without: somebody is deleting it.
func (f files) saveConfiguration(dataDir string, l *layout) error {
	fresh := f.configurationCopy() + ".new"
	if err := os.RemoveAll(fresh); err != nil {
		return fmt.Errorf("keep configuration: %w", err)
	}
	if err := copyConfiguration(dataDir, fresh); err != nil {
		return fmt.Errorf("keep configuration: %w", err)
	}
	if !l.hasConfigFiles(fresh) {
		return removeAll(fresh)
	}
	if err := os.RemoveAll(f.configurationCopy()); err != nil {
		return fmt.Errorf("keep configuration: %w", err)
	}
	return rename(fresh, f.configurationCopy())
}

// configured reports whether a directory has the files that the server reads in its data directory. Initdb makes
// postgresql.auto.conf, which is always there.
func (l *layout) hasConfigFiles(dir string) bool {
	if l.DataDirectory == "" {
		return true // it was never seen running
	}
	for _, file := range []string{l.ConfigFile, l.HBAFile, filepath.Join(l.DataDirectory, "postgresql.auto.conf")} {
		rel, err := filepath.Rel(l.DataDirectory, file)
		if err == nil && filepath.IsLocal(rel) && !exists(filepath.Join(dir, rel)) {
			return false
		}
	}
	return true
}

// signature changes when the configuration in a data directory does.
func configSignature(dataDir string) string {
	var b strings.Builder
	_ = walkConfiguration(dataDir, func(rel string, info fs.FileInfo) error {
		fmt.Fprintf(&b, "%s %d %d\n", rel, info.Size(), info.ModTime().UnixNano())
		return nil
	})
	return b.String()
}

// restore replaces the configuration that came with a copy by the one that was
// kept. Without a kept one, as on a new host, the copy's stays.
func (f files) restoreConfiguration(dataDir string) error {
	if err := f.removeSourceFiles(dataDir); err != nil {
		return err
	}
	return f.copyBackConfiguration(dataDir)
}

// clear removes what came from another server and is not PostgreSQL's, but for a configuration that nothing stands for here.
func (f files) removeSourceFiles(dataDir string) error {
	names, err := userFiles(dataDir)
	if exists(f.configurationCopy()) {
		var entries []fs.DirEntry
		entries, err = os.ReadDir(dataDir)
		for _, e := range entries {
			if !isNotConfiguration(e.Name()) {
				names = append(names, e.Name())
			}
		}
	}
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dataDir, name)))
	}
	if err != nil {
		return fmt.Errorf("remove what is the source's: %w", err)
	}
	return nil
}

// giveBack puts the kept configuration into a data directory, where there may be some of it.
func (f files) copyBackConfiguration(dataDir string) error {
	if !exists(f.configurationCopy()) {
		return nil
	}
	if err := copyConfiguration(f.configurationCopy(), dataDir); err != nil {
		return fmt.Errorf("restore configuration: %w", err)
	}
	return nil
}

func copyConfiguration(from, to string) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	err := walkConfiguration(from, func(rel string, info fs.FileInfo) error {
		target := filepath.Join(to, rel)
		switch {
		case info.IsDir():
			return os.MkdirAll(target, info.Mode().Perm()|0o700)
		case info.Mode()&fs.ModeSymlink != 0:
			link, err := os.Readlink(filepath.Join(from, rel))
			if err != nil {
				return err
			}
			return errors.Join(remove(target), os.Symlink(link, target))
		}
		content, err := os.ReadFile(filepath.Join(from, rel))
		if errors.Is(err, fs.ErrPermission) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := writeFile(target, content); err != nil {
			return err
		}
		return os.Chmod(target, copiedMode(info))
	})
	return err
}

// keptMode returns the permissions of a file that was copied: it is this user's now. PostgreSQL lets the group read a key of root's,
// and refuses that of a key of its own.
func copiedMode(info fs.FileInfo) fs.FileMode {
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		return info.Mode().Perm() & 0o700
	}
	return info.Mode().Perm()
}

// logName matches the names of log files, also of those that logrotate(8) has put aside.
var logName = regexp.MustCompile(`\.log([.-]\d[\d.-]*)?(\.gz)?$`)

// walkConfiguration calls visit for all that is not PostgreSQL's own, also for a file or directory of another user. What this user
// may not read, the server cannot need.
func walkConfiguration(dir string, visit func(rel string, info fs.FileInfo) error) error {
	logs := logDirectory(dir)
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if path == dir {
			return err
		}
		if errors.Is(err, fs.ErrPermission) {
			return nil
		}
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		if filepath.Dir(rel) == "." && isNotConfiguration(rel) {
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil // gone since
		}
		if err != nil {
			return err
		}
		plain := info.Mode().IsRegular() && info.Size() <= maxConfigFileSize &&
			!logName.MatchString(info.Name()) && (filepath.Dir(path) != logs || logs == dir)
		if !plain && !info.IsDir() && info.Mode()&fs.ModeSymlink == 0 {
			return nil
		}
		return visit(rel, info)
	})
}

// logDirectory returns the directory of the files that the server logs to, by the name that log_directory had when it was started.
func logDirectory(dataDir string) string {
	content, _ := os.ReadFile(filepath.Join(dataDir, "current_logfiles")) // it is there with a logging collector only
	line, _, _ := strings.Cut(string(content), "\n")
	_, file, _ := strings.Cut(line, " ") // "stderr log/postgresql.log"
	if !filepath.IsAbs(file) {
		file = filepath.Join(dataDir, file)
	}
	return resolve(filepath.Dir(file))
}

// setReplication writes where a stopped standby gets its WAL from.
func (a *Agent) setReplication(dataDir, conninfo, slot string) error {
	return writeStandbySettings(dataDir, a.configFile(), setting{"primary_conninfo", conninfo}, setting{"primary_slot_name", slot})
}

// writeSettings writes settings of a stopped server as ALTER SYSTEM would, and takes some out. Others stay.
func writeSettings(dataDir string, settings []setting, reset ...string) error {
	path := filepath.Join(dataDir, "postgresql.auto.conf")
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read settings: %w", err)
	}
	var b bytes.Buffer
	for line := range strings.Lines(string(content)) {
		name, _, _ := strings.Cut(strings.TrimSpace(line), "=")
		name = strings.ToLower(strings.TrimSpace(name))
		if !slices.ContainsFunc(settings, func(s setting) bool { return s.name == name }) && !slices.Contains(reset, name) {
			b.WriteString(strings.TrimRight(line, "\r\n") + "\n")
		}
	}
	for _, s := range settings {
		fmt.Fprintf(&b, "%s = %s\n", s.name, quoteSetting(s.value))
	}
	if bytes.Equal(b.Bytes(), content) {
		return nil
	}
	return writeFile(path, b.Bytes())
}

// alterSystem changes settings of the running server, removes others from postgresql.auto.conf, and has the server reload its files.
func (a *Agent) alterSystem(ctx context.Context, settings []setting, reset ...string) error {
	if err := a.editAutoConf(ctx, settings, reset...); err != nil {
		return err
	}
	_, err := query(ctx, &a.localConn, "SELECT pg_reload_conf()")
	return err
}

// editAutoConf is alterSystem without the reload. ALTER SYSTEM locks the file against others. A server that refuses the command
// (allow_alter_system, since version 17) refuses it to all users, so its file can be written directly.
func (a *Agent) editAutoConf(ctx context.Context, settings []setting, reset ...string) error {
	var changes []string
	for _, s := range settings {
		changes = append(changes, "SET "+s.name+" = "+sqlquote.Literal(s.value))
	}
	for _, name := range reset {
		changes = append(changes, "RESET "+name)
	}
	for _, change := range changes { // each alone: it runs outside of a transaction only
		_, err := queryRows(ctx, &a.localConn, "ALTER SYSTEM "+change)
		if pg, refused := asPgError(err); refused && pg.SeverityUnlocalized == "ERROR" { // else the session has ended
			err = writeSettings(a.dataDir(), settings, reset...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// quoteSetting quotes a value for a file of settings (guc-file.l), as ALTER SYSTEM does.
func quoteSetting(value string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(value) + "'"
}

// setSignal says what a stopped server starts as.
func setSignal(dataDir string, standby bool) error {
	if err := remove(filepath.Join(dataDir, "recovery.signal")); err != nil {
		return err
	}
	path := filepath.Join(dataDir, "standby.signal")
	if !standby {
		return remove(path)
	}
	return writeFile(path, nil)
}

// othersWrite is the permission with which PostgreSQL refuses a data directory (checkDataDir in miscinit.c). It lets nobody in:
// others cannot enter the directory.
const othersWrite = 0o002

// setStartable says whether a server starts on a data directory, whoever tries.
func setStartable(dataDir string, startable bool) error {
	info, err := os.Stat(dataDir)
	if err != nil {
		return fmt.Errorf("look at data directory: %w", err)
	}
	mode := info.Mode() | othersWrite
	if startable {
		mode &^= othersWrite
	}
	if err := os.Chmod(dataDir, mode); err != nil {
		return fmt.Errorf("change mode of data directory: %w", err)
	}
	return syncDir(dataDir)
}

// startable is what setStartable has said.
func startable(dataDir string) bool {
	info, err := os.Stat(dataDir)
	return err == nil && info.Mode().Perm()&othersWrite == 0
}
