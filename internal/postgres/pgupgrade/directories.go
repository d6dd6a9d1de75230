package pgupgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// A data directory can link to other directories. The versions share the directory of a tablespace, in which each has a
// subdirectory of its own. They never share the target of pg_wal.

const (
	// workSuffix is appended to the new version's directories until the commit.
	workSuffix = ".pgproxy-upgrade"
	// setAsideSuffix and the ID of an upgrade are appended to the directories that its rollback has set aside.
	setAsideSuffix = ".pgproxy-rollback-"
	// linkInProgress is the name of a symbolic link until it replaces another.
	linkInProgress = "pgproxy-link.tmp"
)

// work returns the directory in which the data is converted, and rehearsal the one for the copy of the schema.
func (p *Plan) work() string      { return p.New.Data + workSuffix }
func (p *Plan) rehearsal() string { return p.New.Data + ".pgproxy-rehearsal" }

// Sibling returns the path for the version to next to a directory of the version from.
func Sibling(dir string, from, to int) string {
	if numbered := regexp.MustCompile(fmt.Sprintf(`(\D)%d$`, from)); numbered.MatchString(dir) {
		return numbered.ReplaceAllString(dir, fmt.Sprint("${1}", to))
	}
	return fmt.Sprint(dir, "-", to)
}

// OldWAL returns the target of the old version's pg_wal, or "" if that is no symbolic link.
func (p *Plan) OldWAL() string { return target(filepath.Join(p.Old.Data, "pg_wal")) }

// NewWAL is like OldWAL for the new version. Both need the old data directory.
func (p *Plan) NewWAL() string {
	if old := p.OldWAL(); old != "" {
		return Sibling(old, p.From, p.To)
	}
	return ""
}

// workWAL is like NewWAL for the time before the commit.
func (p *Plan) workWAL() string {
	if wal := p.NewWAL(); wal != "" {
		return wal + workSuffix
	}
	return ""
}

// target returns the path at the end of a chain of symbolic links, even if that does not exist. It returns "" if link is
// no symbolic link.
func target(link string) (path string) {
	for range 40 { // the kernel's limit
		next, err := os.Readlink(link)
		if err != nil {
			break
		}
		if !filepath.IsAbs(next) {
			next = filepath.Join(filepath.Dir(link), next)
		}
		link = filepath.Clean(next)
		path = link
	}
	return path
}

// links returns the symbolic links of a data directory's tablespaces, followed by pg_wal if that is one.
func links(data string) []string {
	all := append(entries(filepath.Join(data, "pg_tblspc"), ""), filepath.Join(data, "pg_wal"))
	return slices.DeleteFunc(all, func(link string) bool { return target(link) == "" || filepath.Base(link) == linkInProgress })
}

// entries returns the paths in a directory whose names have a prefix. A directory that cannot be read has none.
func entries(dir, prefix string) (paths []string) {
	list, _ := os.ReadDir(dir)
	for _, e := range list {
		if strings.HasPrefix(e.Name(), prefix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// inTablespaces returns the subdirectories of a version in the tablespaces of the old data directory.
func (p *Plan) inTablespaces(version int) (dirs []string) {
	for _, link := range entries(filepath.Join(p.Old.Data, "pg_tblspc"), "") {
		dirs = append(dirs, entries(target(link), fmt.Sprintf("PG_%d_", version))...)
	}
	return dirs
}

// checkLinks returns an error unless the directories to which the old data directory links can be converted and replaced.
func (p *Plan) checkLinks() error {
	own := p.inTablespaces(p.From)
	for _, link := range links(p.Old.Data) {
		dir := target(link)
		if within(dir, p.Old.Data) {
			return fmt.Errorf("%s links to a place within the data directory%s", link, Manual)
		}
		if wal := p.OldWAL(); filepath.Base(link) != "pg_wal" && within(dir, wal) {
			return fmt.Errorf("the tablespace in %s is within the WAL directory %s, which is deleted in the end%s", dir, wal, Manual)
		}
		for _, path := range entries(dir, "") {
			if filepath.Base(link) != "pg_wal" && !slices.Contains(own, path) {
				return fmt.Errorf("%s is in the directory of a tablespace, but does not belong to this server; move it elsewhere", path)
			}
		}
	}
	if wal := p.NewWAL(); exists(wal) {
		return fmt.Errorf("%s exists already, but the new version needs it for its WAL; move it elsewhere", wal)
	}
	return nil
}

// moveLinked renames the target of a link unless to exists already, and makes the link point there. It can be repeated.
func moveLinked(link, to string) error {
	from := target(link)
	if from == to {
		return nil
	}
	if exists(from) && !exists(to) {
		if err := move(from, to); err != nil {
			return err
		}
	}
	fresh := filepath.Join(filepath.Dir(link), linkInProgress)
	if err := errors.Join(os.RemoveAll(fresh), os.Symlink(to, fresh)); err != nil {
		return err
	}
	return move(fresh, link)
}

// Leftovers returns the existing directories that the host no longer needs when the upgrade is finished or given up.
// server has the paths in use. If they are not those of the plan, as after an upgrade by hand, the directories of both
// versions stay. A data directory follows the directories that are found through it.
func (p *Plan) Leftovers(server Paths) []string {
	dirs := []string{p.workWAL()}
	switch {
	case p.Switched && server == p.New:
		dirs = slices.Concat(dirs, p.inTablespaces(p.From), []string{p.OldWAL(), p.Old.Data, p.Old.ConfigDirectory(), filepath.Join(p.New.Data, filepath.Dir(Bundle))})
	case !p.Switched && server == p.Old && !exists(p.New.Data):
		dirs = append(dirs, p.New.ConfigDirectory())
	}
	for _, data := range []string{p.Old.Data, p.New.Data} {
		for _, aside := range entries(filepath.Dir(data), filepath.Base(data)+setAsideSuffix) {
			for _, link := range links(aside) {
				if dir := target(link); strings.Contains(filepath.Base(dir), setAsideSuffix) && !slices.Contains(dirs, dir) {
					dirs = append(dirs, dir)
				}
			}
			dirs = append(dirs, aside)
		}
	}
	wal := target(filepath.Join(server.Data, "pg_wal"))
	return slices.DeleteFunc(append(dirs, p.work(), p.rehearsal()), func(dir string) bool { return !exists(dir) || dir == wal })
}

// move renames a file or directory within its parent, durably.
func move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}

// within reports whether path is dir or lies below it.
func within(path, dir string) bool { return dir != "" && strings.HasPrefix(path+"/", dir+"/") }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
