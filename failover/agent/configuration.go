package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// maxConfigFileSize is the size in bytes above which a file is assumed to be a log file rather than
// configuration.
const maxConfigFileSize = 4 << 20

// isLogDirectory reports whether name is one of the default names of the server log directory.
func isLogDirectory(name string) bool { return name == "log" || name == "pg_log" }

// isNotConfiguration reports whether a top-level name in a data directory is known not to be configuration.
// Every other name may be a configuration file, key or certificate of this server, which files from another
// server must not replace.
func isNotConfiguration(name string) bool {
	return datadir.IsPostgresFile(name) || isLogDirectory(name) || name == "lost+found" || name == "core" || strings.HasPrefix(name, "core.") || name == markerInData
}

// saveConfiguration copies the configuration files from dataDir to the agent's directory, where they survive
// the loss of dataDir. If essential files are missing, dataDir is probably being deleted, and the previous
// copy is kept.
func (f files) saveConfiguration(dataDir string, l *local.Layout) error {
	fresh := f.configurationCopy() + ".new"
	if err := os.RemoveAll(fresh); err != nil {
		return fmt.Errorf("save configuration files: %w", err)
	}
	if err := copyConfiguration(dataDir, fresh); err != nil {
		return fmt.Errorf("save configuration files: %w", err)
	}
	if !l.HasConfigFiles(fresh) {
		return removeAll(fresh)
	}
	if err := os.RemoveAll(f.configurationCopy()); err != nil {
		return fmt.Errorf("save configuration files: %w", err)
	}
	return disk.Rename(fresh, f.configurationCopy())
}

// configSignature returns a string that changes whenever a configuration file in dataDir changes.
func configSignature(dataDir string) string {
	var b strings.Builder
	_ = walkConfiguration(dataDir, func(rel string, info fs.FileInfo) error {
		fmt.Fprintf(&b, "%s %d %d\n", rel, info.Size(), info.ModTime().UnixNano())
		return nil
	})
	return b.String()
}

// restoreConfiguration replaces the configuration files of a base backup with this server's saved ones. If
// none were saved, as on a new host, the files from the backup remain.
func (f files) restoreConfiguration(dataDir string) error {
	if err := f.removeSourceFiles(dataDir); err != nil {
		return err
	}
	return f.copyBackConfiguration(dataDir)
}

// removeSourceFiles removes the files that were copied from the source server and do not belong to PostgreSQL
// itself. It removes the source's configuration files only if this server has saved ones to replace them.
func (f files) removeSourceFiles(dataDir string) error {
	names, err := userFiles(dataDir)
	if disk.Exists(f.configurationCopy()) {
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
		return fmt.Errorf("remove files copied from the source server: %w", err)
	}
	return nil
}

// copyBackConfiguration copies the saved configuration files into dataDir, overwriting existing ones.
func (f files) copyBackConfiguration(dataDir string) error {
	if !disk.Exists(f.configurationCopy()) {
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
			return errors.Join(disk.Remove(target), os.Symlink(link, target))
		}
		content, err := os.ReadFile(filepath.Join(from, rel))
		if errors.Is(err, fs.ErrPermission) {
			return nil
		}
		if err != nil {
			return err
		}
		return atomicfile.Replace(target, bytes.NewReader(content), 0o600, func(f *os.File) error { return f.Chmod(copiedMode(info)) })
	})
	return err
}

// copiedMode returns the permissions for the copy of a file. If another user owns the original, group and
// other permissions are removed. PostgreSQL accepts a group-readable key file that root owns, but not one
// that its own user owns.
func copiedMode(info fs.FileInfo) fs.FileMode {
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		return info.Mode().Perm() & 0o700
	}
	return info.Mode().Perm()
}

// logName matches the names of log files, including files rotated by logrotate(8).
var logName = regexp.MustCompile(`\.log([.-]\d[\d.-]*)?(\.gz)?$`)

// walkConfiguration calls visit for each file, link and directory in dir that may be configuration,
// regardless of its owner. It skips PostgreSQL's own files and log files. It also skips unreadable
// directories, because the server cannot read those either.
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
			return nil // the file was removed meanwhile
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

// logDirectory returns the directory of the current server log, according to the current_logfiles file.
func logDirectory(dataDir string) string {
	// The file exists only if logging_collector is on.
	content, _ := os.ReadFile(filepath.Join(dataDir, "current_logfiles"))
	line, _, _ := strings.Cut(string(content), "\n")
	_, file, _ := strings.Cut(line, " ") // for example "stderr log/postgresql.log"
	if !filepath.IsAbs(file) {
		file = filepath.Join(dataDir, file)
	}
	return disk.Resolve(filepath.Dir(file))
}
