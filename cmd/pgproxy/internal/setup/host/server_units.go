package host

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

var (
	// serverCommand matches a line of a unit that starts a server, with the directory of the program and its arguments.
	serverCommand = regexp.MustCompile(`(?m)^ExecStart=(/\S+)/(?:postgres|postmaster|pg_ctl)( .*)?$`)
	// dataOption matches a path after the option -D.
	dataOption = regexp.MustCompile(` (?:-D ?|--pgdata[= ])["']?(/[^\s"']+)`)
)

// addOwnUnits adds the operator's units below root to the servers that they start, or else adds their servers.
func addOwnUnits(all []*Server, root string, pgdata func(unit string) string) []*Server {
	for _, file := range slices.Concat(hostfs.Glob(root, "etc/systemd/system/*.service"), hostfs.Glob(root, "usr/lib/systemd/system/*.service"),
		hostfs.Glob(root, "usr/local/lib/systemd/system/*.service")) {
		unit, command := filepath.Base(file), serverCommand.FindStringSubmatch(hostfs.ReadText(file))
		if command == nil || strings.HasSuffix(unit, "@.service") || slices.ContainsFunc(all, func(s *Server) bool { return slices.Contains(s.units(), unit) }) {
			continue
		}
		dir := pgdata(unit)
		if m := dataOption.FindStringSubmatch(command[2]); m != nil {
			dir = m[1]
		}
		if dir == "" {
			continue
		}
		config := filepath.Join(root, dir, "postgresql.conf")
		data := filepath.Clean(cmp.Or(SettingIn(config, "data_directory"), filepath.Dir(config)))
		if i := slices.IndexFunc(all, func(s *Server) bool { return hostfs.Resolved(s.DataDirectory) == hostfs.Resolved(data) }); i >= 0 {
			all[i].otherUnits = append(all[i].otherUnits, unit)
		} else {
			all = append(all, &Server{
				DataDirectory: data, ConfigFile: config, BinDirectory: filepath.Join(root, command[1]), Unit: unit, NamedByRoot: data == filepath.Dir(config),
			})
		}
	}
	return all
}

// units returns the systemd units that could start the server. The first is Unit.
func (s *Server) units() (all []string) {
	for _, unit := range append([]string{s.Unit}, s.otherUnits...) {
		if unit != "" && !slices.Contains(all, unit) {
			all = append(all, unit)
		}
	}
	return all
}

// findUnits completes the units that the files have shown. Unit becomes the given one, or else the one in which the
// server is running.
func (s *Server) findUnits(ctx context.Context, given string) error {
	if given != "" {
		if given = strings.TrimSuffix(given, ".service") + ".service"; given == "pgproxy.service" || unitProperty(ctx, given, "LoadState") != "loaded" {
			return fmt.Errorf("--unit %s: want an installed systemd unit that starts PostgreSQL", given)
		}
	}
	postmaster := strconv.Itoa(s.lockFile().PID)
	var running, packaged string
	if err := s.dataOwner().As(func() error {
		running, packaged = member.ServerService("/", s.DataDirectory), member.ServerUnit("/", s.DataDirectory)
		return nil
	}); err != nil {
		return err
	}
	if running != "" && !s.hasPostmaster(ctx) {
		running = ""
	}
	if running != "" && running != packaged && unitProperty(ctx, running, "MainPID") != postmaster {
		running = "" // Another service, such as cron or pgproxy, has started the server.
	}
	// A unit may run another server, because its files have changed since, or name the directory in an unknown way.
	known := slices.DeleteFunc(s.units(), func(unit string) bool {
		return !slices.Contains([]string{"", "0", postmaster}, unitProperty(ctx, unit, "MainPID"))
	})
	s.Unit, s.otherUnits = cmp.Or(given, running), slices.Concat([]string{running}, known, s.guardedUnits("/"))
	if all := s.units(); len(all) > 0 {
		s.Unit, s.runtime = all[0], strings.Fields(unitProperty(ctx, all[0], "RuntimeDirectory"))
	}
	return nil
}

// hasPostmaster reports whether the process in postmaster.pid works in the data directory. After a power cut, the ID
// may belong to any service.
func (s *Server) hasPostmaster(ctx context.Context) bool {
	_, owner, err := lookupUser(ctx, hostfs.OwnerID(s.DataDirectory))
	if err != nil {
		return false
	}
	dir, err := hostfs.Execute(owner.Command(ctx, "readlink", s.processFile("cwd")))
	return err == nil && pgproc.SameFile(dir, s.DataDirectory)
}

// guardedUnits returns the units below root that HandOver has taken this server from.
func (s *Server) guardedUnits(root string) (all []string) {
	for _, file := range hostfs.Glob(root, member.NoRestartFile("*")) {
		if hostfs.ReadText(file) == s.noRestart() {
			all = append(all, strings.TrimSuffix(filepath.Base(filepath.Dir(file)), ".d"))
		}
	}
	return all
}
