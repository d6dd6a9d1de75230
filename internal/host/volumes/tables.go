package volumes

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	escapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	// lateWord matches the options and the types of a mount that local-fs.target does not wait for (systemd.mount(5)).
	lateWord = regexp.MustCompile(`\b(nofail|noauto|_netdev|x-systemd\.(automount|wanted-by|required-by)|DefaultDependencies|` +
		`nfs4?|cifs|smb3|ceph|glusterfs|gfs2|ocfs2|lustre)\b`)
)

// MountInfo is the file that lists the mounts that this process sees (proc_pid_mountinfo(5)).
const MountInfo = "/proc/self/mountinfo"

// rows returns the unescaped fields of each line of a mount table that has at least n fields and is no comment.
func rows(text string, n int) (all [][]string) {
	for line := range strings.Lines(text) {
		f := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n", r) })
		if len(f) >= n && f[0][0] != '#' {
			for i := range f {
				f[i] = escapes.Replace(f[i])
			}
			all = append(all, f)
		}
	}
	return all
}

// A Mount is a line of fstab(5) or /proc/mounts.
type Mount struct{ Source, Point, Type, Options string }

// ParseMounts parses the text of fstab(5) or /proc/mounts.
func ParseMounts(text string) (all []Mount) {
	for _, f := range rows(text, 2) {
		f = append(f, "", "")
		all = append(all, Mount{Source: f[0], Point: filepath.Clean(f[1]), Type: f[2], Options: f[3]})
	}
	return all
}

// MountPoints returns the mount points in a file such as MountInfo. The value is false for a directory that is bound
// onto itself, which is how systemd implements ProtectSystem and ReadWritePaths.
func MountPoints(file string) (map[string]bool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("list mount points: %w", err)
	}
	type mount struct{ parent, device, source, point string }
	byID, points := map[string]mount{}, map[string]bool{}
	for _, f := range rows(string(text), 5) {
		byID[f[0]] = mount{f[1], f[2], f[3], f[4]}
	}
	for _, m := range byID {
		p := byID[m.parent]
		points[m.point] = points[m.point] || p.device != m.device || m.source != filepath.Join(p.source, strings.TrimPrefix(m.point, p.point))
	}
	return points, nil
}

// readFstab returns the type and the options of each mount point in fstab(5), separated by commas. It
// omits a directory that is bound onto itself.
func readFstab(root string) map[string]string {
	text, _ := os.ReadFile(filepath.Join(root, "etc/fstab")) // A host need not have the file.
	all := map[string]string{}
	for _, m := range ParseMounts(string(text)) {
		if filepath.Clean(m.Source) != m.Point {
			all[m.Point] = m.Type + "," + m.Options
		}
	}
	return all
}

// readDeclaration sets Declared, AtBoot and Late, and returns the declaration. An operator's mount unit takes precedence over fstab.
func (v *Volume) readDeclaration(root string, fstab map[string]string) string {
	units := os.DirFS(filepath.Join(root, "etc/systemd/system"))
	if text, _ := fs.ReadFile(units, v.Unit()); len(text) > 0 { // A masked unit is empty.
		enabled, _ := fs.Glob(units, "*/"+strings.ReplaceAll(v.Unit(), `\`, `\\`)) // The pattern is valid.
		v.Declared, v.AtBoot, v.Late = true, len(enabled) > 0, len(enabled) == 0 || lateWord.Match(text)
		return string(text)
	}
	if options, ok := fstab[v.Path]; ok {
		v.Declared, v.AtBoot, v.Late = true, !slices.Contains(strings.Split(options, ","), "noauto"), lateWord.MatchString(options)
	}
	return fstab[v.Path]
}
