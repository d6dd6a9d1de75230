package host

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// packaging/postremove.sh removes these files too, as well as member.VolumesFile and each member.NoRestartFile.
const (
	serviceDropIn    = "/etc/systemd/system/pgproxy.service.d/pg_hba.conf"
	layoutDropInFile = "/etc/systemd/system/pgproxy.service.d/zz-pgproxy.conf"
	reloadDropIn     = "/etc/systemd/system/postgresql.service.d/pgproxy.conf"
)

// reloadAll returns the drop-in that makes Debian's postgresql.service reload every running cluster of the server's user.
// By itself, it reaches only those that run in their own unit. The command names no version, so that it outlasts a major
// upgrade. It runs as that user, who chooses which files it reads.
func (s *Server) reloadAll() string {
	return `# Written by pgproxy. A server that pgproxy has started does not run in the unit postgresql@.service.
[Service]
ExecReload=/sbin/runuser -u ` + s.User + ` -- /bin/sh -ec 'pg_lsclusters -h | while read -r version name port status owner rest; do ` +
		`case $$status/$$owner in online*/"$$USER") pg_ctlcluster --skip-systemctl-redirect "$$version" "$$name" reload ;; esac; done'
`
}

// WritableDirectories returns the directories that ProtectSystem covers, but that the service must write to. The agent
// edits hbaFile unless that is "", and builds a new copy of the data directory next to the old one.
func WritableDirectories(dataDirectory, hbaFile string) (all []string) {
	add := func(path string) {
		dir := filepath.Dir(hostfs.Resolved(path))
		if hostfs.IsWithin(dir, "/etc/postgresql") { // A major upgrade moves the file within this directory.
			dir = "/etc/postgresql"
		}
		// Each entry becomes a mount point in the service, and a data directory that is one cannot be renamed.
		if (hostfs.IsWithin(dir, "/etc") || hostfs.IsWithin(dir, "/usr")) && (len(all) == 0 || !hostfs.IsWithin(dir, all[0])) {
			all = append(all, dir)
		}
	}
	if add(dataDirectory); hbaFile != "" {
		add(hbaFile)
	}
	return all
}

// noRestart returns the drop-in that keeps systemd from restarting a server that has crashed. PGDG's unit would otherwise
// start a replaced primary as a primary. The unit can still be started, for example by agent.start_command. Its runtime
// directory stays, because that may be the socket directory.
func (s *Server) noRestart() string {
	return "# Written by pgproxy for the server in " + strconv.Quote(s.DataDirectory) + `.
# Only pgproxy may restart the server, because another host may have become the primary.
[Service]
Restart=no
RestartForceExitStatus=
RuntimeDirectoryPreserve=yes
`
}

// layoutDropIn returns the drop-in that adapts pgproxy.service to an own build. Its purpose is "" if none is needed.
func (s *Server) layoutDropIn() dropIn {
	var purposes []string
	text := "# Written by pgproxy. These settings depend on this host's PostgreSQL server.\n[Unit]\n"
	own := slices.DeleteFunc(s.units(), member.PackageUnit.MatchString)
	if len(own) > 0 {
		text, purposes = text+"After="+strings.Join(own, " ")+"\n", append(purposes, "stop before "+strings.Join(own, " and "))
	}
	if text += "[Service]\n"; s.User != packageUser {
		text, purposes = text+"User="+s.User+"\nGroup=\n", append(purposes, "run as the user "+s.User)
	}
	// A boot empties /run. The packages create their directory again, but the operator's disabled unit does not.
	packaged := len(hostfs.Glob("/", "usr/lib/tmpfiles.d/postgresql*.conf")) > 0
	for _, dir := range slices.Compact(append([]string{s.SocketDirectory}, s.sockets...)) {
		dir = strings.TrimPrefix(filepath.Clean(dir), "/var")
		// The server's user chooses the setting, so root creates only a directory that this user has been given before.
		var stat syscall.Stat_t
		given := slices.Contains(s.runtime, filepath.Base(dir)) || syscall.Lstat(dir, &stat) == nil && int(stat.Uid) == s.Owner.UID
		if filepath.Dir(dir) == "/run" && given && (!packaged || dir != "/run/postgresql") {
			text += `ExecStartPre=+/bin/sh -c 'test -d "$$0" || install -d -o "$$1" "$$0"' ` + unitWord(dir) + " " + s.User + "\n"
			purposes = append(purposes, "create "+dir)
		}
	}
	if len(purposes) == 0 {
		return dropIn{}
	}
	return dropIn{layoutDropInFile, text, "make pgproxy.service " + strings.Join(purposes, ", and ")}
}

// volumesDropIn returns the drop-in that orders pgproxy.service after the server's volumes. Its purpose is "" if none
// is needed. With RequiresMountsFor, an absent volume would also take the member's vote and its clients away.
func (s *Server) volumesDropIn() dropIn {
	var paths []string
	text := "# Written by pgproxy. These volumes hold the files of this host's PostgreSQL server.\n[Unit]\n"
	for _, v := range s.volumes {
		// The server's user chooses the paths, so the file names only what root has both declared and mounted.
		if v.Declared && v.Mounted {
			if v.AtBoot {
				text += "Wants=" + v.Unit() + "\n"
			}
			text, paths = text+"After="+v.Unit()+"\n", append(paths, v.Path)
		}
	}
	if len(paths) == 0 {
		return dropIn{}
	}
	return dropIn{member.VolumesFile, text, "order pgproxy.service after the mount of " + strings.Join(paths, " and ")}
}

