package check

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// This file checks the programs, files and directories that a start, a rewind and a base backup use. The agent runs as
// the server's user, so it has the same access.

// minFreeInodes is the number of files that a start or a promotion may have to create.
const minFreeInodes = 100

// maxUnreadable is the number of unreadable files that a check names.
const maxUnreadable = 5

// sharedMemory is the directory in which the C library creates POSIX shared memory.
const sharedMemory = "/dev/shm"

const fullAccess = unix.R_OK | unix.W_OK | unix.X_OK

// programVersion finds the major version in the output of --version.
var programVersion = regexp.MustCompile(`\) (\d+)`)

// checkPrograms checks that the programs run, and belong to the major version of the data. It returns false if the
// server's own program does not.
func (c *pass) checkPrograms(ctx context.Context) (serverRuns bool) {
	content, err := os.ReadFile(filepath.Join(c.deps.Server.DataDir(), "PG_VERSION"))
	if err != nil {
		c.cannotStart(err, "restore that file on "+c.server.Name)
		return false
	}
	want := strings.TrimSpace(string(content))
	for _, p := range readiness.Programs(c.server.OnDRBD) {
		d := cluster.Defect{Blocks: p.Blocks, Advice: "reinstall PostgreSQL " + want + " on " + c.server.Name}
		out, err := c.deps.Server.Command(ctx, p.Name, "--version").Output()
		absent := errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
		switch m := programVersion.FindSubmatch(out); {
		case ctx.Err() != nil:
			return false
		case exhaustion.Caused(err):
			c.result.undecided[partServer] = true
			return false
		case absent && len(c.result.found[partHost]) > 0: // Config.Lacks has named the package.
		case err != nil:
			d.Text = fmt.Sprintf("run %s: %v", p.Name, local.CommandError(err))
		case m == nil || string(m[1]) != want:
			d.Text = fmt.Sprintf("%s reports the version %q, but the data needs version %s", p.Name, strings.TrimSpace(string(out)), want)
		default:
			continue
		}
		if d.Text != "" {
			c.add(partServer, d)
		}
		if p.Name == "postgres" {
			return false
		}
	}
	return true
}

// asOwner returns a shell command that runs as the server's user, because that user controls the paths.
func (c *pass) asOwner(command string) string {
	return "sudo -u " + c.ownerName() + " " + command
}

func (c *pass) ownerName() string {
	return readiness.Word(osuser.Name(c.deps.Server.Owner().Uid))
}

// checkAccess reports whether the server has the given access to path, and records a defect if it does not.
func (c *pass) checkAccess(path string, mode uint32, blocks cluster.Ability) bool {
	err := unix.Access(path, mode)
	if err == nil {
		return true
	} else if errors.Is(err, unix.EPERM) && !c.checkMutable(path, blocks) {
		return false
	}
	verb := "write"
	if unix.Access(path, mode&^unix.W_OK) != nil {
		verb = "read"
	}
	d := cluster.Defect{Blocks: blocks, Text: fmt.Sprintf("the server cannot %s %s: %v", verb, path, err), Advice: "restore it on " + c.server.Name}
	if errors.Is(err, fs.ErrPermission) {
		d.Advice = c.giveBack(path)
	}
	c.add(partServer, d)
	return false
}

// checkMutable reports whether path is free of the attributes that keep even its owner from replacing it, and records a
// defect if it is not.
func (c *pass) checkMutable(path string, blocks cluster.Ability) bool {
	var info unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_TYPE, &info) != nil {
		return true // Its absence is not this function's concern.
	}
	d := cluster.Defect{Blocks: blocks}
	switch mounted := info.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 && info.Mode&unix.S_IFMT == unix.S_IFREG; {
	case info.Attributes&(unix.STATX_ATTR_IMMUTABLE|unix.STATX_ATTR_APPEND) != 0, errors.Is(unix.Access(path, unix.W_OK), unix.EPERM):
		d.Text, d.Advice = path+" is immutable or append-only, but must be changed", readiness.Run(c.server.Name, "sudo chattr -ia "+readiness.Word(disk.Resolve(path)))
	case mounted && path == autoconf.Path(c.deps.Server.DataDir()):
		d.Text, d.Advice = path+" is a mount point, but must be replaced", "make it an ordinary file on "+c.server.Name
	default:
		return true
	}
	c.add(partServer, d)
	return false
}

