package volumes

import (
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

// mountPoints returns the mount points that this process sees (proc_pid_mountinfo(5)). The value is false for a directory
// that is bound onto itself, which is how systemd implements ProtectSystem and ReadWritePaths.
func mountPoints(root string) (map[string]bool, error) {
	text, err := os.ReadFile(filepath.Join(root, "proc/self/mountinfo"))
	type mount struct{ parent, device, source, point string }
	byID, points := map[string]mount{}, map[string]bool{}
	for line := range strings.Lines(string(text)) {
		if f := strings.Split(line, " "); len(f) > 4 {
			byID[f[0]] = mount{f[1], f[2], f[3], f[4]}
		}
	}
	for _, m := range byID {
		p, point := byID[m.parent], escapes.Replace(m.point)
		points[point] = points[point] || p.device != m.device || m.source != filepath.Join(p.source, strings.TrimPrefix(m.point, p.point))
	}
	return points, err
}

// readFstab returns the type and the options of each mount point in fstab(5), separated by commas. It
// omits a directory that is bound onto itself.
func readFstab(root string) map[string]string {
	text, _ := os.ReadFile(filepath.Join(root, "etc/fstab")) // A host need not have the file.
	all := map[string]string{}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0][0] != '#' && filepath.Clean(f[0]) != filepath.Clean(f[1]) {
			all[filepath.Clean(escapes.Replace(f[1]))] = strings.Join(f[2:], ",")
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
