package hostfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// IsEmptyDirectory reports whether a directory is empty or missing. A new file system counts as empty.
func IsEmptyDirectory(path string) bool {
	entries, err := CallAs(Controller(path), os.ReadDir, path)
	if owner := OwnerOf(Resolved(path)); errors.Is(err, fs.ErrPermission) && owner.UID != 0 { // A third user owns a parent.
		entries, err = CallAs(owner, os.ReadDir, path)
	}
	if len(entries) == 1 && entries[0].Name() == "lost+found" { // Only root can list it.
		found, err := os.OpenFile(filepath.Join(path, "lost+found"), os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
		if err != nil {
			return false
		}
		defer found.Close()
		_, err = found.ReadDir(1)
		return errors.Is(err, io.EOF)
	}
	return len(entries) == 0 && (err == nil || errors.Is(err, fs.ErrNotExist))
}

// MakeOwnedDirectory creates a directory and its missing parents. It does not change existing ones.
func MakeOwnedDirectory(dir string, owner Owner, mode fs.FileMode) error {
	if Exists(dir) {
		return nil
	}
	if err := MakeOwnedDirectory(filepath.Dir(dir), owner, mode); err != nil {
		return err
	}
	// The directory gets its name last, so that an interrupted run cannot leave it with the wrong owner.
	temporary := dir + ".pgproxy-mkdir"
	if err := os.MkdirAll(temporary, mode); err != nil {
		return err
	}
	if err := errors.Join(os.Chown(temporary, owner.UID, owner.GID), os.Chmod(temporary, mode)); err != nil {
		return err
	}
	return os.Rename(temporary, dir)
}

// GiveDirectory makes a directory that root has named belong to owner. It creates a missing one.
func GiveDirectory(dir string, owner Owner) error {
	return Controller(dir).As(func() error {
		return errors.Join(MakeOwnedDirectory(dir, owner, 0o700), os.Chown(dir, owner.UID, owner.GID), atomicfile.SyncDir(filepath.Dir(dir)))
	})
}
