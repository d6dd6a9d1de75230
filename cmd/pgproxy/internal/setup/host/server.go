package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// A Server describes the layout of PostgreSQL on this host: that of Debian, PGDG or Red Hat, or of an own build. Only
// FindServer and ConfiguredServer know these layouts. The data directory may be empty or missing.
type Server struct {
	BinDirectory    string
	Version         int // major version of the programs in BinDirectory
	DataDirectory   string
	ConfigFile      string // postgresql.conf
	LogFile         string // receives the server's standard error; empty if that goes to the journal or is unknown
	SocketDirectory string
	Port            int
	Unit            string       // systemd unit that starts the server; empty if there is none
	StartFile       string       // Debian's start.conf; empty in other layouts
	User            string       // operating system user of both the server and pgproxy
	Owner           hostfs.Owner // the IDs of User
	Superuser       string       // role with which User logs in through the socket
	MemberDir       string       // data_dir of the host's member; empty if none is configured
	// NamedByRoot is true if DataDirectory comes from a flag or a unit, and not from a file that User can write.
	NamedByRoot bool

	otherUnits []string     // further units that could start the server
	runtime    []string     // RuntimeDirectory of Unit
	usual      usualStart   // applies to a start without a unit
	sockets    []string     // unix_socket_directories in the configuration files
	volumes    volumes.List // empty on a DRBD disk, which only pgproxy may mount
}

// A usualStart is the environment and the options that the agent has recorded for the server.
type usualStart struct {
	Environment []string `json:"environment"`
	Options     []string `json:"options"`
}

// Connect returns the value of agent.connect for the server.
func (s *Server) Connect() string {
	return fmt.Sprintf("host=%s port=%d user=%s", libpq.Quote(s.SocketDirectory), s.Port, libpq.Quote(s.Superuser))
}

// Program runs a program of BinDirectory as User, and returns its output.
func (s *Server) Program(ctx context.Context, name string, args ...string) (string, error) {
	return hostfs.Execute(s.Owner.Command(ctx, filepath.Join(s.BinDirectory, name), args...))
}

// sessionOptions override the settings of a database or role that would break a set-up session, let the owner of a
// database run code in it, or write its statements to the server log.
const sessionOptions = "-c search_path=pg_catalog,pg_temp -c default_transaction_read_only=off -c role=none " +
	"-c statement_timeout=0 -c lock_timeout=30s -c synchronous_commit=local -c log_statement=none " +
	"-c log_min_duration_statement=-1 -c log_min_duration_sample=-1 -c log_transaction_sample_rate=0 " +
	"-c log_min_error_statement=panic"

// SQL runs a script as Superuser and returns the rows, with "|" between the columns. It stops at
// the first error. It uses psql, because peer authentication requires a process of User.
func (s *Server) SQL(ctx context.Context, database, script string) (string, error) {
	cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "psql"), "-XAtqw", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse",
		"-d", s.Connect()+" connect_timeout=10 client_encoding=UTF8 dbname="+libpq.Quote(database))
	cmd.Env = append(cmd.Env, "PGOPTIONS="+sessionOptions)
	cmd.Stdin = strings.NewReader(script)
	return hostfs.Execute(cmd)
}

