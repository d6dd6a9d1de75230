package local

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Startup is the environment and the options with which the host starts its server. The agent uses the same
// ones, so that archive_command, subscriptions and similar features keep working after a failover.
type Startup struct {
	Environment []string `json:"environment,omitempty"`
	// postgres options, without the data directory and the configuration file
	Options []string `json:"options,omitempty"`
	Control []string `json:"-"` // additional pg_ctl options
}

// Startup returns the environment and options with which to start the server. For a Debian cluster they come
// from its current files. Otherwise they are those that the server last ran with or, if those are unknown,
// pgproxy's own environment.
func (s *Server) Startup() (Startup, error) {
	if file := s.ConfigFile(); isDebianCluster(file) {
		return debianStartup(file, s.DataDir())
	}
	if known := s.Layout().Startup; known != nil {
		return *known, nil
	}
	return Startup{Environment: ownEnvironment()}, nil
}

// passedOption matches an option of pg_ctl whose value is an option of the server.
var passedOption = regexp.MustCompile(`(?:^| )(?:-o ?|--options[= ])(\S+)`)

// NextStartup is like Startup, but also has the options that pg_ctl passes on. With agent.start_command, it assumes that
// the next start is like that of the running server.
func (s *Server) NextStartup() (Startup, error) {
	host, err := s.Startup()
	unknown := !isDebianCluster(s.ConfigFile()) && s.Layout().Startup == nil
	if err != nil || s.cfg.StartCommand == "" && !unknown {
		var passed []string
		for _, m := range passedOption.FindAllStringSubmatch(strings.Join(host.Control, " "), -1) {
			passed = append(passed, strings.ReplaceAll(m[1], `"`, "")) // pg_ctl passes it through a shell.
		}
		host.Options = append(passed, host.Options...)
		return host, err
	}
	pid, _ := datadir.Postmaster(s.DataDir()) // Without a process, ReadStartup returns nil.
	if running := ReadStartup(pid, nil, s.StateFile("pgpass")); running != nil {
		return *running, nil
	}
	return host, nil
}

// ProgramEnvironment returns the environment for PostgreSQL's tools. It is the server's environment, because
// a tool may run restore_command. libpq variables are removed, so that only the connection string applies,
// and messages are untranslated.
func (s *Server) ProgramEnvironment() []string {
	host, err := s.Startup()
	// Fall back to pgproxy's own environment. The error is reported when the agent starts the server.
	if err != nil {
		host.Environment = ownEnvironment()
	}
	env := slices.DeleteFunc(slices.Clone(host.Environment), func(e string) bool {
		name, _, _ := strings.Cut(e, "=")
		return libpq.IsVariable(name) || strings.HasPrefix(name, "LC_")
	})
	return append(env, "LC_ALL=C")
}

// ArchiveEnvironment returns the environment in which the server runs archive_command.
func (s *Server) ArchiveEnvironment() []string {
	host, err := s.Startup()
	if err != nil {
		host.Environment = ownEnvironment()
	}
	return append(slices.Clone(host.Environment), "PGDATA="+s.Paths().Data)
}

// ownEnvironment returns pgproxy's environment without the variables that the server must not inherit.
func ownEnvironment() []string { return slices.DeleteFunc(os.Environ(), isPrivateVariable) }

// withOOMReset adds the variable of pgproxy's unit with which the postmaster's children give up its protection from the
// OOM killer. A server that was first started by hand lacks it. An entry in environment overrides the added one.
func withOOMReset(environment []string) []string {
	if file := os.Getenv("PG_OOM_ADJUST_FILE"); file != "" {
		return append([]string{"PG_OOM_ADJUST_FILE=" + file}, environment...)
	}
	return environment
}

// isPrivateVariable reports whether the environment entry e must not be passed on to the server. Most such
// variables apply to a single process. PGPASSWORD would override the password file that primary_conninfo
// names.
func isPrivateVariable(e string) bool {
	name, _, _ := strings.Cut(e, "=")
	switch name {
	// set by systemd (sd_notify(3), sd_listen_fds(3))
	case "NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES",
		"INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID", "MEMORY_PRESSURE_WATCH", "MEMORY_PRESSURE_WRITE",
		"PG_GRANDPARENT_PID", // set by pg_ctl
		"PGPASSWORD":
		return true
	}
	return false
}

func splitNull(text []byte) []string {
	if text = bytes.TrimRight(text, "\x00"); len(text) == 0 {
		return nil
	}
	return strings.Split(string(text), "\x00")
}

