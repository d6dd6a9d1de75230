package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// ServerFlags choose the local server, or describe one that is not in a known layout.
type ServerFlags struct {
	DataDirectory string
	ConfigFile    string
	BinDirectory  string
	Unit          string
	User          string
	Superuser     string

	IgnoreManagers bool // see CheckManagers
}

// AddFlags defines the flags.
func (f *ServerFlags) AddFlags(flags *pflag.FlagSet) {
	flags.StringVar(&f.DataDirectory, "data-directory", "", "PostgreSQL's data directory; needed if this host has several, or one in an unusual place")
	flags.StringVar(&f.ConfigFile, "postgresql-conf", "", "path of postgresql.conf, if it is neither in Debian's place nor in the data directory")
	flags.StringVar(&f.BinDirectory, "bin-directory", "", "directory of PostgreSQL's programs, if neither a package, a unit nor the server's last start shows it")
	flags.StringVar(&f.Unit, "unit", "", "your own systemd unit that starts the server, if the plan does not name it")
	flags.StringVar(&f.User, "os-user", "", "operating system user of the server and of pgproxy; the default is the owner of the data directory")
	flags.StringVar(&f.Superuser, "superuser", "", "superuser with which that user logs in to the local server; the default is postgres or the one from initdb")
	flags.BoolVar(&f.IgnoreManagers, "ignore-managers", false, "continue although the service of Pacemaker, Patroni or another cluster manager is enabled or active")
}

// FindServer returns the server on this host. It does not need a running server or an initialized data directory.
func FindServer(ctx context.Context, f ServerFlags) (*Server, error) {
	s, err := f.choose("/", func(unit string) string { return unitDataDirectory(ctx, unit) })
	if err != nil {
		return nil, err
	}
	if err := s.findUnits(ctx, f.Unit); err != nil {
		return nil, err
	}
	if err := s.findUser(ctx, f.User); err != nil {
		return nil, err
	}
	version, err := s.Program(ctx, "postgres", "--version")
	if err != nil {
		return nil, fmt.Errorf("run the programs in %s: %w; check --bin-directory", s.BinDirectory, err)
	}
	if _, err := fmt.Sscanf(version, "postgres (PostgreSQL) %d", &s.Version); err != nil || s.Version < 13 {
		return nil, fmt.Errorf("%s has %q, but pgproxy needs PostgreSQL 13 or later", s.BinDirectory, version)
	}
	s.findSocket(ctx)
	s.findLog(ctx)
	if s.Superuser = f.Superuser; s.Superuser == "" {
		s.findSuperuser(ctx)
	}
	return s, s.FindVolumes()
}

// ConfiguredServer returns the server of a host that has been set up. cfg must have the section agent.
func ConfiguredServer(ctx context.Context, cfg *configs.Config) (*Server, error) {
	a := cfg.Agent
	// The service's user can change the paths through the plan of an upgrade, so they must not choose the user. The state
	// directory still shows that user after pgproxy leave has removed the drop-in.
	user := cmp.Or(hostfs.OwnerID(StateDirectory), ServiceUser(ctx))
	s, err := FindServer(ctx, ServerFlags{DataDirectory: a.DataDirectory, ConfigFile: a.ConfigFile, BinDirectory: a.BinDirectory, User: user, Superuser: SuperuserIn(a.Connect, ServiceUser(ctx))})
	if err != nil {
		return nil, err
	}
	s.MemberDir, s.NamedByRoot = cfg.DataDir, false
	if a.Storage != nil {
		s.volumes = nil
	}
	if host := libpq.Value(a.Connect, "host"); filepath.IsAbs(host) {
		s.SocketDirectory = host
	}
	port, _ := strconv.Atoi(libpq.Value(a.Connect, "port"))
	s.Port, s.LogFile = cmp.Or(port, s.Port), cmp.Or(a.LogFile, s.LogFile)
	return s, nil
}

// SuperuserIn returns the role with which an agent that runs as user logs in, given its agent.connect.
func SuperuserIn(connect, user string) string { return cmp.Or(libpq.Value(connect, "user"), user) }

// lockFile returns the content of postmaster.pid. A stopped server has the ID 0, which no process has.
func (s *Server) lockFile() pgproc.LockFile {
	lock, _ := hostfs.CallAs(s.dataOwner(), pgproc.ReadLockFile, pgproc.PIDFile(s.DataDirectory))
	return lock
}

// dataOwner returns Owner, or the owner of the data directory while Owner is unknown. No server runs in a directory of
// root, so that needs no rights.
func (s *Server) dataOwner() hostfs.Owner {
	const nobody = 65534
	return cmp.Or(s.Owner, hostfs.OwnerOf(hostfs.Resolved(s.DataDirectory)), hostfs.Owner{UID: nobody, GID: nobody})
}

