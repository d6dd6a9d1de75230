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
)

// What lies in a data directory and is not PostgreSQL's: a log archive, dumps, the server's own log. pg_rewind removes what its
// source does not have, and a copy takes the place of the whole directory. (The configuration is kept by itself: the source's
// comes with either.)

// asideSuffix is that of the directory beside a data directory in which they are during a rewind or a copy in place.
const asideSuffix = ".pgproxy-aside"

// foreign returns the names at the top of a data directory that are not PostgreSQL's and hold more than configuration.
func userFiles(dataDir string) ([]string, error) {
	entries, err := os.ReadDir(dataDir)
	if err != nil {
		return nil, fmt.Errorf("look at data directory: %w", err)
	}
	kept := make(map[string]int) // files of the configuration
	err = walkConfiguration(dataDir, func(rel string, info fs.FileInfo) error {
		if !info.IsDir() {
			top, _, _ := strings.Cut(rel, "/")
			kept[top]++
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("look at data directory: %w", err)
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

// checkForeign returns which of it could not be put aside: directories of other users, and beside a mount point, where there is no
// room on the same disk, all but logs.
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
		return room && movable || !room && (isLogDirectory(name) || name == "logfile" || logName.MatchString(name))
	})
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s in %s is not PostgreSQL's, and cannot be put aside for a rewind: move it elsewhere", strings.Join(names, ", "), dataDir)
}

// putAsideForeign moves it out of a data directory that is about to be rewound or emptied.
func (a *Agent) putAsideUserFiles(dataDir string) error {
	names, err := userFiles(dataDir)
	if err != nil || len(names) == 0 {
		return err
	}
	if a.checkSiblingDir(dataDir) != nil {
		return a.checkUserFiles(dataDir)
	}
	if err := os.MkdirAll(dataDir+asideSuffix, 0o700); err != nil {
		return fmt.Errorf("put aside what is not PostgreSQL's: %w", err)
	}
	return moveUserFiles(dataDir, dataDir+asideSuffix, names)
}

// returnForeign puts back what putAsideForeign has moved.
func restoreUserFiles(dataDir string) error {
	entries, err := os.ReadDir(dataDir + asideSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("put back what is not PostgreSQL's: %w", err)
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

// rescueForeign moves it out of a directory that is about to be removed.
func rescueUserFiles(from, to string) error {
	names, err := userFiles(from)
	if err != nil || len(names) == 0 {
		return err
	}
	if err := os.MkdirAll(to, 0o700); err != nil {
		return fmt.Errorf("put aside what is not PostgreSQL's: %w", err)
	}
	return moveUserFiles(from, to, names)
}

func moveUserFiles(from, to string, names []string) error {
	for _, name := range names {
		if err := mergeInto(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return fmt.Errorf("move what is not PostgreSQL's: %w", err)
		}
	}
	return errors.Join(syncDir(from), syncDir(to))
}

// sameFile reports whether two files have the same content: the kept configuration is there already.
func sameFile(a, b string) bool {
	one, err := os.Stat(a)
	if err != nil || !one.Mode().IsRegular() || one.Size() > maxConfigFileSize {
		return false
	}
	x, err1 := os.ReadFile(a)
	y, err2 := os.ReadFile(b)
	return err1 == nil && err2 == nil && bytes.Equal(x, y)
}

// mergeInto moves a file or directory to where there may be one of that name already. A file that is there stays, since a server may
// write to it; the moved one gets another name.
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