// unitWord quotes a value for a unit file.
func unitWord(value string) string { return strconv.Quote(strings.ReplaceAll(value, "%", "%%")) }

// A dropIn is a file that changes a systemd unit.
type dropIn struct{ path, text, purpose string }

// installed reports whether the file is current, and the service can check that. Releases before 1.3.0 applied root's
// umask to the directory.
func (d dropIn) installed() bool {
	dir, err := os.Stat(filepath.Dir(d.path))
	return err == nil && dir.Mode()&0o001 != 0 && hostfs.ReadText(d.path) == d.text
}

func (d dropIn) install() error {
	dir := filepath.Dir(d.path)
	return errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755), hostfs.WriteFile(d.path, []byte(d.text), hostfs.Owner{}, 0o644))
}

// dropIns returns the files that HandOver writes.
func (s *Server) dropIns(hbaFile string) (all []dropIn) {
	for _, unit := range s.units() {
		all = append(all, dropIn{member.NoRestartFile(unit), s.noRestart(), "keep systemd from restarting " + unit})
	}
	for _, d := range []dropIn{s.layoutDropIn(), s.volumesDropIn()} {
		if d.purpose != "" {
			all = append(all, d)
		}
	}
	if dirs := WritableDirectories(s.DataDirectory, hbaFile); len(dirs) > 0 {
		text := "# Written by pgproxy. The agent edits pg_hba.conf, and rebuilds the data directory.\n[Service]\n"
		for _, dir := range dirs {
			text += "ReadWritePaths=" + unitWord("-"+dir) + "\n"
		}
		all = append(all, dropIn{serviceDropIn, text, "let the service write to " + strings.Join(dirs, " and ")})
	}
	if s.StartFile != "" {
		all = append(all, dropIn{reloadDropIn, s.reloadAll(), `keep "systemctl reload postgresql" working`})
	}
	return all
}

// HandOver returns the step after which pgproxy starts the server. hbaFile is the server's HBA file if that has
// pgproxy's block, and otherwise "".
func (s *Server) HandOver(hbaFile string) dialog.Step {
	step, files := s.DisableAtBoot(), s.dropIns(hbaFile)
	for _, f := range files {
		step.Details = append(step.Details, f.purpose+" ("+f.path+")")
	}
	step.Details = append(step.Details,
		"once pgproxy has started the server, systemctl does not stop or restart it, and neither does a minor upgrade; use pgproxy restart")
	if s.Unit != "" {
		step.Details = append(step.Details, "both stop a server that still runs in "+s.Unit+", which on the primary's host causes a failover")
	}
	disable := step.Do
	step.Do = func(ctx context.Context) error {
		for _, f := range files {
			if err := f.install(); err != nil {
				return err
			}
		}
		if _, err := Systemctl(ctx, "daemon-reload"); err != nil {
			return err
		}
		return disable(ctx)
	}
	return step
}

// AdaptService returns the step that adapts pgproxy.service to an own build, or nothing if there is no need. Unlike HandOver,
// it leaves the server's units alone.
func (s *Server) AdaptService() []dialog.Step {
	d := s.layoutDropIn()
	if d.purpose == "" {
		return nil
	}
	return []dialog.Step{{Title: "Add a systemd drop-in", Details: []string{d.purpose + " (" + d.path + ")"}, Do: func(ctx context.Context) error {
		if err := d.install(); err != nil {
			return err
		}
		_, err := Systemctl(ctx, "daemon-reload")
		return err
	}}}
}

// RemoveDropIns removes the files that HandOver has written.
func RemoveDropIns(ctx context.Context) error {
	for _, path := range append(hostfs.Glob("/", member.NoRestartFile("*")), serviceDropIn, layoutDropInFile, member.VolumesFile, reloadDropIn) {
		if err := hostfs.IgnoreMissing(os.Remove(path)); err != nil {
			return err
		}
		_ = os.Remove(filepath.Dir(path)) // The directory stays if it has other files.
	}
	_, err := Systemctl(ctx, "daemon-reload")
	return err
}

// GuardUnits does for the installed units of a new version what HandOver has done for those of the old one. The other
// drop-ins stay as they are, because the old version still needs them.
func (s *Server) GuardUnits(ctx context.Context) error {
	for _, unit := range s.units() {
		if unitProperty(ctx, unit, "LoadState") != "loaded" {
			continue
		}
		file := member.NoRestartFile(unit)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), hostfs.WriteFile(file, []byte(s.noRestart()), hostfs.Owner{}, 0o644)); err != nil {
			return err
		}
		if _, err := Systemctl(ctx, "disable", unit); err != nil { // It also makes systemd read the drop-in.
			return err
		}
	}
	return nil
}

// IsHandedOver reports whether the step of HandOver has been done, and its drop-ins are current.
func (s *Server) IsHandedOver(hbaFile string) bool {
	return !s.StartsAutomatically() && !slices.ContainsFunc(s.dropIns(hbaFile), func(d dropIn) bool { return !d.installed() })
}

// RestartAdvice returns a line for the operator if HandOver is going to change how pgproxy's process runs, or else "".
func (s *Server) RestartAdvice(hbaFile string) string { return restartAdvice(s.dropIns(hbaFile)) }

func restartAdvice(all []dropIn) string {
	if slices.ContainsFunc(all, func(d dropIn) bool {
		return (d.path == serviceDropIn || d.path == layoutDropInFile) && hostfs.ReadText(d.path) != d.text
	}) {
		return "The changes to pgproxy.service apply only after its next start. Run this on one host at a time: sudo systemctl restart pgproxy\n"
	}
	return ""
}