// processFile returns the path of a file that describes the postmaster. Root may lack the capability to read it.
func (s *Server) processFile(name string) string {
	return filepath.Join("/proc", strconv.Itoa(s.lockFile().PID), name)
}

// findLog sets LogFile to the file of pg_ctl's option -l, if the server is running with one.
func (s *Server) findLog(ctx context.Context) {
	if s.LogFile != "" || !s.Running(ctx) {
		return
	}
	file, _ := hostfs.Execute(s.Owner.Command(ctx, "readlink", s.processFile("fd/2"))) // The log then stays unknown.
	if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
		s.LogFile = file
	}
}

// dataVariable matches PGDATA in systemd's list of variables, which quotes an entry with special characters.
var dataVariable = regexp.MustCompile(`(?:^| )(?:PGDATA=(\S+)|"PGDATA=([^"]+)")`)

// unitDataDirectory returns the value of PGDATA in a unit and its drop-ins, or "" if it has none.
func unitDataDirectory(ctx context.Context, unit string) string {
	if m := dataVariable.FindStringSubmatch(unitProperty(ctx, unit, "Environment")); m != nil {
		return filepath.Clean(m[1] + m[2])
	}
	return ""
}

// findSocket sets the port and the socket directory. A running server has them in postmaster.pid. Without a data
// directory, postgres -C fails and only postgresql.conf itself can be read.
func (s *Server) findSocket(ctx context.Context) {
	port, err := s.Setting(ctx, "port")
	directories, _ := s.Setting(ctx, "unix_socket_directories") // It fails like the previous call.
	if err != nil {
		port, directories = s.FileSetting("port"), s.FileSetting("unix_socket_directories")
	}
	s.sockets = splitDirectories(directories)
	s.Port, _ = strconv.Atoi(strings.TrimSpace(port))
	s.SocketDirectory = s.sockets[0]
	if lock := s.lockFile(); lock.Port != 0 && s.Running(ctx) {
		s.Port, s.SocketDirectory = lock.Port, lock.SocketDirectory
	}
	if s.Port = cmp.Or(s.Port, 5432); s.SocketDirectory != "" {
		return
	}
	// PostgreSQL's packages create the first directory. The second is the default of a build from source.
	if s.SocketDirectory = "/var/run/postgresql"; !s.Owner.CanWrite(ctx, s.SocketDirectory) {
		s.SocketDirectory = "/tmp"
	}
}

// SetSocket sets the port and the socket directory of a server whose own settings cannot be read. directories is a
// value of unix_socket_directories.
func (s *Server) SetSocket(port int, directories string) {
	s.sockets = splitDirectories(directories)
	s.Port, s.SocketDirectory = port, s.sockets[0]
}

// splitDirectories splits a value of unix_socket_directories. The result has at least one element.
func splitDirectories(list string) (all []string) {
	for dir := range strings.SplitSeq(list, ",") {
		all = append(all, strings.Trim(dir, ` "`))
	}
	return all
}

// choose returns the one server below root that matches the flags. pgdata is like unitDataDirectory.
func (f ServerFlags) choose(root string, pgdata func(unit string) string) (*Server, error) {
	for _, path := range []string{f.DataDirectory, f.ConfigFile, f.BinDirectory} {
		if path != "" && !filepath.IsAbs(path) {
			return nil, fmt.Errorf("%s is not an absolute path", path)
		}
	}
	found := addOwnUnits(slices.Concat(debianServers(root), rpmServers(root, pgdata)), root, pgdata)
	if f.DataDirectory != "" {
		wanted := filepath.Clean(f.DataDirectory)
		found = slices.DeleteFunc(found, func(s *Server) bool { return s.DataDirectory != wanted && !pgproc.SameFile(s.DataDirectory, wanted) })
		if len(found) == 0 {
			found = []*Server{{DataDirectory: wanted, ConfigFile: filepath.Join(wanted, "postgresql.conf"), BinDirectory: programsFor(root, wanted)}}
		}
	}
	// Every rpm package has a data directory, also one that was never used.
	if used := slices.DeleteFunc(slices.Clone(found), func(s *Server) bool { return !hostfs.Exists(s.ConfigFile) }); len(used) > 0 {
		found = used
	}
	switch {
	case len(found) == 0:
		return nil, errors.New("no PostgreSQL server was found on this host; install PostgreSQL, or use --data-directory")
	case len(found) > 1:
		var choices []string
		for _, s := range found {
			choices = append(choices, "\n  --data-directory "+s.DataDirectory)
		}
		return nil, fmt.Errorf("this host has several PostgreSQL clusters; choose one with:%s", strings.Join(choices, ""))
	}
	s := found[0]
	s.NamedByRoot = s.NamedByRoot || s.DataDirectory == filepath.Clean(f.DataDirectory)
	s.ConfigFile, s.BinDirectory = cmp.Or(f.ConfigFile, s.ConfigFile), cmp.Or(f.BinDirectory, s.BinDirectory)
	if s.BinDirectory == "" {
		return nil, fmt.Errorf("the PostgreSQL programs for %s were not found; check --data-directory, or use --bin-directory", s.DataDirectory)
	}
	return s, nil
}

