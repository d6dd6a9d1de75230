package rig

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// settings are the postgresql.conf settings that an operator would choose for a small cluster. All others,
// including fsync, keep their defaults. The exception is dynamic_shared_memory_type: with mmap, the segments
// of a killed server are deleted with its directory.
var settings = map[string]string{
	"listen_addresses":           "*",
	"port":                       strconv.Itoa(ServerPort),
	"max_connections":            "100",
	"shared_buffers":             "32MB",
	"wal_level":                  "replica",
	"wal_log_hints":              "on",
	"hot_standby":                "on",
	"max_wal_senders":            "10",
	"dynamic_shared_memory_type": "mmap",
	"password_encryption":        "scram-sha-256",
	"timezone":                   "UTC",
	"log_timezone":               "UTC",
	"lc_messages":                "C",
	"log_line_prefix":            "%m [%p] %q%u@%d %a ",
}

func (c *Cluster) identFile() string { return filepath.Join(c.o.Dir, "pg_ident.conf") }

// makeData creates all data directories before any server starts, so that the standbys can be plain file
// copies of the primary.
func (c *Cluster) makeData(ctx context.Context) error {
	for i, h := range c.Servers() {
		var err error
		if i == 0 {
			err = c.bin.MakeData(ctx, h.DataDir, c.o.Fresh)
		} else {
			err = pgserver.CopyData(ctx, c.Hosts[0].DataDir, h.DataDir)
		}
		if err != nil {
			return err
		}
		if err := h.writeServerConfig(); err != nil {
			return err
		}
	}
	if c.o.SplitDisks {
		for _, h := range c.Servers() {
			if err := h.moveWAL(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// serverConfDir returns the directory that contains postgresql.conf.
func (h *Host) serverConfDir() string {
	if h.c.o.Outside && !slices.Contains(h.c.Outsiders, h) {
		return h.confDir()
	}
	return h.DataDir
}

func (h *Host) writeServerConfig() error {
	c := h.c
	all := maps.Clone(settings)
	if c.o.Archive {
		all["archive_mode"], all["archive_command"] = "on", c.archiveCommand()
	}
	maps.Copy(all, c.o.Settings)
	dir := h.serverConfDir()
	maps.Copy(all, map[string]string{
		"unix_socket_directories": h.SocketDir,
		"ident_file":              c.identFile(),
		"hba_file":                h.HBAFile(),
	})
	if c.o.Outside {
		all["data_directory"] = h.DataDir
	}
	if c.o.Outside {
		for _, name := range []string{"postgresql.conf", "pg_hba.conf"} {
			if err := os.Remove(filepath.Join(h.DataDir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf("remove file: %w", err)
			}
		}
	}
	return errors.Join(
		c.bin.WriteFile(filepath.Join(dir, "postgresql.conf"), pgserver.Conf(all)),
		c.bin.WriteFile(h.HBAFile(), c.serverRules()),
	)
}

// MakeStandby configures the server as a standby of primary, as pg_basebackup -R does.
func (h *Host) MakeStandby(primary *Host) error {
	conninfo := primary.Conninfo(pgserver.ReplUser) + " application_name=" + h.Name
	return errors.Join(
		h.c.bin.WriteFile(filepath.Join(h.DataDir, "postgresql.auto.conf"), "primary_conninfo = '"+conninfo+"'\n"),
		h.c.bin.WriteFile(filepath.Join(h.DataDir, "standby.signal"), ""),
	)
}

// tablespaceDir returns the location of the tablespace for Options.Space. It differs between hosts, because
// they share one file system.
func (h *Host) tablespaceDir() string { return filepath.Join(h.dir, "space") }

// makeTablespace creates the tablespace and a table in it.
func (h *Host) makeTablespace(ctx context.Context) error {
	if err := os.Mkdir(h.tablespaceDir(), 0o700); err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	if err := h.c.bin.Own(h.tablespaceDir()); err != nil {
		return err
	}
	if err := h.Exec(ctx, "CREATE TABLESPACE space LOCATION '"+h.tablespaceDir()+"'"); err != nil {
		return err
	}
	_, err := h.QueryApp(ctx, "CREATE TABLE spaced TABLESPACE space AS SELECT generate_series(1, 1000) AS n")
	return err
}

// copyFrom replaces the data directory with a base backup of primary, and relocates the tablespace.
func (h *Host) copyFrom(ctx context.Context, primary *Host) error {
	if err := h.baseBackup(ctx, primary, "-T", primary.tablespaceDir()+"="+h.tablespaceDir()); err != nil {
		return err
	}
	return h.writeServerConfig()
}

// baseBackup replaces the data directory with a base backup of source. args are additional arguments for
// pg_basebackup.
func (h *Host) baseBackup(ctx context.Context, source *Host, args ...string) error {
	if err := os.RemoveAll(h.DataDir); err != nil {
		return fmt.Errorf("remove data directory: %w", err)
	}
	cmd := h.c.bin.Command(ctx, "pg_basebackup", append([]string{
		"-D", h.DataDir, "--checkpoint=fast", "-h", source.IP, "-p", strconv.Itoa(ServerPort), "-U", pgserver.ReplUser,
	}, args...)...)
	cmd.Env = append(cmd.Env, "PGPASSWORD="+h.c.passwords[pgserver.ReplUser])
	if err := h.runIn(cmd); err != nil {
		return fmt.Errorf("copy server of %s to %s: %w", source.Name, h.Name, err)
	}
	return nil
}

// ServerLog returns the path of the server log that StartServer uses.
func (h *Host) ServerLog() string { return filepath.Join(h.dir, "postgresql.log") }

// StartServer starts the server with pg_ctl and waits until it accepts connections.
func (h *Host) StartServer(ctx context.Context) error {
	cmd := h.c.bin.Command(ctx, "pg_ctl", "start", "-w", "-D", h.serverConfDir(), "-l", h.ServerLog())
	cmd.Env = slices.Concat(cmd.Env, h.c.o.Env, h.ServerEnv)
	if err := h.runIn(cmd); err != nil {
		return fmt.Errorf("start server of %s: %w\n%s", h.Name, err, tail(h.ServerLog(), 20))
	}
	return nil
}

// StopServer stops the server with pg_ctl, in the given shutdown mode.
func (h *Host) StopServer(ctx context.Context, mode string) error {
	cmd := h.c.bin.Command(ctx, "pg_ctl", "stop", "-w", "-m", mode, "-D", h.serverConfDir())
	if err := h.runIn(cmd); err != nil {
		return fmt.Errorf("stop server of %s: %w", h.Name, err)
	}
	return nil
}

// runIn runs cmd on the host and waits for it to finish.
func (h *Host) runIn(cmd *exec.Cmd) error {
	// Capture the output in a file, because the postmaster would inherit a pipe and keep it open.
	out, err := os.CreateTemp(h.c.o.Dir, "out-")
	if err != nil {
		return fmt.Errorf("make file for output: %w", err)
	}
	defer os.Remove(out.Name())
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	if err := h.start(cmd); err != nil {
		return err
	}
	if err := cmd.Wait(); err != nil {
		said := ""
		if _, seekErr := out.Seek(0, io.SeekStart); seekErr == nil {
			b, _ := io.ReadAll(out)
			said = strings.TrimSpace(string(b))
		}
		return fmt.Errorf("run %s: %w: %s", filepath.Base(cmd.Path), err, said)
	}
	return nil
}

// ServerProcesses returns the IDs of all processes of the server, even if the postmaster has died.
func (h *Host) ServerProcesses() []int {
	pids, err := pgproc.In(h.DataDir)
	if err != nil {
		panic(fmt.Sprintf("BUG: no file descriptor is left: %v", err))
	}
	return pids
}

// postmaster returns the process ID of the postmaster.
func (h *Host) postmaster() (int, error) {
	pids := h.ServerProcesses()
	for _, pid := range pids {
		if parent, err := parentOf(pid); err == nil && slices.Contains(pids, parent) {
			continue
		}
		comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err == nil && strings.Contains(strings.Split(string(comm), "\x00")[0], "/postgres") {
			return pid, nil // its children have titles such as "postgres: checkpointer"
		}
	}
	return 0, fmt.Errorf("find the postmaster of %s: it is not running", h.Name)
}

func parentOf(pid int) (int, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, fmt.Errorf("read parent of process %d: %w", pid, err)
	}
	// The format is "pid (comm) state ppid ...", and comm may contain spaces and parentheses (proc(5)).
	fields := strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:]))
	return strconv.Atoi(fields[1])
}

func (h *Host) signalPostmaster(sig syscall.Signal) error {
	pid, err := h.postmaster()
	if err != nil {
		return err
	}
	return pgserver.Signal([]int{pid}, sig)
}

// ServerRuns reports whether the postmaster exists, even if it is frozen.
func (h *Host) ServerRuns() bool {
	_, err := h.postmaster()
	return err == nil
}

// ServerFrozen reports whether the postmaster is stopped by SIGSTOP.
func (h *Host) ServerFrozen() bool {
	pid, err := h.postmaster()
	return err == nil && frozen(pid)
}

// KillServer kills the postmaster with SIGKILL. Its children notice that and exit.
func (h *Host) KillServer() error { return h.signalPostmaster(syscall.SIGKILL) }

// FreezePostmaster stops only the postmaster with SIGSTOP. New connections hang, and existing ones keep
// working.
func (h *Host) FreezePostmaster() error { return h.signalPostmaster(syscall.SIGSTOP) }

// FreezeServer stops all processes of the server with SIGSTOP.
func (h *Host) FreezeServer() error {
	if err := h.FreezePostmaster(); err != nil { // first, so that it cannot fork new children
		return err
	}
	return pgserver.Signal(h.ServerProcesses(), syscall.SIGSTOP)
}

// StopProcesses sends SIGSTOP to the server's processes whose title matches, and waits until they have stopped. The
// title of the postmaster is "postmaster". ThawServer resumes them.
func (h *Host) StopProcesses(ctx context.Context, title *regexp.Regexp) error {
	var pids []int
	err := await.Poll(ctx, fmt.Sprintf("%s has a process %q", h.Name, title), func(context.Context) error {
		postmaster, err := h.postmaster()
		if err != nil {
			return err
		}
		pids = slices.DeleteFunc(h.ServerProcesses(), func(pid int) bool {
			if pid == postmaster {
				return !title.MatchString("postmaster")
			}
			line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			name, titled := strings.CutPrefix(string(line), "postgres: ")
			return err != nil || !titled || !title.MatchString(name)
		})
		if len(pids) == 0 {
			return errors.New("no title matches")
		}
		return pgserver.Signal(pids, syscall.SIGSTOP)
	})
	if err != nil {
		return err
	}
	return await.Poll(ctx, fmt.Sprintf("%q of %s has stopped", title, h.Name), func(context.Context) error {
		if !slices.ContainsFunc(pids, frozen) {
			return fmt.Errorf("none of %v is stopped", pids)
		}
		return nil
	})
}

// ThawServer resumes the processes that FreezeServer, FreezePostmaster or StopProcesses stopped.
func (h *Host) ThawServer() error { return pgserver.Signal(h.ServerProcesses(), syscall.SIGCONT) }

// DeleteData kills the server and removes its data directory and tablespace. A running pgproxy is suspended
// meanwhile, because its agent would start the server again and create files in the directory.
func (h *Host) DeleteData() (err error) {
	member := slices.DeleteFunc(h.MemberProcesses(), frozen) // a frozen member stays frozen
	if err := pgserver.Signal(member, syscall.SIGSTOP); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, pgserver.Signal(member, syscall.SIGCONT)) }()
	if err := pgserver.Signal(h.ServerProcesses(), syscall.SIGKILL); err != nil {
		return err
	}
	pgproc.FreeMemory(h.DataDir)
	if err := errors.Join(os.RemoveAll(h.DataDir), os.RemoveAll(h.tablespaceDir())); err != nil {
		return fmt.Errorf("delete data directory of %s: %w", h.Name, err)
	}
	return h.Sync()
}