// giveBack returns the advice to give a file or a directory to the server's user.
func (c *pass) giveBack(path string) string {
	path = readiness.Word(disk.Resolve(path))
	return readiness.Run(c.server.Name, "sudo chown -hR "+c.ownerName()+": "+path+" && "+c.asOwner("chmod -R u+rwX "+path))
}

// checkDataDirectory checks the data directory, the directories in it, and the files that prevent a start.
func (c *pass) checkDataDirectory(version uint64) {
	data := c.deps.Server.DataDir()
	var info unix.Stat_t
	if unix.Stat(data, &info) == nil && (info.Mode&0o027 != 0 || info.Uid != c.deps.Server.Owner().Uid) {
		err := fmt.Errorf("the data directory %s must belong to %s and have the mode 0700 or 0750, but has the mode %04o", data, c.ownerName(), info.Mode&0o777)
		c.cannotStart(err, readiness.Run(c.server.Name, "sudo chown -h "+c.ownerName()+": "+readiness.Word(data)+" && "+c.asOwner("chmod 700 "+readiness.Word(data))))
	}
	if !c.checkAccess(data, fullAccess, cluster.AllAbilities) {
		return
	}
	for _, name := range readiness.Directories {
		if dir := filepath.Join(data, name); errors.Is(unix.Access(dir, unix.F_OK), fs.ErrNotExist) {
			c.cannotStart(errors.New("the directory "+dir+" is missing"), readiness.Run(c.server.Name, c.asOwner("mkdir -p -m 700 "+readiness.Word(dir))))
		}
	}
	dirs := append(datadir.Tablespaces(data), filepath.Join(data, "pg_wal", "archive_status"))
	for _, name := range datadir.PostgresNames {
		if info, err := os.Stat(filepath.Join(data, name)); err == nil && info.IsDir() {
			dirs = append(dirs, filepath.Join(data, name))
		}
	}
	for _, dir := range dirs {
		// A start creates archive_status, and a tablespace may just have been dropped.
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			c.checkAccess(dir, fullAccess, cluster.AllAbilities)
		}
	}
	c.checkAccess(filepath.Join(data, "global", "pg_control"), unix.R_OK|unix.W_OK, cluster.AllAbilities)
	if opts := filepath.Join(data, trialEnd); disk.Exists(opts) && c.checkMutable(opts, cluster.CanStart) {
		c.checkAccess(opts, unix.W_OK, cluster.CanStart)
	}
	c.checkMutable(filepath.Join(data, "postmaster.pid"), cluster.CanStart)
	c.checkMutable(filepath.Join(data, "standby.signal"), cluster.CanLead)
	c.checkMutable(autoconf.Path(data), cluster.CanLead|cluster.CanFollow)
	strays := []string{"recovery.conf"}
	if version >= 150000 { // Until then, an exclusive backup has this file.
		strays = append(strays, "backup_label")
	}
	for _, name := range strays {
		if path := filepath.Join(data, name); disk.Exists(path) {
			c.cannotStart(errors.New("the running server has the file "+path), readiness.Run(c.server.Name, c.asOwner("rm "+readiness.Word(path))))
		}
	}
	c.checkInodes(datadir.ServerDirs(data))
}

// checkStandbySignal checks the file that a promotion removes. The server exits if it is missing then.
func (c *pass) checkStandbySignal() {
	path := filepath.Join(c.deps.Server.DataDir(), "standby.signal")
	missing := func(path string) bool { return errors.Is(unix.Access(path, unix.F_OK), fs.ErrNotExist) }
	if missing(path) && missing(filepath.Join(c.deps.Server.DataDir(), "recovery.signal")) {
		c.add(partServer, cluster.Defect{
			Blocks: cluster.CanLead, Text: "the standby's file " + path + " is missing, so it would crash during its promotion",
			Advice: readiness.Run(c.server.Name, c.asOwner("touch "+readiness.Word(path))),
		})
	}
}

