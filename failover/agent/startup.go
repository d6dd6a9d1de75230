package agent

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
)

// startup is what a host gives to its server when it starts it. The agent gives the same, so
// that archive_command, subscriptions and the like go on after a failover.
type startup struct {
	Environment []string `json:"environment,omitempty"`
	Options     []string `json:"options,omitempty"` // of postgres, but the data directory and the configuration file
	Control     []string `json:"-"`                 // further ones of pg_ctl
}

// startup returns what the server is started with: what Debian's files say today, else what
// it was last seen to run with, else what this process has.
func (a *Agent) startup() (startup, error) {
	if file := a.configFile(); isDebianCluster(file) {
		return debianStartup(file, a.dataDir())
	}
	if known := a.savedLayout.Load().Startup; known != nil {
		return *known, nil
	}
	return startup{Environment: ownEnvironment()}, nil
}

// programEnvironment is for programs that connect by what they are told, and may run the
// server's restore_command. Their messages are untranslated.
func (a *Agent) programEnvironment() []string {
	s, err := a.startup()
	if err != nil { // said when the server is started
		s.Environment = ownEnvironment()
	}
	env := slices.DeleteFunc(slices.Clone(s.Environment), func(e string) bool {
		name, _, _ := strings.Cut(e, "=")
		return libpq.IsVariable(name) || strings.HasPrefix(name, "LC_")
	})
	return append(env, "LC_ALL=C")
}

// archiveEnvironment returns the environment in which the server runs archive_command.
func (a *Agent) archiveEnvironment() []string {
	s, err := a.startup()
	if err != nil {
		s.Environment = ownEnvironment()
	}
	return append(slices.Clone(s.Environment), "PGDATA="+a.cfg.DataDirectory)
}

// ownEnvironment is that of this process without what is meant for it alone.
func ownEnvironment() []string { return slices.DeleteFunc(os.Environ(), isPrivateVariable) }

// ofItsProcess reports whether a variable says something about one process only, or would
// come between a server and its primary: PGPASSWORD beats the password file that
// primary_conninfo names.
func isPrivateVariable(e string) bool {
	name, _, _ := strings.Cut(e, "=")
	switch name {
	case "NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", // systemd's (sd_notify(3), sd_listen_fds(3))
		"INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID", "MEMORY_PRESSURE_WATCH", "MEMORY_PRESSURE_WRITE",
		"PG_GRANDPARENT_PID", // pg_ctl's
		"PGPASSWORD":
		return true
	}
	return false
}

// hostStartup returns what the agent is to remember of a postmaster's start, given what it knew. A server that is not up, or
// has not been since the last upkeep, may have been started for some maintenance and changes nothing.
func (a *Agent) hostStartup(pid int, known *startup) *startup {
	environ, err1 := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	command, err2 := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	b, before := a.deps.State().Backend(a.deps.Backend), a.upPostmaster
	if a.upPostmaster = 0; b != nil && b.Status == cluster.StatusUp {
		a.upPostmaster = pid
	}
	if err1 != nil || err2 != nil || len(command) == 0 || known != nil && (a.upPostmaster != pid || before != pid) {
		return known
	}
	environment := splitNull(environ)
	byService := slices.ContainsFunc(environment, func(e string) bool { return strings.HasPrefix(e, "INVOCATION_ID=") })
	return &startup{
		Environment: slices.DeleteFunc(environment, func(e string) bool {
			// Earlier releases gave the file to the servers that they started.
			return isPrivateVariable(e) || e == "PGPASSFILE="+a.files.passfile()
		}),
		Options: hostOptions(known, serverOptions(splitNull(command)), byService),
	}
}

func splitNull(text []byte) []string {
	if text = bytes.TrimRight(text, "\x00"); len(text) == 0 {
		return nil
	}
	return strings.Split(string(text), "\x00")
}

// serverOptions returns the options of a command line of postgres that the agent does not
// give by itself.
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

// isDebianCluster reports whether postgresql.conf lies where pg_createcluster(1) puts it,
// beside the files that only pg_ctlcluster(1) reads.
func isDebianCluster(configFile string) bool {
	dir := filepath.Dir(configFile)
	return configFile != "" && (exists(filepath.Join(dir, "environment")) || exists(filepath.Join(dir, "pg_ctl.conf")))
}

// debianLogFile returns where pg_ctlcluster has the server write its log: to the target of the link `log` beside
// postgresql.conf, else to a file by the names of the directories, which are the version and the cluster.
func debianLogFile(configFile string) string {
	dir := filepath.Dir(configFile)
	if target, err := os.Readlink(filepath.Join(dir, "log")); err == nil {
		return resolveRelative(configFile, target)
	}
	return fmt.Sprintf("/var/log/postgresql/postgresql-%s-%s.log", filepath.Base(filepath.Dir(dir)), filepath.Base(dir))
}

// writable reports whether a file can be written, or made where it is not there yet.
func writable(file string) bool {
	if exists(file) {
		return unix.Access(file, unix.W_OK) == nil
	}
	return unix.Access(filepath.Dir(file), unix.W_OK|unix.X_OK) == nil
}

// debianStartup does what pg_ctlcluster does. It is not called itself: it waits for a second
// or more to see whether the server stays.
func debianStartup(configFile, dataDir string) (startup, error) {
	dir := filepath.Dir(configFile)
	environment, err := readSettings(filepath.Join(dir, "environment"))
	if err != nil {
		return startup{}, err
	}
	control, err := readSettings(filepath.Join(dir, "pg_ctl.conf"))
	if err != nil {
		return startup{}, err
	}
	server, err := readSettings(configFile)
	if err != nil {
		return startup{}, err
	}
	altered, err := readSettings(filepath.Join(dataDir, "postgresql.auto.conf"))
	if err != nil {
		return startup{}, err
	}
	maps.Copy(server, altered)
	if _, ok := environment["LANG"]; !ok && server["lc_messages"] != "" {
		environment["LANG"] = server["lc_messages"]
	}
	if _, ok := environment["PG_OOM_ADJUST_FILE"]; !ok {
		environment["PG_OOM_ADJUST_FILE"] = "/proc/self/oom_score_adj"
	}
	s := startup{Control: strings.Fields(control["pg_ctl_options"])}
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
