// Package volumes finds the file systems that hold a server's files, and those of them that are not mounted. An
// outdated copy of the files may lie beneath the mount point of an absent volume.
package volumes

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// RecordFile is the name of the file in the agent's directory that lists the mount points with which the server last ran.
const RecordFile = "volumes"

// A Volume is a directory on the way to a server's files that is, or could be, a mount point.
type Volume struct {
	Path     string
	Mounted  bool
	Declared bool // /etc/fstab or a mount unit describes the mount
	AtBoot   bool // the host tries to mount it at boot
	Late     bool // ordinary services may start before it is mounted, and stop after it is unmounted
}

// Unit returns the name of the volume's mount unit (systemd.unit(5), "String Escaping").
func (v Volume) Unit() string {
	var name strings.Builder
	for i, c := range []byte(v.Path[1:]) {
		switch {
		case c == '/':
			name.WriteByte('-')
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '_', c == ':', c == '.' && i > 0:
			name.WriteByte(c)
		default:
			fmt.Fprintf(&name, `\x%02x`, c)
		}
	}
	return name.String() + ".mount"
}

// A List has the volumes of one server.
type List []Volume

// Of returns the volumes of a data directory with its WAL and tablespaces, and of further paths, which may be empty.
// It reads the tables of mounts below root, which is "/" except in tests.
func Of(root, dataDirectory string, others ...string) (List, error) {
	return At(root, Passed(dataDirectory, others...))
}

// Passed returns the directories on the way to the server's files. It is the part of Of that reads the data directory.
func Passed(dataDirectory string, others ...string) []string {
	paths := append([]string{filepath.Join(dataDirectory, "pg_wal")}, others...)
	links, _ := os.ReadDir(filepath.Join(dataDirectory, "pg_tblspc")) // The data directory may be missing.
	for _, link := range links {
		paths = append(paths, filepath.Join(dataDirectory, "pg_tblspc", link.Name()))
	}
	var passed []string
	for _, path := range paths {
		passed = append(passed, slices.DeleteFunc(Way(path), isLink)...)
	}
	slices.Sort(passed)
	return slices.Compact(passed)
}

// At returns the volumes for a result of Passed. It is the part of Of that reads the tables of mounts.
func At(root string, passed []string) (List, error) {
	mounted, err := MountPoints(filepath.Join(root, MountInfo))
	if err != nil {
		return nil, err
	}
	var all List
	fstab := readFstab(root)
	for _, path := range passed {
		v := Volume{Path: path, Mounted: mounted[path]}
		if strings.Contains(v.readDeclaration(root, fstab), "subvol") {
			_, v.Mounted = mounted[path] // A btrfs subvolume can look as if it were bound onto itself.
		}
		all = append(all, v)
	}
	return all, nil
}

// maxLinks is the kernel's limit for following symbolic links.
const maxLinks = 40

// Way returns the directories and links that the kernel passes while it resolves an absolute path, and then the result.
// They have their real paths, and need not exist.
func Way(path string) (all []string) {
	at, links := "/", 0
	for path != "" && links <= maxLinks {
		var name string
		name, path, _ = strings.Cut(path, "/")
		next := filepath.Join(at, name)
		if name != "" && next != "/" {
			all = append(all, next)
		}
		if target, err := os.Readlink(next); err != nil {
			at = next
		} else if path, links = target+"/"+path, links+1; filepath.IsAbs(target) {
			at = "/"
		}
	}
	return all
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// Record writes the mount points to a file for Check. It covers the volumes that no table declares, such as those of ZFS.
// A volume that has disappeared under the running server stays in the file.
func (l List) Record(file string) error {
	old, _ := os.ReadFile(file) // A missing file is an empty list.
	var text string
	for _, v := range l {
		if v.Mounted || slices.Contains(strings.Split(string(old), "\n"), v.Path) {
			text += v.Path + "\n"
		}
	}
	if string(old) == text {
		return nil
	}
	return atomicfile.Write(file, []byte(text), 0o600)
}

// Check returns an error if a volume is absent that the host mounts at boot, or that Record has written to file.
func (l List) Check(file string) error {
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	recorded := strings.Split(string(text), "\n")
	for _, v := range l {
		if !v.Mounted && (v.AtBoot || slices.Contains(recorded, v.Path)) {
			return fmt.Errorf("the server's volume %s is not mounted: mount it; if it is no longer in use, remove its line in /etc/fstab or its unit, and delete %s", v.Path, file)
		}
	}
	return nil
}
