package setup

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// This file decides whose rights apply to a path. The server's user can redirect any path below its directories with a
// symbolic link, and can name any path in its settings, in the agent's records and in the plan of an upgrade. Therefore:
//
//  1. The server's files, and all paths that come from them, are opened and changed only as Server.Owner.
//  2. A path that root has named is opened and changed as its controller.
//  3. Root creates or renames a directory for the server only where Owner.beside allows it.
//
// Root may ask for the existence, the owner and the file system of any path, and whether a named directory is empty.

// As calls f with this user's access to files. For root, f keeps the access of the caller.
func (o Owner) As(f func() error) error {
	if o.UID == 0 || os.Geteuid() != 0 {
		return f()
	}
	return osuser.As(uint32(o.UID), uint32(o.GID), o.groups(context.Background()), f)
}

// callAs returns f(arg), which it calls with a user's access to files.
func callAs[A, R any](o Owner, f func(A) (R, error), arg A) (result R, err error) {
	err = o.As(func() (err error) { result, err = f(arg); return err })
	return result, err
}

// readText returns the content of a file, or "" if this user cannot read it.
func (o Owner) readText(path string) string {
	data, _ := callAs(o, os.ReadFile, path)
	return string(data)
}

// glob returns the paths below root that match a pattern, as far as this user can list them.
func (o Owner) glob(root, pattern string) []string {
	paths, _ := callAs(o, filepath.Glob, filepath.Join(root, pattern)) // A malformed pattern matches nothing.
	return paths
}

// remove deletes a file or an empty directory as this user, if it exists.
func (o Owner) remove(path string) error {
	return o.As(func() error { return ignoreMissing(os.Remove(path)) })
}

// discard deletes a temporary directory as this user. A leftover does no harm.
func (o Owner) discard(dir string) { _ = o.As(func() error { return os.RemoveAll(dir) }) }

// ownerOf returns the owner of a file or a link, or root if there is none. The group is one of that user's own.
func ownerOf(path string) Owner {
	var stat syscall.Stat_t
	if syscall.Lstat(path, &stat) != nil || stat.Uid == 0 {
		return Owner{}
	}
	o := Owner{int(stat.Uid), int(stat.Gid)}
	if groups := o.groups(context.Background()); len(groups) > 0 && !slices.Contains(groups, stat.Gid) {
		o.GID = int(groups[0])
	}
	return o
}

// controller returns the first user other than root who owns a directory or a link on the way to an absolute path. It
// returns root if there is none.
func controller(path string) Owner {
	way := volumes.Way(path)
	for _, passed := range way[:max(len(way)-1, 0)] {
		if o := ownerOf(passed); o.UID != 0 {
			return o
		}
	}
	return Owner{}
}

// beside returns who creates or renames dir, or a directory next to it, for this user. That is root only if the user
// cannot redirect dir, and either owns it already or root has named it.
func (o Owner) beside(ctx context.Context, dir string, namedByRoot bool) Owner {
	target := resolved(dir)
	info, err := os.Lstat(target)
	owned := err == nil && info.IsDir() && ownerOf(target).UID == o.UID
	system := isWithin(target, "/etc") || isWithin(target, "/run") // The user's directories there hold no data.
	given := namedByRoot || owned && !system
	replaceable := func(path string) bool {
		parent, err := os.Stat(filepath.Dir(path))
		if err != nil || parent.Mode()&0o022 == 0 {
			return false
		}
		protected := parent.Mode()&fs.ModeSticky != 0 && exists(path) && ownerOf(path).UID == 0
		return !protected && o.canWrite(ctx, filepath.Dir(path))
	}
	if !given || controller(dir).UID != 0 || slices.ContainsFunc(volumes.Way(dir), replaceable) {
		return o
	}
	return Owner{}
}

// canWrite reports whether this user can create files in a directory.
func (o Owner) canWrite(ctx context.Context, dir string) bool {
	_, err := execute(o.Command(ctx, "test", "-w", dir))
	return err == nil
}
