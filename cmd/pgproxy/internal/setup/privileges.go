package setup

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// As calls f with this user's access to files. Root must not follow a path that another user controls, because
// that user could redirect it with a symbolic link.
func (o Owner) As(f func() error) error {
	if o.UID == 0 || os.Geteuid() != 0 {
		return f()
	}
	var groups []int
	for _, id := range o.groups(context.Background()) {
		groups = append(groups, int(id))
	}
	done := make(chan error)
	go func() {
		// These calls affect only the current thread. It is never unlocked, so it ends with the goroutine.
		runtime.LockOSThread()
		err := errors.Join(unix.Setgroups(groups), unix.Setfsgid(o.GID), unix.Setfsuid(o.UID))
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// controller returns the owner of the outermost directory above path that does not belong to root. It returns
// root if there is none.
func controller(path string) (o Owner) {
	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		var stat syscall.Stat_t
		if syscall.Stat(dir, &stat) == nil && stat.Uid != 0 {
			o = Owner{int(stat.Uid), int(stat.Gid)}
		}
	}
	return o
}
