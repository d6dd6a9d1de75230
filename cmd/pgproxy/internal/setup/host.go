package setup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/osuser"
)

// These are the paths that the packages and the systemd unit use.
const (
	ConfigDirectory         = "/etc/pgproxy"
	ConfigFile              = ConfigDirectory + "/pgproxy.yaml"
	ClientRulesFile         = ConfigDirectory + "/hba.conf"
	SecretFile              = ConfigDirectory + "/secret"
	MonitorPasswordFile     = ConfigDirectory + "/monitor.password"
	ReplicationPasswordFile = ConfigDirectory + "/repl.password"
	StateDirectory          = "/var/lib/pgproxy"
	OperatorSocket          = "/run/pgproxy/pcp.sock"

	lockFile = "/run/pgproxy-setup.lock"
)

// checkHost returns an error unless the process runs as root on a host with systemd.
func checkHost() error {
	if os.Geteuid() != 0 {
		return errors.New("this command must run as root; use sudo")
	}
	if !exists("/run/systemd/system") {
		return errors.New(`this command needs systemd; see installation-by-hand.md`)
	}
	return nil
}

// Lock calls checkHost, and keeps a second init, join, form, leave or restore from running at the same time. Call it before
// inspecting the host. The lock also ends with the process.
//
// Lock also sets the umask, because the service must be able to read what these commands and their programs create.
func Lock() (unlock func(), err error) {
	if err := checkHost(); err != nil {
		return nil, err
	}
	syscall.Umask(0o022)
	f, err := os.OpenFile(lockFile, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("another pgproxy init, join, form, leave or restore is running on this host: lock %s: %w", lockFile, err)
	}
	return func() { f.Close() }, nil
}

// An Owner is an operating system user and its group. The zero value is root.
type Owner struct{ UID, GID int }

// Command returns a command that runs as this user, with untranslated messages. It is killed when this process
// ends, so that it cannot overlap with a repeated run.
func (o Owner) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = "/", []string{"PATH=" + os.Getenv("PATH"), "LC_MESSAGES=C"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if o.UID != os.Geteuid() {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(o.UID), Gid: uint32(o.GID), Groups: o.groups(ctx)}
	}
	return cmd
}

// knownGroups maps a user's ID to the result of groups, which nearly every access to a file needs.
var knownGroups sync.Map

// groups returns the groups of the user, the primary one first. On Debian, PostgreSQL needs one to read its TLS key.
func (o Owner) groups(ctx context.Context) (ids []uint32) {
	if known, ok := knownGroups.Load(o.UID); ok {
		return known.([]uint32)
	}
	if ids = osuser.Groups(ctx, uint32(o.UID)); len(ids) > 0 { // Most programs need no group.
		knownGroups.Store(o.UID, ids)
	}
	return ids
}

// execute runs a command and returns its output without surrounding white space. An error includes the command's
// standard error, but not its arguments or input.
func execute(cmd *exec.Cmd) (string, error) {
	// The command is killed when the thread ends that has started it, so Owner.As must not take that thread meanwhile.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(bytes.TrimSpace(out)), err
}

// WriteFile replaces a file atomically and durably. The content is never readable with a wider mode. In a
// directory that another user than root controls, that user writes and owns the file.
func WriteFile(path string, data []byte, owner Owner, mode fs.FileMode) error {
	user := controller(path)
	return user.As(func() error { return writeFile(path, data, cmp.Or(user, owner), mode) })
}

func writeFile(path string, data []byte, owner Owner, mode fs.FileMode) error {
	return atomicfile.Replace(path, bytes.NewReader(data), 0o600, func(f *os.File) error {
		return errors.Join(f.Chown(owner.UID, owner.GID), f.Chmod(mode))
	})
}

// EditFile replaces the content of an existing file with the result of edit. It keeps the owner and mode, and
// follows symbolic links.
func EditFile(path string, edit func(old string) string) error {
	return controller(path).editFile(path, edit)
}

// writeFile is like WriteFile, but this user writes and owns the file.
func (o Owner) writeFile(path string, data []byte, mode fs.FileMode) error {
	return o.As(func() error { return writeFile(path, data, o, mode) })
}

// editFile is like EditFile with this user's rights. A user other than root becomes the owner.
func (o Owner) editFile(path string, edit func(old string) string) error {
	return o.As(func() error { return editFile(path, o, edit) })
}

func editFile(path string, user Owner, edit func(old string) string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	next := edit(string(old))
	if next == string(old) {
		return nil
	}
	stat := info.Sys().(*syscall.Stat_t)
	return writeFile(path, []byte(next), cmp.Or(user, Owner{int(stat.Uid), int(stat.Gid)}), info.Mode().Perm())
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// Systemctl runs systemctl and returns its output.
func Systemctl(ctx context.Context, args ...string) (string, error) {
	return execute(exec.CommandContext(ctx, "systemctl", args...))
}

// unitProperty returns a property of a systemd unit, or "" if the unit is unknown.
func unitProperty(ctx context.Context, unit, name string) string {
	value, _ := Systemctl(ctx, "show", "--property="+name, "--value", unit)
	return value
}
