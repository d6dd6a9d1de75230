package restore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// A place is a directory with files of the server. A restore moves its entries, because the directory itself may be a
// mount point, or a tablespace that another version shares.
type place struct {
	Dir    string    `json:"dir"`
	Prefix string    `json:"prefix,omitempty"` // begins the names of the server's entries
	WAL    bool      `json:"wal,omitempty"`    // true for the target of pg_wal
	Began  time.Time `json:"began"`
	Moved  int       `json:"moved,omitempty"` // number of entries that were moved aside
}

// aside returns the directory for the old entries.
func (p place) aside() string {
	return p.Dir + ".pgproxy-before-" + p.Began.UTC().Format("20060102-150405")
}

func asides(places []place) (dirs []string) {
	for _, p := range places {
		dirs = append(dirs, p.aside())
	}
	return dirs
}

// covers reports whether dir moves with one of the places.
func covers(places []place, dir string) bool {
	return slices.ContainsFunc(places, func(p place) bool { return dir == p.Dir || p.Prefix == "" && hostfs.IsWithin(dir, p.Dir) })
}

// findPlaces returns the places of the server, or the reason why its files cannot be moved.
func findPlaces(ctx context.Context, l host.LocalServer) ([]place, error) {
	if hostfs.Exists(l.AgentFile("marker.json")) || !hostfs.Exists(l.AgentFile("configuration/"+host.AutoConf)) {
		return nil, errors.New("the agent is repairing this server, or has not saved its configuration yet; see pgproxy status")
	}
	var saved struct { // The links may be lost with the data directory.
		WAL         string            `json:"wal_directory"`
		Tablespaces map[string]string `json:"tablespaces"`
	}
	if err := l.ReadRecord(host.LayoutFile, &saved); err != nil {
		return nil, err
	}
	all := []place{{Dir: hostfs.Resolved(l.DataDirectory), Began: time.Now()}}
	add := func(p place, links ...string) {
		for _, link := range links {
			if p.Dir, p.Began = hostfs.Resolved(link), all[0].Began; hostfs.Exists(link) && hostfs.Exists(p.Dir) && !covers(all, p.Dir) {
				all = append(all, p)
			}
		}
	}
	add(place{WAL: true}, l.DataFile("pg_wal"), saved.WAL)
	add(place{Prefix: fmt.Sprintf("PG_%d_", l.Version)}, slices.AppendSeq(l.Owner.Glob(l.DataDirectory, "pg_tblspc/*"), maps.Values(saved.Tablespaces))...)
	for i, p := range all {
		if hostfs.Exists(p.Dir) && hostfs.OwnerID(p.Dir) != strconv.Itoa(l.Owner.UID) || covers(all[i+1:], p.Dir) ||
			slices.ContainsFunc(l.Owner.Glob(p.Dir, p.Prefix+"*"), isMountedDirectory) {
			return nil, fmt.Errorf(`%s does not belong to %s, lies in the WAL directory, or contains a mount point; see "Recovery by hand" in backups.md`, p.Dir, l.User)
		}
	}
	return all, checkRoomAside(ctx, l.Owner, all)
}

// isMountedDirectory is like hostfs.IsMountPoint, but ignores links and files. On overlayfs, a file can have another device
// than its directory.
func isMountedDirectory(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir() && hostfs.IsMountPoint(path)
}

// checkRoomAside returns an error if the old data of the mount points would fill the file systems of their parents.
func checkRoomAside(ctx context.Context, owner hostfs.Owner, places []place) error {
	needed := map[syscall.Fsid]uint64{}
	for _, p := range places {
		if !hostfs.IsMountPoint(p.Dir) {
			continue
		}
		var size uint64
		var parent syscall.Statfs_t
		used, _ := hostfs.Execute(owner.Command(ctx, "du", "-sxB1", p.Dir)) // It prints the sum even if a file vanishes.
		_, err := fmt.Sscan(used, &size)
		if err = errors.Join(err, syscall.Statfs(filepath.Dir(p.Dir), &parent)); err != nil {
			return fmt.Errorf("measure %s: %w", p.Dir, err)
		}
		if needed[parent.Fsid] += size + size/10; needed[parent.Fsid] > parent.Bavail*uint64(parent.Bsize) {
			return fmt.Errorf("%s is a mount point, so its data must be copied: make room for %d MB in %s", p.Dir, needed[parent.Fsid]>>20, filepath.Dir(p.Dir))
		}
	}
	return nil
}

// unstartable is a mode that PostgreSQL rejects for a data directory. The old data must not start, because its links
// lead to the new data.
const unstartable = 0o720

