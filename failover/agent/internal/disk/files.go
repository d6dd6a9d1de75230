// Package disk has the file operations of the agent that know nothing about PostgreSQL. Each change is durable when
// its function returns.
package disk

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// Exists reports whether path names a file, a directory or a symbolic link.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// ReadJSON decodes the JSON file at path. It returns nil and no error if the file does not exist.
func ReadJSON[T any](path string) (*T, error) {
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read file: %w", err)
	}
	v := new(T)
	if err := json.Unmarshal(content, v); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return v, nil
}

// WriteJSON is like Write for the JSON encoding of v.
func WriteJSON(path string, v any) error {
	content, err := json.MarshalIndent(v, "", "\t")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return Write(path, append(content, '\n'))
}

// Write replaces a file atomically and durably. Only the server's user can read the new file.
func Write(path string, content []byte) error { return atomicfile.Write(path, content, 0o600) }

// WriteData is like Write for a file of a server. With group access, the group can read the file, as it can read those
// that the server writes. A backup by a member of the group would otherwise fail.
func WriteData(path string, content []byte) error {
	return atomicfile.Replace(path, bytes.NewReader(content), 0o600, likeDirectory)
}

// Mark is like WriteData for an empty file, but is not durable.
func Mark(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(likeDirectory(f), f.Close())
}

// likeDirectory lets the group read a file if the group can read its directory.
func likeDirectory(f *os.File) error {
	dir, err := os.Stat(filepath.Dir(f.Name()))
	if err != nil {
		return err
	}
	return f.Chmod(0o600 | dir.Mode()&0o040)
}

// Remove removes a file if it exists, and syncs its directory.
func Remove(path string) error {
	err := os.Remove(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove file: %w", err)
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

// Rename renames a file or directory, and syncs both parent directories.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return fmt.Errorf("rename: %w", err)
	}
	if err := atomicfile.SyncDir(filepath.Dir(from)); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}

// Copy is like WriteData for the content of the file from. It does nothing if that file does not exist.
func Copy(from, to string) error {
	source, err := os.Open(from)
	if errors.Is(err, fs.ErrNotExist) {
		// The file has been archived and removed in the meantime.
		return nil
	}
	if err != nil {
		return fmt.Errorf("copy file: %w", err)
	}
	defer source.Close()
	return atomicfile.Replace(to, source, 0o600, likeDirectory)
}

// Resolve returns path with symbolic links resolved. Unlike filepath.EvalSymlinks, it also works if the file
// or the target of a link does not exist.
func Resolve(path string) string {
	for range 40 { // the kernel's limit for following symbolic links
		if real, err := filepath.EvalSymlinks(path); err == nil {
			return real
		}
		link, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(link) {
			link = filepath.Join(filepath.Dir(path), link)
		}
		path = link
	}
	if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(parent, filepath.Base(path))
	}
	return filepath.Clean(path)
}