// debianServers returns the clusters that pg_createcluster has made. PGDG's deb packages use it too.
func debianServers(root string) (all []*Server) {
	for _, file := range hostfs.Glob(root, "etc/postgresql/*/*/postgresql.conf") {
		directory := filepath.Dir(file)
		version, name := filepath.Base(filepath.Dir(directory)), filepath.Base(directory)
		all = append(all, &Server{
			DataDirectory: filepath.Clean(cmp.Or(SettingIn(file, "data_directory"), filepath.Join(root, "var/lib/postgresql", version, name))),
			ConfigFile:    file,
			BinDirectory:  filepath.Join(root, "usr/lib/postgresql", version, "bin"),
			Unit:          "postgresql@" + version + "-" + name + ".service",
			StartFile:     filepath.Join(directory, "start.conf"),
			LogFile:       filepath.Join(root, "var/log/postgresql", "postgresql-"+version+"-"+name+".log"),
		})
	}
	return all
}

// rpmServers returns the servers of the units in PGDG's and Red Hat's rpm packages.
func rpmServers(root string, pgdata func(unit string) string) (all []*Server) {
	add := func(data, programs, unit string) {
		if !hostfs.Exists(filepath.Join(programs, "postgres")) {
			return
		}
		if data = filepath.Join(root, cmp.Or(pgdata(unit), data)); hostfs.Exists(filepath.Dir(data)) {
			all = append(all, &Server{DataDirectory: data, ConfigFile: filepath.Join(data, "postgresql.conf"), BinDirectory: programs, Unit: unit, NamedByRoot: true})
		}
	}
	for _, programs := range hostfs.Glob(root, "usr/pgsql-*/bin") {
		version := strings.TrimPrefix(filepath.Base(filepath.Dir(programs)), "pgsql-")
		add("var/lib/pgsql/"+version+"/data", programs, "postgresql-"+version+".service")
	}
	add("var/lib/pgsql/data", filepath.Join(root, "usr/bin"), "postgresql.service")
	return all
}

// programsFor returns the programs that have last started a data directory, or else the packaged ones. It returns ""
// if there is not exactly one choice.
func programsFor(root, dataDirectory string) string {
	reader := cmp.Or(hostfs.OwnerOf(hostfs.Resolved(dataDirectory)), hostfs.Controller(dataDirectory))
	last, _, _ := strings.Cut(strings.TrimSpace(reader.ReadText(filepath.Join(dataDirectory, "postmaster.opts"))), ` "`)
	if last = filepath.Join(root, last); filepath.Base(last) == "postgres" && hostfs.Exists(last) {
		return filepath.Dir(last)
	}
	version := cmp.Or(strings.TrimSpace(reader.ReadText(filepath.Join(dataDirectory, "PG_VERSION"))), "*")
	found := slices.Concat(hostfs.Glob(root, "usr/lib/postgresql/"+version+"/bin/postgres"), hostfs.Glob(root, "usr/pgsql-"+version+"/bin/postgres"))
	if len(found) == 0 {
		found = hostfs.Glob(root, "usr/bin/postgres")
	}
	if len(found) != 1 {
		return ""
	}
	return filepath.Dir(found[0])
}

// SettingIn returns the value of a setting in a configuration file and its included files, or "". It serves while the
// server's user is unknown. The first user other than root who controls a file chooses the next ones, so it reads all
// further files as that user.
func SettingIn(file, name string) string {
	var user hostfs.Owner
	reader := func(path string) hostfs.Owner {
		user = cmp.Or(user, hostfs.Controller(path), hostfs.OwnerOf(hostfs.Resolved(path)))
		return user
	}
	settings, _ := pgconf.Files{ // The server cannot start with such files either, and reports why.
		Read: func(path string) ([]byte, error) { return hostfs.CallAs(reader(path), pgconf.Disk().Read, path) },
		List: func(dir string) ([]string, error) { return hostfs.CallAs(reader(dir), pgconf.Disk().List, dir) },
	}.Settings(file)
	return settings[name]
}

// FileSetting is like SettingIn for the server's postgresql.conf.
func (s *Server) FileSetting(name string) string {
	var settings map[string]string
	_ = s.Owner.As(func() (err error) { settings, err = pgconf.Read(s.ConfigFile); return err })
	return settings[name]
}