// Query runs a query that returns one JSON value, and decodes that value into result.
func (s *Server) Query(ctx context.Context, database, query string, result any) error {
	out, err := s.SQL(ctx, database, query)
	if err != nil || out == "" {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}

// Setting returns the value of a setting in the configuration files. The server need not be running.
func (s *Server) Setting(ctx context.Context, name string) (string, error) {
	return s.Program(ctx, "postgres", "-C", name, "-D", s.DataDirectory, "-c", "config_file="+s.ConfigFile)
}

// Running reports whether any process of the server exists. It also asks pg_ctl, because the working
// directories of those processes may be hidden.
func (s *Server) Running(ctx context.Context) bool {
	if pids, _ := hostfs.CallAs(s.Owner, pgproc.In, s.DataDirectory); len(pids) > 0 {
		return true
	}
	_, err := s.Program(ctx, "pg_ctl", "status", "-D", s.DataDirectory)
	return err == nil
}

// CheckPrograms returns an error if a program is missing that the agent needs, possibly only in a failover.
func (s *Server) CheckPrograms() (err error) {
	for _, lack := range (agent.Config{BinDirectory: s.BinDirectory}).Lacks() {
		err = errors.Join(err, fmt.Errorf("%s lacks programs that a failover needs: %s", s.BinDirectory, lack.Text))
	}
	return err
}

// Stop shuts the server down if it is running.
func (s *Server) Stop(ctx context.Context) error {
	return dialog.During(ctx, "PostgreSQL is shutting down", func() error { return s.stop(ctx) })
}

func (s *Server) stop(ctx context.Context) error {
	if s.Unit != "" {
		if _, err := Systemctl(ctx, "stop", s.Unit); err != nil {
			return err
		}
	}
	if !s.Running(ctx) {
		return nil
	}
	_, err := s.Program(ctx, "pg_ctl", "stop", "-D", s.DataDirectory, "-m", "fast", "-t", "3600")
	return err
}

// Start starts the server if it is not running, and waits until it accepts connections.
func (s *Server) Start(ctx context.Context) (err error) {
	if err := s.CheckVolumes(); err != nil && !s.Running(ctx) {
		return err
	}
	switch {
	case s.Unit != "" && !s.Running(ctx):
		// The unit can be active although its server has stopped.
		err = dialog.During(ctx, "systemd is starting "+s.Unit, func() error { _, err := Systemctl(ctx, "restart", s.Unit); return err })
	case !s.Running(ctx):
		err = s.Launch(ctx, s.StartOptions(ctx), s.startLog())
	}
	if err != nil {
		return err
	}
	return s.awaitLogin(ctx)
}

// FindVolumes finds the volumes of the server's files, and those of further directories.
func (s *Server) FindVolumes(others ...string) (err error) {
	var passed []string
	if err := s.Owner.As(func() error { passed = volumes.Passed(s.DataDirectory, append(others, s.ConfigFile)...); return nil }); err != nil {
		return err
	}
	s.volumes, err = volumes.At("/", passed)
	return err
}

// CheckVolumes returns an error if one of the server's volumes is not mounted.
func (s *Server) CheckVolumes() error {
	record := filepath.Join(cmp.Or(s.MemberDir, StateDirectory), "agent", volumes.RecordFile)
	return hostfs.Controller(record).As(func() error { return s.volumes.Check(record) })
}

// StartOptions returns the options of a server that starts without a unit. They include the port and the socket
// directory if the files have other values, because an earlier start had those on its command line.
func (s *Server) StartOptions(ctx context.Context) string {
	options := "-c config_file=" + shellquote.Word(s.ConfigFile)
	if port, _ := s.Setting(ctx, "port"); port != strconv.Itoa(s.Port) {
		options += " -p " + strconv.Itoa(s.Port)
	}
	if !slices.ContainsFunc(s.sockets, func(dir string) bool { return pgproc.SameFile(dir, s.SocketDirectory) }) {
		options += " -k " + shellquote.Word(s.SocketDirectory)
	}
	for _, option := range s.usual.Options {
		options += " " + shellquote.Word(option)
	}
	return options
}

// startLog returns the log file of a server that starts without a unit.
func (s *Server) startLog() string {
	return cmp.Or(s.LogFile, filepath.Join(s.DataDirectory, "startup.log"))
}

// Launch runs pg_ctl start, and does not wait for the server.
func (s *Server) Launch(ctx context.Context, options, log string) error {
	// After a boot, the run-time directories may still be missing.
	for _, dir := range append([]string{s.SocketDirectory, s.FileSetting("stats_temp_directory")}, s.sockets...) {
		if filepath.IsAbs(dir) && !hostfs.Exists(dir) {
			if _, err := hostfs.Execute(s.Owner.Command(ctx, "install", "-d", dir)); err != nil {
				return err
			}
		}
	}
	cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "pg_ctl"), "start", "-D", s.DataDirectory, "-W", "-o", options, "-l", log)
	if len(s.usual.Environment) > 0 {
		cmd.Env = s.usual.Environment
	}
	_, err := hostfs.Execute(cmd)
	return err
}

// awaitLogin waits until the server accepts connections.
func (s *Server) awaitLogin(ctx context.Context) error {
	timeout := ServiceTimeout
	if hostfs.Exists(s.DataFile("recovery.signal")) {
		timeout = dialog.Forever
	}
	err := s.AwaitRunning(ctx, timeout, func(ctx context.Context) error {
		_, err := s.SQL(ctx, "postgres", "SELECT 1")
		return err
	})
	switch {
	case err == nil:
		return nil
	case s.Unit != "" && s.LogFile == "":
		return fmt.Errorf("PostgreSQL is %w; see journalctl -u %s", err, s.Unit)
	}
	return fmt.Errorf("PostgreSQL is %w; see %s", err, s.startLog())
}

