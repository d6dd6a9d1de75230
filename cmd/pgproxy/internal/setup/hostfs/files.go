package hostfs

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// WriteFile replaces a file atomically and durably. The content is never readable with a wider mode. In a
// directory that another user than root controls, that user writes and owns the file.
func WriteFile(path string, data []byte, owner Owner, mode fs.FileMode) error {
	user := Controller(path)
	return user.As(func() error { return Replace(path, data, cmp.Or(user, owner), mode) })
}

// Replace is like WriteFile, but it has the caller's access to files. Call it inside Owner.As.
func Replace(path string, data []byte, owner Owner, mode fs.FileMode) error {
	return atomicfile.Replace(path, bytes.NewReader(data), 0o600, func(f *os.File) error {
		return errors.Join(f.Chown(owner.UID, owner.GID), f.Chmod(mode))
	})
}

// EditFile replaces the content of an existing file with the result of edit. It keeps the owner and mode, and
// follows symbolic links.
func EditFile(path string, edit func(old string) string) error {
	return Controller(path).EditFile(path, edit)
}

// WriteFile is like the function WriteFile, but this user writes and owns the file.
func (o Owner) WriteFile(path string, data []byte, mode fs.FileMode) error {
	return o.As(func() error { return Replace(path, data, o, mode) })
}

// EditFile is like the function EditFile, with this user's rights. A user other than root becomes the owner.
func (o Owner) EditFile(path string, edit func(old string) string) error {
	return o.As(func() error { return editFile(path, o, edit) })
}

func editFile(path string, user Owner, edit func(old string) string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	next := edit(string(old))
	if next == string(old) {
		return nil
	}
	stat := info.Sys().(*syscall.Stat_t)
	return Replace(path, []byte(next), cmp.Or(user, Owner{UID: int(stat.Uid), GID: int(stat.Gid)}), info.Mode().Perm())
}

// ReadText returns the decoded text of a file that root has named, or "" if its controller cannot read it.
func ReadText(path string) string { return textfile.Decode([]byte(Controller(path).ReadText(path))) }

// Glob is like Owner.Glob for a pattern that root has named.
func Glob(root, pattern string) []string {
	return Controller(filepath.Join(root, pattern)).Glob(root, pattern)
}

// IgnoreMissing returns err, or nil if err says that a file does not exist.
func IgnoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