// BesideData lists the files in the host's directory, where a rebuild creates the new data directory.
func (h *Host) BesideData() ([]string, error) {
	found, err := filepath.Glob(filepath.Join(h.dir, "*"))
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", h.dir, err)
	}
	return found, nil
}

// Exec runs statements on the host's server as the superuser.
func (h *Host) Exec(ctx context.Context, sql string) error {
	_, err := h.Query(ctx, sql)
	return err
}

// Query runs statements as the superuser and returns the first value of the last result, or "" if there is
// none. It uses the Unix socket, so network failures do not affect it.
func (h *Host) Query(ctx context.Context, sql string) (string, error) {
	return h.query(ctx, "postgres", sql)
}

// QueryApp is like Query, but uses the application database.
func (h *Host) QueryApp(ctx context.Context, sql string) (string, error) {
	return h.query(ctx, pgserver.AppDatabase, sql)
}

// AppConninfo returns the connection string that QueryApp uses.
func (h *Host) AppConninfo() string { return h.socketConninfo(pgserver.AppDatabase) }

func (h *Host) socketConninfo(database string) string {
	return fmt.Sprintf("host=%s port=%d dbname=%s user=%s sslmode=disable", h.SocketDir, ServerPort, database, pgserver.Superuser)
}

func (h *Host) query(ctx context.Context, database, sql string) (string, error) {
	conn, err := pgconn.Connect(ctx, h.socketConninfo(database))
	if err != nil {
		return "", fmt.Errorf("connect to server of %s: %w", h.Name, err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", fmt.Errorf("query server of %s: %w", h.Name, err)
	}
	if len(results) == 0 {
		return "", nil
	}
	rows := results[len(results)-1].Rows
	if len(rows) == 0 || len(rows[0]) == 0 {
		return "", nil
	}
	return string(rows[0][0]), nil
}

// Primaries queries every server directly and returns the hosts whose server is not in recovery. It omits a
// server that does not respond before ctx ends.
func (c *Cluster) Primaries(ctx context.Context) []*Host {
	is := make([]bool, len(c.Servers()))
	var g errgroup.Group
	for i, h := range c.Servers() {
		g.Go(func() error {
			value, err := h.Query(ctx, "SELECT NOT pg_is_in_recovery()")
			is[i] = err == nil && value == "t"
			return nil
		})
	}
	_ = g.Wait() // the goroutines never return an error
	var all []*Host
	for i, h := range c.Servers() {
		if is[i] {
			all = append(all, h)
		}
	}
	return all
}
