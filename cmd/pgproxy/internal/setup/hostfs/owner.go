package hostfs

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/osuser"
)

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

// Execute runs a command and returns its output without surrounding white space. An error includes the command's
// standard error, but not its arguments or input.
func Execute(cmd *exec.Cmd) (string, error) {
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
