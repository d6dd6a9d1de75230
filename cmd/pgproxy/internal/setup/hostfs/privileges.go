package hostfs

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// As calls f with this user's access to files. For root, f keeps the access of the caller.
func (o Owner) As(f func() error) error {
	if o.UID == 0 || os.Geteuid() != 0 {
		return f()
	}
	return osuser.As(uint32(o.UID), uint32(o.GID), o.groups(context.Background()), f)
}

// CallAs returns f(arg), which it calls with a user's access to files.
func CallAs[A, R any](o Owner, f func(A) (R, error), arg A) (result R, err error) {
	err = o.As(func() (err error) { result, err = f(arg); return err })
	return result, err
}

// ReadText returns the content of a file, or "" if this user cannot read it.
func (o Owner) ReadText(path string) string {
	data, _ := CallAs(o, os.ReadFile, path)
	return string(data)
}

// Glob returns the paths below root that match a pattern, as far as this user can list them.
func (o Owner) Glob(root, pattern string) []string {
	paths, _ := CallAs(o, filepath.Glob, filepath.Join(root, pattern)) // A malformed pattern matches nothing.
	return paths
}

// Remove deletes a file or an empty directory as this user, if it exists.
func (o Owner) Remove(path string) error {
	return o.As(func() error { return IgnoreMissing(os.Remove(path)) })
}

// Discard deletes a temporary directory as this user. A leftover does no harm.
func (o Owner) Discard(dir string) { _ = o.As(func() error { return os.RemoveAll(dir) }) }

// OwnerOf returns the owner of a file or a link, or root if there is none. The group is one of that user's own.
func OwnerOf(path string) Owner {
	var stat syscall.Stat_t
	if syscall.Lstat(path, &stat) != nil || stat.Uid == 0 {
		return Owner{}
	}
	o := Owner{UID: int(stat.Uid), GID: int(stat.Gid)}
	if groups := o.groups(context.Background()); len(groups) > 0 && !slices.Contains(groups, stat.Gid) {
		o.GID = int(groups[0])
	}
	return o
}

// Controller returns the first user other than root who owns a directory or a link on the way to an absolute path. It
// returns root if there is none.
func Controller(path string) Owner {
	way := volumes.Way(path)
	for _, passed := range way[:max(len(way)-1, 0)] {
		if o := OwnerOf(passed); o.UID != 0 {
			return o
		}
	}
	return Owner{}
}

// Beside returns the user that creates or renames dir, or a directory next to it, for this user. That is root only if the user
// cannot redirect dir, and either owns it already or root has named it.
func (o Owner) Beside(ctx context.Context, dir string, namedByRoot bool) Owner {
	target := Resolved(dir)
	info, err := os.Lstat(target)
	owned := err == nil && info.IsDir() && OwnerOf(target).UID == o.UID
	system := IsWithin(target, "/etc") || IsWithin(target, "/run") // The user's directories there hold no data.
	given := namedByRoot || owned && !system
	replaceable := func(path string) bool {
		parent, err := os.Stat(filepath.Dir(path))
		if err != nil || parent.Mode()&0o022 == 0 {
			return false
		}
		protected := parent.Mode()&fs.ModeSticky != 0 && Exists(path) && OwnerOf(path).UID == 0
		return !protected && o.CanWrite(ctx, filepath.Dir(path))
	}
	if !given || Controller(dir).UID != 0 || slices.ContainsFunc(volumes.Way(dir), replaceable) {
		return o
	}
	return Owner{}
}

// CanWrite reports whether this user can create files in a directory.
func (o Owner) CanWrite(ctx context.Context, dir string) bool {
	_, err := Execute(o.Command(ctx, "test", "-w", dir))
	return err == nil
}

// OwnerID returns the ID of a directory's owner. It returns "" if that is root or the directory is missing.
func OwnerID(dir string) string {
	var stat syscall.Stat_t
	if syscall.Stat(dir, &stat) != nil || stat.Uid == 0 {
		return ""
	}
	return strconv.Itoa(int(stat.Uid))
}