// serverOptions returns the options of a postgres command line, without those that the agent adds itself.
func serverOptions(args []string) []string {
	var all []string
	for i := 1; i < len(args); i++ {
		switch {
		case args[i] == "-D", args[i] == "-c" && i+1 < len(args) && strings.HasPrefix(args[i+1], "config_file="):
			i++
		case strings.HasPrefix(args[i], "-D"), strings.HasPrefix(args[i], "--config_file="), strings.HasPrefix(args[i], "--config-file="), isOwnOption(args[i]):
		default:
			all = append(all, args[i])
		}
	}
	return all
}

// isDebianCluster reports whether configFile belongs to a cluster that pg_createcluster(1) created. Such a
// cluster has files next to postgresql.conf that only pg_ctlcluster(1) reads.
func isDebianCluster(configFile string) bool {
	dir := filepath.Dir(configFile)
	return configFile != "" && (disk.Exists(filepath.Join(dir, "environment")) || disk.Exists(filepath.Join(dir, "pg_ctl.conf")))
}

// debianLogFile returns the server log that pg_ctlcluster would use. That is the target of the link `log`
// next to postgresql.conf, or else a file that is named after the version and the cluster.
func debianLogFile(configFile string) string {
	dir := filepath.Dir(configFile)
	if target, err := os.Readlink(filepath.Join(dir, "log")); err == nil {
		return pgconf.Resolve(configFile, target)
	}
	return fmt.Sprintf("/var/log/postgresql/postgresql-%s-%s.log", filepath.Base(filepath.Dir(dir)), filepath.Base(dir))
}

// writable reports whether file can be written, or can be created if it does not exist.
func writable(file string) bool {
	if disk.Exists(file) {
		return unix.Access(file, unix.W_OK) == nil
	}
	return unix.Access(filepath.Dir(file), unix.W_OK|unix.X_OK) == nil
}

// debianStartup returns the environment and options that pg_ctlcluster would use. The agent does not call
// pg_ctlcluster, because that waits a second or more to see whether the server stays up.
func debianStartup(configFile, dataDir string) (Startup, error) {
	dir := filepath.Dir(configFile)
	environment, err := pgconf.ReadEnvironment(filepath.Join(dir, "environment"))
	if err != nil {
		return Startup{}, err
	}
	control, err := pgconf.Read(filepath.Join(dir, "pg_ctl.conf"))
	if err != nil {
		return Startup{}, err
	}
	server, err := pgconf.Read(configFile, autoconf.Path(dataDir))
	if err != nil {
		return Startup{}, err
	}
	if _, ok := environment["LANG"]; !ok && server["lc_messages"] != "" {
		environment["LANG"] = server["lc_messages"]
	}
	if _, ok := environment["PG_OOM_ADJUST_FILE"]; !ok {
		environment["PG_OOM_ADJUST_FILE"] = "/proc/self/oom_score_adj"
	}
	s := Startup{Control: strings.Fields(control["pg_ctl_options"])}
	for name, value := range environment {
		if e := name + "=" + value; !isPrivateVariable(e) {
			s.Environment = append(s.Environment, e)
		}
	}
	slices.Sort(s.Environment)
	for name, file := range map[string]string{"hba_file": "pg_hba.conf", "ident_file": "pg_ident.conf"} {
		if server[name] == "" {
			s.Options = append(s.Options, "-c", name+"="+filepath.Join(dir, file))
		}
	}
	return s, nil
}

// ReadStartup returns the environment and options with which to start the server in the future, from the running
// postmaster pid. known describes the previous start or is nil, and is the result if the process cannot be read.
// passfile is the agent's password file.
func ReadStartup(pid int, known *Startup, passfile string) *Startup {
	// procfs is not used here, because it drops empty arguments at the end, as in postgres -k ''.
	environ, err1 := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	command, err2 := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err1 != nil || err2 != nil || len(command) == 0 {
		return known
	}
	environment := splitNull(environ)
	byService := slices.ContainsFunc(environment, func(e string) bool { return strings.HasPrefix(e, "INVOCATION_ID=") })
	return &Startup{
		Environment: slices.DeleteFunc(environment, func(e string) bool {
			// Earlier releases of pgproxy set PGPASSFILE for the servers that they started.
			return isPrivateVariable(e) || e == "PGPASSFILE="+passfile
		}),
		Options: hostOptions(known, serverOptions(splitNull(command)), byService),
	}
}