// create creates both directories of the place.
func (p place) create(ctx context.Context, owner hostfs.Owner) error {
	err := owner.Beside(ctx, p.Dir, false).As(func() error {
		return errors.Join(hostfs.MakeOwnedDirectory(p.Dir, owner, 0o700), hostfs.MakeOwnedDirectory(p.aside(), owner, unstartable), atomicfile.SyncDir(filepath.Dir(p.Dir)))
	})
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w\nIf %s is the right place for the server's files, create it and give it to the server's user", err, p.Dir)
	}
	return err
}

// checkAside returns an error if old entries are gone, because an operator may have moved them back.
func (p place) checkAside() error {
	entries, err := os.ReadDir(p.aside())
	if err != nil {
		return fmt.Errorf("find the old data: %w", err)
	}
	if len(entries) < p.Moved {
		return fmt.Errorf("%s has only %d of the old data's %d entries; move the others there again", p.aside(), len(entries), p.Moved)
	}
	return nil
}

// empty deletes the restored entries. PG_VERSION sorts before the data, so an incomplete attempt cannot start.
func (p place) empty() error { return hostfs.IgnoreMissing(removeEntries(p.Dir, p.Prefix)) }

// removeAsides removes the empty directories for the old entries.
func removeAsides(ctx context.Context, owner hostfs.Owner, places []place) (err error) {
	for _, dir := range asides(places) {
		err = errors.Join(err, owner.Beside(ctx, dir, false).Remove(dir))
	}
	return err
}

// eachEntry calls f for the entries of dir that begin with prefix, and then syncs dir.
func eachEntry(dir, prefix string, f func(name string) error) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if err == nil && strings.HasPrefix(e.Name(), prefix) && e.Name() != "lost+found" {
			err = f(e.Name())
		}
	}
	if err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}

func removeEntries(dir, prefix string) error {
	return eachEntry(dir, prefix, func(name string) error { return os.RemoveAll(filepath.Join(dir, name)) })
}

// An entry that moves to another file system is copied to NAME+copySuffix. Renaming the original to NAME+copiedSuffix
// then marks that copy as complete.
const (
	copySuffix   = ".pgproxy-copy"
	copiedSuffix = ".pgproxy-copied"
)

// moveEntries moves the entries that begin with prefix, and never replaces one. After an interruption, it can be
// repeated in either direction.
func moveEntries(ctx context.Context, owner hostfs.Owner, from, to, prefix string) error {
	if err := errors.Join(settleCopies(from, to), settleCopies(to, from)); err != nil {
		return err
	}
	err := eachEntry(from, prefix, func(name string) error {
		source, target := filepath.Join(from, name), filepath.Join(to, name)
		if strings.HasPrefix(name, "pgsql_tmp") { // The agent's probe may be on both sides.
			return os.RemoveAll(source)
		}
		if hostfs.Exists(target) {
			return fmt.Errorf("both %s and %s exist; remove the one that is not from before the restore", source, target)
		}
		if err := os.Rename(source, target); !errors.Is(err, syscall.EXDEV) {
			return err
		}
		cmd := owner.Command(ctx, "cp", "-aT", source, target+copySuffix)
		if err := dialog.During(ctx, "copying "+source, func() error { _, err := hostfs.Execute(cmd); return err }); err != nil {
			return err
		}
		if _, err := hostfs.Execute(owner.Command(ctx, "sync", "--file-system", to)); err != nil {
			return err
		}
		if err := os.Rename(source, source+copiedSuffix); err != nil {
			return err
		}
		return settleCopies(from, to)
	})
	return errors.Join(err, atomicfile.SyncDir(to))
}

// settleCopies puts the complete copies in to into place, and deletes their originals and the incomplete copies.
func settleCopies(from, to string) error {
	if err := atomicfile.SyncDir(from); err != nil {
		return err
	}
	if err := eachEntry(to, "", func(entry string) error {
		switch name, isCopy := strings.CutSuffix(entry, copySuffix); {
		case isCopy && hostfs.Exists(filepath.Join(from, name)):
			return os.RemoveAll(filepath.Join(to, entry))
		case isCopy && hostfs.Exists(filepath.Join(from, name+copiedSuffix)):
			return os.Rename(filepath.Join(to, entry), filepath.Join(to, name))
		}
		return nil
	}); err != nil {
		return err
	}
	return eachEntry(from, "", func(entry string) error {
		if name, copied := strings.CutSuffix(entry, copiedSuffix); copied && hostfs.Exists(filepath.Join(to, name)) {
			return os.RemoveAll(filepath.Join(from, entry))
		}
		return nil
	})
}