// checkAutoConf reports whether the server can read postgresql.auto.conf. PostgreSQL would ignore the file otherwise.
func (c *pass) checkAutoConf() bool {
	path := autoconf.Path(c.deps.Server.DataDir())
	return !disk.Exists(path) || c.checkAccess(path, unix.R_OK, cluster.AllAbilities)
}

// checkMovedFiles checks the settings with which the server would use other files after a restart.
func (c *pass) checkMovedFiles() {
	moved := func(name string) bool {
		return disk.Resolve(c.values.Configured[name]) != disk.Resolve(c.values.Running[name])
	}
	advice := func(name string) string {
		return fmt.Sprintf("set %s to %s in the configuration files on %s", name, c.values.Running[name], c.server.Name)
	}
	if moved("data_directory") {
		c.cannotStart(fmt.Errorf("after a restart, data_directory would be %s", c.values.Configured["data_directory"]), advice("data_directory"))
	}
	if file := c.values.Configured["hba_file"]; moved("hba_file") {
		if err := unix.Access(file, unix.R_OK); err != nil {
			c.cannotStart(fmt.Errorf("after a restart, the server could not read the hba_file %s: %w", file, err), "provide that file, or "+advice("hba_file"))
		}
	}
}

// checkInodes finds a file system on which no file can be created, although it may have free space.
func (c *pass) checkInodes(dirs []string) {
	for _, dir := range dirs {
		var st unix.Statfs_t
		if unix.Statfs(dir, &st) == nil && st.Files > 0 && st.Ffree < minFreeInodes {
			c.add(partServer, cluster.Defect{
				Blocks: cluster.AllAbilities, Text: "the file system of " + disk.Resolve(dir) + " has almost no free inodes",
				Advice: "remove files from it on " + c.server.Name + ", but none of PostgreSQL's",
			})
			return
		}
	}
}

// checkOutsideFiles checks the sockets and the log that the configured settings name, and the agent's own files.
// logFile is the collector's current file, or "".
func (c *pass) checkOutsideFiles(logFile string) {
	running, configured := c.values.Running, c.values.Configured
	inData := func(path string) string {
		return pgconf.Resolve(filepath.Join(c.deps.Server.DataDir(), "PG_VERSION"), path)
	}
	sockets := pgconf.Elements(configured["unix_socket_directories"])
	for _, dir := range sockets {
		if !strings.HasPrefix(dir, "@") { // An abstract socket has no file.
			c.checkCreatable(inData(dir), "unix_socket_directories")
		}
	}
	if cfg, err := c.deps.Server.ConnConfig(); err == nil {
		hasOwn := func(dirs []string) bool {
			return slices.ContainsFunc(dirs, func(dir string) bool { return disk.Resolve(dir) == disk.Resolve(cfg.Host) })
		}
		if before := running["unix_socket_directories"]; hasOwn(pgconf.Elements(before)) && !hasOwn(sockets) {
			c.cannotStart(fmt.Errorf("after a restart, unix_socket_directories would lack %s, where the agent connects", cfg.Host), c.server.Set("unix_socket_directories", cfg.Host))
		}
	}
	// Without a start command, the agent passes the port itself.
	if c.deps.StartCommand && configured["port"] != running["port"] {
		if settings, _ := c.deps.Server.FileSettings(); settings["port"] != "" {
			c.cannotStart(fmt.Errorf("after a restart, the server would listen on port %s", configured["port"]), c.server.Set("port", running["port"]))
		}
	}
	if err := unix.Access(sharedMemory, unix.W_OK|unix.X_OK); err != nil && configured["dynamic_shared_memory_type"] == "posix" {
		c.cannotStart(fmt.Errorf("the server cannot write into %s: %w", sharedMemory, err), "mount a tmpfs there with the mode 1777 on "+c.server.Name)
	}
	if configured["logging_collector"] == "on" {
		c.checkCreatable(inData(configured["log_directory"]), "log_directory")
		name := configured["log_filename"]
		if dir := filepath.Dir(name); dir != "." && name != running["log_filename"] && !disk.Exists(filepath.Join(inData(configured["log_directory"]), dir)) {
			c.cannotStart(fmt.Errorf("log_filename names the directory %s, which the server does not create", dir), c.server.Set("log_filename", running["log_filename"]))
		}
		if logFile != "" && disk.Exists(inData(logFile)) && !c.onlySandboxed(unix.Access(inData(logFile), unix.W_OK)) {
			c.checkAccess(inData(logFile), unix.W_OK, cluster.CanStart)
		}
	}
	if c.deps.StateDir != "" && c.checkAccess(c.deps.StateDir, fullAccess, cluster.AllAbilities) {
		c.add(partServer, c.deps.CheckPassfile()...)
	}
}

