package drbd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Config is the section `agent.storage`: the disk below the server's data directory.
type Config struct {
	Kind       string `yaml:"kind"`       // drbd
	Resource   string `yaml:"resource"`   // its name in DRBD's configuration
	Mount      string `yaml:"mount"`      // the directory where it is mounted
	Filesystem string `yaml:"filesystem"` // its type, as mount -t has it
}

// systemFolders hold other things than a disk of PostgreSQL's.
var systemDirectories = []string{
	"/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/proc", "/root", "/run", "/sbin", "/sys", "/tmp", "/usr", "/usr/bin", "/usr/lib",
	"/usr/local", "/usr/sbin", "/usr/share", "/var", "/var/lib", "/var/log", "/var/tmp",
}

// Validate calls fault for everything that is wrong, with the key below the section. dataDirectory is that of the server.
func (c Config) Validate(dataDirectory string, fault func(key, format string, args ...any)) {
	if c.Kind != "drbd" {
		fault("kind", "want drbd, got %q", c.Kind)
	}
	if c.Resource == "" || strings.HasPrefix(c.Resource, "-") || c.Resource == "all" || strings.ContainsAny(c.Resource, " \t\n/") {
		fault("resource", "want the name of one resource, as in DRBD's configuration, got %q", c.Resource)
	}
	if c.Filesystem == "" || strings.ContainsAny(c.Filesystem, " ,-") {
		fault("filesystem", "want the type of the file system, such as ext4 or xfs, got %q", c.Filesystem)
	}
	switch below, err := filepath.Rel(c.Mount, dataDirectory); {
	case !filepath.IsAbs(c.Mount) || slices.Contains(systemDirectories, filepath.Clean(c.Mount)):
		fault("mount", "want the absolute path of a directory where nothing else is, got %q", c.Mount)
	case err != nil || below == ".." || strings.HasPrefix(below, "../"):
		fault("mount", "agent.data_directory, %s, is not below %s: it would not be on the disk that both hosts have", dataDirectory, c.Mount)
	}
}

// Run runs a program to its end and returns what it has printed. The error of one that has ended with a code is a *ExitError.
// When ctx ends it returns, although the program may go on.
type Run func(ctx context.Context, program string, args ...string) (output string, err error)

// ExitError is of a program that has failed.
type ExitError struct {
	Command string
	Code    int
	Output  string
}

// Error implements error.
func (e *ExitError) Error() string {
	return fmt.Sprintf("%s: exit status %d: %s", e.Command, e.Code, strings.Join(strings.FieldsFunc(e.Output, func(r rune) bool { return r == '\n' }), "; "))
}

// Exit codes of drbdadm and drbdsetup, 8.4 and 9.
const (
	codeError   = 10 // also: no such resource, no such connection
	codeRefused = 11 // by the state of the hosts; later it may be possible
)

func exitedWith(err error, code int) bool {
	exit, ok := errors.AsType[*ExitError](err)
	return ok && exit.Code == code
}

// Device is the disk on this host. Its methods change nothing that they need not change.
type Device struct {
	cfg Config
	run Run
}

// NewDevice returns the disk of a configuration.
func NewDevice(cfg Config, run Run) *Device { return &Device{cfg: cfg, run: run} }

// status returns the kernel's state of the resource, or a zero Status if the kernel does not have the resource.
func (d *Device) status(ctx context.Context) (Status, error) {
	text, err := d.run(ctx, "drbdsetup", "status", d.cfg.Resource, "--verbose")
	if exitedWith(err, codeError) && strings.Contains(err.Error(), "No such resource") {
		return Status{}, nil
	}
	if err != nil {
		return Status{}, err
	}
	return parseStatus(text)
}

// Look tells how the disk stands. It touches no file system, which may be frozen.
func (d *Device) Look(ctx context.Context) (Look, error) {
	status, err := d.status(ctx)
	if err != nil || status.Resource == "" {
		return Look{}, err
	}
	l := Look{Status: status}
	if l.Mounted, err = d.mounted(ctx); err != nil {
		return Look{}, err
	}
	// Not while it takes over: there each program takes its time, and only an operator needs these.
	if l.Mounted && !l.Frozen && l.Connection != Connected || l.Role == Secondary && l.Connection == StandAlone {
		text, _ := d.run(ctx, "drbdadm", "get-gi", d.cfg.Resource)
		l.Generations = parseGenerations(text)
		text, _ = d.run(ctx, "cat", "/proc/drbd")
		l.Ahead = parseAhead(text, l.minor)
	}
	return l, nil
}

func (d *Device) mounted(ctx context.Context) (bool, error) {
	text, err := d.run(ctx, "cat", "/proc/self/mounts")
	if err != nil {
		return false, err
	}
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) > 1 && unescape(fields[1]) == filepath.Clean(d.cfg.Mount) {
			return true, nil
		}
	}
	return false, nil
}