// StartsAutomatically reports whether Debian starts the server at boot and after a package update.
func (s *Server) StartsAutomatically() bool {
	return s.StartFile != "" && (!hostfs.Exists(s.StartFile) || member.AutoStart.MatchString(hostfs.ReadText(s.StartFile)))
}

// DisableAtBoot returns the step that keeps the operating system from starting the server. A former primary
// would otherwise accept writes until pgproxy stops it.
func (s *Server) DisableAtBoot() dialog.Step {
	step := dialog.Step{Title: "Let pgproxy, not the operating system, start PostgreSQL at boot"}
	units := s.units()
	if s.StartFile != "" {
		step.Details = []string{"set " + s.StartFile + " to manual"}
	}
	for _, unit := range units {
		if !strings.HasPrefix(unit, "postgresql@") || s.StartFile == "" {
			step.Details = append(step.Details, "systemctl disable "+unit)
		}
	}
	if len(step.Details) == 0 {
		step.Details = []string{"no known systemd unit starts this server; if one of yours does, name it with --unit"}
	}
	step.Do = func(ctx context.Context) (err error) {
		if s.StartFile != "" {
			err = s.setManualStart()
		}
		if err == nil && len(units) > 0 {
			_, err = Systemctl(ctx, append([]string{"disable"}, units...)...) // It also makes systemd read start.conf again.
		}
		return err
	}
	return step
}

func (s *Server) setManualStart() error {
	if _, err := os.Stat(s.StartFile); os.IsNotExist(err) { // Debian treats a missing file as auto.
		return hostfs.WriteFile(s.StartFile, []byte("manual\n"), s.Owner, 0o644)
	}
	return hostfs.EditFile(s.StartFile, func(old string) string { return member.AutoStart.ReplaceAllString(old, "manual") })
}

// Restart restarts the server. It prefers systemd, which finishes the restart even if this process is killed.
func (s *Server) Restart(ctx context.Context) (err error) {
	if s.Unit == "" {
		err = dialog.During(ctx, "PostgreSQL is restarting", func() error { return s.restartAsBefore(ctx) })
	} else if _, inactive := Systemctl(ctx, "is-active", s.Unit); inactive == nil {
		err = dialog.During(ctx, "systemd is restarting "+s.Unit, func() error { _, err := Systemctl(ctx, "restart", s.Unit); return err })
	} else {
		err = s.Stop(ctx)
	}
	if err != nil {
		return err
	}
	return s.Start(ctx)
}

// restartAsBefore restarts a server without a unit. It keeps the options and the environment, which no file records.
func (s *Server) restartAsBefore(ctx context.Context) error {
	cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "pg_ctl"), "restart", "-D", s.DataDirectory, "-m", "fast", "-t", "3600", "-l", s.startLog())
	if environment, err := hostfs.Execute(s.Owner.Command(ctx, "cat", s.processFile("environ"))); err == nil {
		cmd.Env = strings.FieldsFunc(environment, func(r rune) bool { return r == 0 })
	}
	if _, err := hostfs.Execute(cmd); err != nil {
		return fmt.Errorf("%w; see %s", err, s.startLog())
	}
	return nil
}

// SetAside renames the data directory if it has content, and leaves an empty directory in its place.
func (s *Server) SetAside(ctx context.Context, suffix string) error {
	// Only root can list lost+found, but it must not list a directory of its own that the user has named.
	listable := s.NamedByRoot || hostfs.OwnerOf(hostfs.Resolved(s.DataDirectory)).UID != 0
	empty := !hostfs.Exists(hostfs.Resolved(s.DataDirectory)) || listable && hostfs.IsEmptyDirectory(s.DataDirectory)
	return s.Owner.Beside(ctx, s.DataDirectory, s.NamedByRoot).As(func() error {
		dir, owner := hostfs.Resolved(s.DataDirectory), s.Owner
		if !empty {
			if err := os.Rename(dir, hostfs.UnusedName(dir, suffix)); err != nil {
				return err
			}
		}
		if err := hostfs.MakeOwnedDirectory(dir, owner, 0o700); err != nil {
			return err
		}
		return errors.Join(os.Chown(dir, owner.UID, owner.GID), os.Chmod(dir, 0o700), atomicfile.SyncDir(filepath.Dir(dir)))
	})
}