// checkCreatable checks that the server can write into the directory that a setting names, or can create it.
func (c *pass) checkCreatable(dir, setting string) {
	existing := dir
	for errors.Is(unix.Access(existing, unix.F_OK), fs.ErrNotExist) {
		existing = filepath.Dir(existing)
	}
	err := unix.Access(existing, unix.W_OK|unix.X_OK)
	commandMayCreate := c.deps.StartCommand && existing != dir // It may have more privileges.
	if err == nil || commandMayCreate || c.onlySandboxed(err) {
		return
	}
	advice := readiness.Run(c.server.Name, "sudo install -d -o "+c.ownerName()+" "+readiness.Word(dir))
	ofPostgres := strings.Contains(dir, "postgres") || strings.Contains(dir, "pgsql") || strings.HasPrefix(dir, c.deps.Server.DataDir())
	if existing == dir && !ofPostgres { // A directory such as /var/log must keep its owner.
		advice = fmt.Sprintf("let %s write there, or change %s on %s", c.ownerName(), setting, c.server.Name)
	}
	c.cannotStart(fmt.Errorf("the server cannot write into %s (%s): %w", dir, setting, err), advice)
}

// onlySandboxed reports whether err may come from pgproxy's own sandbox, outside which a start command runs the server.
func (c *pass) onlySandboxed(err error) bool {
	return c.deps.StartCommand && errors.Is(err, unix.EROFS)
}

// checkRejoin checks that this server can be rewound and rebuilt, and can be the source for the others.
func (c *pass) checkRejoin() {
	data := c.deps.Server.DataDir()
	if !c.server.OnDRBD {
		if err := c.deps.CanRebuild(); err != nil {
			c.note("%v", err)
		}
		if err := c.deps.CanRewind(data); err != nil {
			c.add(partServer, cluster.Defect{Blocks: c.server.WithoutRewind(), Text: err.Error()})
		}
	} else if c.server.Others == 0 {
		return
	}
	// A base backup and pg_rewind read every file. The directories with the tables and the WAL are too large to walk.
	left := maxUnreadable
	_ = filepath.WalkDir(data, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == data { // checkDataDirectory has reported an error there, and this function any other.
			return nil
		}
		inBase := filepath.Dir(path) == filepath.Join(data, "base")
		ofPostgres := filepath.Dir(path) == data && datadir.IsPostgresFile(e.Name())
		if !ofPostgres && errors.Is(unix.Access(path, unix.R_OK), fs.ErrPermission) {
			c.addUnreadable(path)
			left--
		}
		switch {
		case left == 0:
			return fs.SkipAll
		case e.IsDir() && (inBase || ofPostgres && e.Name() != "base" && e.Name() != "global"):
			return fs.SkipDir
		}
		return nil
	})
}

func (c *pass) addUnreadable(path string) {
	advice := "move it away"
	// The target of a link may belong to other programs.
	if strings.HasPrefix(disk.Resolve(path), c.deps.Server.DataDir()+"/") {
		advice += ", or " + c.giveBack(path)
	}
	c.add(partServer, cluster.Defect{
		Blocks: cluster.CanLead, Advice: advice,
		Text: fmt.Sprintf("the server cannot read %s: while that file exists, no other server can be rebuilt or rewound from this one", path),
	})
}
