package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// A data directory may contain user files that do not belong to PostgreSQL, such as a WAL archive, dumps or
// the server log. pg_rewind removes files that its source does not have, and a rebuild replaces the whole
// directory, so the agent moves user files aside and back. Configuration files are saved separately
// (configuration.go), because both procedures overwrite them with the source's.

// asideSuffix is appended to the path of the data directory to form the directory that holds the user files
// during a rewind or an in-place rebuild.
const asideSuffix = ".pgproxy-aside"

// userFiles returns the top-level files and directories in dataDir that the operator keeps there, such as
// dumps or logs. It excludes PostgreSQL's own files, and entries that hold only configuration files.
func userFiles(dataDir string) ([]string, error) {
	entries, err := os.ReadDir(dataDir)
	if err != nil {
		return nil, fmt.Errorf("examine data directory: %w", err)
	}
	kept := make(map[string]int) // number of configuration files under each top-level name
	err = walkConfiguration(dataDir, func(rel string, info fs.FileInfo) error {
		if !info.IsDir() {
			top, _, _ := strings.Cut(rel, "/")
			kept[top]++
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("examine data directory: %w", err)
	}
	var all []string
	for _, e := range entries {
		if name := e.Name(); !isLogDirectory(name) && isNotConfiguration(name) {
			continue
		}
		files := 0
		_ = filepath.WalkDir(filepath.Join(dataDir, e.Name()), func(_ string, e fs.DirEntry, err error) error {
			if err != nil || !e.IsDir() {
				files++
			}
			return nil
		})
		if files > kept[e.Name()] {
			all = append(all, e.Name())
		}
	}
	return all, nil
}

// checkUserFiles returns an error if dataDir has non-PostgreSQL files that cannot be moved aside for a rewind
// or an in-place rebuild. A directory cannot be moved without write permission. Nothing can be moved if no
// directory can be created next to dataDir, as for a mount point. In that case log files cause no error,
// because losing them is acceptable.
func (a *Agent) checkUserFiles(dataDir string) error {
	names, err := userFiles(dataDir)
	if err != nil {
		return err
	}
	room := a.checkSiblingDir(dataDir) == nil
	names = slices.DeleteFunc(names, func(name string) bool {
		path := filepath.Join(dataDir, name)
		info, err := os.Lstat(path)
		movable := err == nil && (!info.IsDir() || unix.Access(path, unix.W_OK) == nil)
		return room && movable || !room && isLog(name)
	})
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s in %s does not belong to PostgreSQL and cannot be moved aside for a rewind: move it out of the data directory", strings.Join(names, ", "), dataDir)
}

// isLog reports whether a top-level name in a data directory belongs to a server log.
func isLog(name string) bool {
	return isLogDirectory(name) || name == "logfile" || logName.MatchString(name)
}

// putAsideUserFiles moves the files that do not belong to PostgreSQL, such as dumps or logs, out of a data
// directory that is about to be rewound or emptied.
func (a *Agent) putAsideUserFiles(dataDir string) error {
	names, err := userFiles(dataDir)
	if err != nil || len(names) == 0 {
		return err
	}
	if a.checkSiblingDir(dataDir) != nil {
		return a.checkUserFiles(dataDir)
	}
	if err := os.MkdirAll(dataDir+asideSuffix, 0o700); err != nil {
		return fmt.Errorf("move user files out of the data directory: %w", err)
	}
	return moveUserFiles(dataDir, dataDir+asideSuffix, names)
}

// restoreUserFiles moves back the files that putAsideUserFiles has moved.
func restoreUserFiles(dataDir string) error {
	entries, err := os.ReadDir(dataDir + asideSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("move user files back into the data directory: %w", err)
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	if err := moveUserFiles(dataDir+asideSuffix, dataDir, names); err != nil {
		return err
	}
	return removeAll(dataDir + asideSuffix)
}

// rescueUserFiles moves the files that do not belong to PostgreSQL, such as dumps or logs, out of a data
// directory that is about to be removed.
func rescueUserFiles(from, to string) error {
	names, err := userFiles(from)
	if err != nil || len(names) == 0 {
		return err
	}
	if err := os.MkdirAll(to, 0o700); err != nil {
		return fmt.Errorf("move user files out of the data directory: %w", err)
	}
	return moveUserFiles(from, to, names)
}

func moveUserFiles(from, to string, names []string) error {
	for _, name := range names {
		if err := mergeInto(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return fmt.Errorf("move user files: %w", err)
		}
	}
	return errors.Join(atomicfile.SyncDir(from), atomicfile.SyncDir(to))
}

// sameFile reports whether two small files have the same content. That is the case for a configuration file
// that has already been restored.
func sameFile(a, b string) bool {
	one, err := os.Stat(a)
	if err != nil || !one.Mode().IsRegular() || one.Size() > maxConfigFileSize {
		return false
	}
	x, err1 := os.ReadFile(a)
	y, err2 := os.ReadFile(b)
	return err1 == nil && err2 == nil && bytes.Equal(x, y)
}

// mergeInto moves a file or directory to a new path, merging directories that exist on both sides. An
// existing file is kept, because the server may be writing to it; the moved file then gets the suffix
// ".before".
func mergeInto(from, to string) error {
	source, err := os.Lstat(from)
	if err != nil {
		return err
	}
	there, err := os.Lstat(to)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return os.Rename(from, to)
	case err != nil:
		return err
	case source.IsDir() && there.IsDir():
	case sameFile(from, to):
		return os.Remove(from)
	default:
		return os.Rename(from, to+".before")
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := mergeInto(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); err != nil {
			return err
		}
	}
	return os.Remove(from)
}