// unescape reads a name of fstab(5) or /proc/mounts.
func unescape(name string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(name)
}

// busyWait bounds what comes a moment later than it is told: the lock file of a server that stops is gone before the server is, and a
// disk that is detached goes away when what it is doing has ended.
const busyTimeout = 5 * time.Second

// Do carries out one step, and leaves what is done already as it is.
func (d *Device) Do(ctx context.Context, action Action) error {
	switch action {
	case Adjust:
		return d.drbdadm(ctx, "adjust")
	case Promote:
		return d.drbdadm(ctx, "primary") // never --force: that makes any disk count as up to date, and asks nobody
	case Demote:
		return d.drbdadm(ctx, "secondary")
	case Cut:
		return d.drbdadm(ctx, "disconnect", "--force")
	case Resume:
		return d.resume(ctx)
	case Abandon:
		return d.abandon(ctx)
	case Renew:
		return d.renew(ctx)
	case Mount:
		return d.mount(ctx)
	case Unmount:
		return d.unmount(ctx)
	case None, GoAlone, Rely, Rejoin:
	}
	return fmt.Errorf("%q is no step of a disk", action)
}

func (d *Device) drbdadm(ctx context.Context, command string, options ...string) error {
	_, err := d.run(ctx, "drbdadm", append(append([]string{command}, options...), d.cfg.Resource)...)
	return err
}

// resume lets frozen writes go on, unless an operator has suspended writes, too: resume-io would end both.
func (d *Device) resume(ctx context.Context) error {
	if now, err := d.status(ctx); err != nil || now.Suspended {
		return err
	}
	return d.drbdadm(ctx, "resume-io")
}

// renew attaches the disk again. A connected host keeps the resource up, because a primary of DRBD 9 refuses to disconnect from a
// host that has no disk.
func (d *Device) renew(ctx context.Context) error {
	now, err := d.status(ctx)
	if err == nil && now.Connection != Connected {
		err = d.drbdadm(ctx, "down")
	}
	if err != nil {
		return err
	}
	return d.drbdadm(ctx, "adjust")
}

// abandon makes the writes fail that are frozen. The disk has to be away before they go on: otherwise they would be written, and
// acknowledged.
func (d *Device) abandon(ctx context.Context) error {
	// Without --force a primary that is still connected would mark the disk of the next holder Outdated.
	if err := d.drbdadm(ctx, "disconnect", "--force"); err != nil && !exitedWith(err, codeError) { // it may be disconnected
		return err
	}
	if err := d.drbdadm(ctx, "detach", "--force"); err != nil {
		return err
	}
	for began := time.Now(); ; { // it is Failed for a moment
		switch now, err := d.Look(ctx); {
		case err != nil:
			return err
		case now.Disk == Diskless:
			return d.drbdadm(ctx, "resume-io")
		case time.Since(began) >= busyTimeout:
			return fmt.Errorf("the disk is %s after detach: writes stay frozen", now.Disk)
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

// pause waits before something is tried again.
func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(250 * time.Millisecond):
		return nil
	}
}

func (d *Device) mount(ctx context.Context) error {
	if mounted, err := d.mounted(ctx); mounted || err != nil {
		return err
	}
	device, err := d.run(ctx, "drbdadm", "sh-dev", d.cfg.Resource)
	if err != nil {
		return err
	}
	_, err = d.run(ctx, "mount", "-t", d.cfg.Filesystem, "-o", "nosuid,nodev", strings.TrimSpace(device), d.cfg.Mount)
	return err
}

func (d *Device) unmount(ctx context.Context) error {
	for began := time.Now(); ; {
		if mounted, err := d.mounted(ctx); !mounted || err != nil {
			return err
		}
		_, err := d.run(ctx, "umount", d.cfg.Mount)
		switch {
		case err == nil:
			return nil
		case time.Since(began) >= busyTimeout:
			return fmt.Errorf("%w%s", err, processesUsing(d.cfg.Mount))
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

// users names the processes that keep a mounted directory in use, by their links in /proc, which reach no file system.
func processesUsing(mount string) string {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	files, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	var names []string
	seen := make(map[string]bool)
	for _, link := range append(links, files...) {
		pid := strings.Split(link, "/")[2]
		target, err := os.Readlink(link)
		if err != nil || seen[pid] || target != mount && !strings.HasPrefix(target, mount+"/") {
			continue
		}
		seen[pid] = true
		name, _ := os.ReadFile("/proc/" + pid + "/comm")
		names = append(names, fmt.Sprintf("%s (%s)", strings.TrimSpace(string(name)), pid))
	}
	if len(names) == 0 {
		return ""
	}
	return ": in use by " + strings.Join(names, ", ")
}
