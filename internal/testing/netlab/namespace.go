package netlab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const (
	namespaces = "/run/netns" // directory of named namespaces, shared with iproute2
	prefix     = "pgproxy-"   // prefix of all namespace names that this package creates
)

// shareNamespaceDir makes /run/netns a shared mount point, as the first `ip netns add` after boot does. If ip
// did so later, its mount would hide the namespaces that are already mounted there, and they could no longer
// be removed.
func shareNamespaceDir() error {
	if err := os.MkdirAll(namespaces, 0o755); err != nil {
		return fmt.Errorf("make directory of namespaces: %w", err)
	}
	dir, err := os.Open(namespaces)
	if err != nil {
		return fmt.Errorf("open directory of namespaces: %w", err)
	}
	defer dir.Close()
	// Take the same lock as ip, so that two processes cannot both mount the directory.
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(dir.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return fmt.Errorf("lock directory of namespaces: %w", err)
	}
	share := func() error { return unix.Mount("", namespaces, "", unix.MS_SHARED|unix.MS_REC, "") }
	if err = share(); errors.Is(err, unix.EINVAL) { // the directory is not a mount point yet
		if err = unix.Mount(namespaces, namespaces, "", unix.MS_BIND|unix.MS_REC, ""); err == nil {
			err = share()
		}
	}
	if err != nil {
		return fmt.Errorf("share directory of namespaces: %w", err)
	}
	return nil
}

// makeNamespace creates a named network namespace.
func makeNamespace(name string) error {
	if err := shareNamespaceDir(); err != nil {
		return err
	}
	// Use a separate goroutine. If its thread cannot return to the original namespace, the thread stays
	// locked and exits with the goroutine.
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		origin, err := netns.Get()
		if err != nil {
			done <- err
			return
		}
		defer origin.Close()
		ns, err := netns.NewNamed(name)
		if err == nil {
			ns.Close()
		}
		// Switch back even so, because this may be the main thread, which never exits.
		if setErr := netns.Set(origin); setErr == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		return fmt.Errorf("make network namespace %s: %w", name, err)
	}
	return nil
}

// openNamespace opens the named network namespace, or that of this process if name is empty.
func openNamespace(name string) (netns.NsHandle, error) {
	path := "/proc/self/ns/net"
	if name != "" {
		path = filepath.Join(namespaces, name)
	}
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return ns, fmt.Errorf("open network namespace %s: %w", path, err)
	}
	return ns, nil
}

// inNamespace calls f on a thread in the named namespace. Goroutines that f starts run outside the namespace.
func inNamespace(name string, f func() error) (err error) {
	ns, err := openNamespace(name)
	if err != nil {
		return err
	}
	defer ns.Close()
	runtime.LockOSThread()
	origin, err := netns.Get()
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("open this thread's network namespace: %w", err)
	}
	defer origin.Close()
	if err := netns.Set(ns); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("enter network namespace %s: %w", name, err)
	}
	defer func() {
		if setErr := netns.Set(origin); setErr != nil {
			// Leave the thread locked, so that it exits with its goroutine.
			err = errors.Join(err, fmt.Errorf("leave network namespace %s: %w", name, setErr))
			return
		}
		runtime.UnlockOSThread()
	}()
	return f()
}

// removeStaleLabs removes the namespaces of labs whose process has died.
func removeStaleLabs() error {
	entries, err := os.ReadDir(namespaces)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("look for old network namespaces: %w", err)
	}
	for _, e := range entries {
		owner, ok := strings.CutPrefix(e.Name(), prefix)
		if !ok {
			continue
		}
		owner, _, _ = strings.Cut(owner, "-")
		pid, err := strconv.Atoi(owner)
		if err != nil || syscall.Kill(pid, 0) != syscall.ESRCH {
			continue
		}
		if err := removeNamespaces(e.Name()); err != nil {
			return err
		}
	}
	return nil
}

// removeNamespaces kills the processes in all namespaces that match pattern, and then removes the namespaces
// with their interfaces.
func removeNamespaces(pattern string) error {
	paths, err := filepath.Glob(filepath.Join(namespaces, pattern))
	if err != nil {
		return fmt.Errorf("look for network namespaces: %w", err)
	}
	var errs []error
	for _, path := range paths {
		errs = append(errs, killProcesses(path))
	}
	for _, path := range paths {
		// EINVAL means that nothing is mounted there, because the creator died early or another process has
		// already unmounted it.
		if err := unix.Unmount(path, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("remove network namespace: %w", err))
			continue
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, fmt.Errorf("remove network namespace: %w", err))
		}
	}
	return errors.Join(errs...)
}

// writeSysctl sets a kernel parameter in the current thread's namespace.
func writeSysctl(name, value string) error {
	if err := os.WriteFile("/proc/sys/"+name, []byte(value), 0); err != nil {
		return fmt.Errorf("set %s: %w", name, err)
	}
	return nil
}
