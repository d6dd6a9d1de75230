// Package osuser looks up the names and groups of operating system users, and lets root access files as one of them.
package osuser

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"os/user"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// lookupTimeout is the timeout for getent and id, which may query a directory service.
const lookupTimeout = 5 * time.Second

// Name returns the name of the user with the given ID, or "" if the lookup fails. Without cgo, package
// os/user reads only /etc/passwd. For other users, such as those from sssd, LDAP or winbind, Name runs
// getent(1), which follows nsswitch.conf.
func Name(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "getent", "passwd", id).Output()
	if err != nil {
		return ""
	}
	name, _, _ := strings.Cut(string(out), ":")
	return name
}

// Groups returns the present groups of a user, the primary one first. It returns nil if the lookup fails.
func Groups(ctx context.Context, uid uint32) (ids []uint32) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	list, _ := exec.CommandContext(ctx, "id", "-G", strconv.Itoa(int(uid))).Output()
	for field := range strings.FieldsSeq(string(list)) {
		if id, err := strconv.ParseUint(field, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// As calls f with a user's access to files. Unless this process runs as root, f keeps the access of the caller.
func As(uid, gid uint32, groups []uint32, f func() error) error {
	if os.Geteuid() != 0 {
		return f()
	}
	ids := make([]int, len(groups))
	for i, id := range groups {
		ids[i] = int(id)
	}
	done := make(chan error)
	go func() {
		// These calls affect only the current thread. It is never unlocked, so it ends with the goroutine.
		runtime.LockOSThread()
		err := errors.Join(unix.Setgroups(ids), unix.Setfsgid(int(gid)), unix.Setfsuid(int(uid)))
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}
