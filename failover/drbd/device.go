package drbd

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/volumes"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// Config is the `agent.storage` section of the configuration. It describes the DRBD disk that holds the
// server's data directory.
type Config struct {
	Kind       string `yaml:"kind"`       // must be "drbd"
	Resource   string `yaml:"resource"`   // name of the resource in DRBD's configuration
	Mount      string `yaml:"mount"`      // mount point of the disk
	Filesystem string `yaml:"filesystem"` // file system type, as passed to mount -t
	Options    string `yaml:"options"`    // further mount options, as passed to mount -o
}

// systemDirectories are the directories that must not be used as the mount point of the disk.
var systemDirectories = []string{
	"/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/proc", "/root", "/run", "/sbin", "/sys", "/tmp", "/usr", "/usr/bin", "/usr/lib",
	"/usr/local", "/usr/sbin", "/usr/share", "/var", "/var/lib", "/var/log", "/var/tmp",
}

// Validate calls fault for each error in c, with the key relative to the section. dataDirectory is the
// server's data directory.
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
	for option := range strings.SplitSeq(c.Options, ",") {
		if slices.Contains([]string{"suid", "dev", "ro"}, option) || strings.ContainsAny(option, " \t\n") {
			fault("options", "want mount options such as noatime,discard, without spaces, suid, dev or ro, got %q", c.Options)
			break
		}
	}
	switch below, err := filepath.Rel(c.Mount, dataDirectory); {
	case !filepath.IsAbs(c.Mount) || slices.Contains(systemDirectories, filepath.Clean(c.Mount)):
		fault("mount", "want the absolute path of a dedicated mount point, got %q", c.Mount)
	case err != nil || below == ".." || strings.HasPrefix(below, "../"):
		fault("mount", "agent.data_directory, %s, is not below %s, so it would not be on the DRBD disk", dataDirectory, c.Mount)
	}
}

// Run runs a command and returns its output. If the command exits with a nonzero status, the error is an
// *ExitError. Run returns when ctx ends, even if the process is still running.
type Run func(ctx context.Context, program string, args ...string) (output string, err error)

// ExitError describes a command that exited with a nonzero status.
type ExitError struct {
	Command string
	Code    int
	Output  string
}

// Error implements error.
func (e *ExitError) Error() string {
	return fmt.Sprintf("%s: exit status %d: %s", e.Command, e.Code, strings.Join(strings.FieldsFunc(e.Output, func(r rune) bool { return r == '\n' }), "; "))
}

// These are exit codes of drbdadm and drbdsetup in DRBD 8.4 and 9.
const (
	codeError   = 10 // general error, including an unknown resource or connection
	codeRefused = 11 // refused in the current state of the hosts; may succeed later
)

func exitedWith(err error, code int) bool {
	exit, ok := errors.AsType[*ExitError](err)
	return ok && exit.Code == code
}

// Device controls the DRBD disk on this host. Its methods change only what is not already in the requested
// state.
type Device struct {
	cfg Config
	run Run
}

// NewDevice returns a Device for cfg that executes its commands with run.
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

// Look returns the current state of the disk. It does not access the disk's file system, which may be frozen.
func (d *Device) Look(ctx context.Context) (Look, error) {
	status, err := d.status(ctx)
	if err != nil || status.Resource == "" {
		return Look{}, err
	}
	l := Look{Status: status}
	if l.Mounted, err = d.mounted(ctx); err != nil {
		return Look{}, err
	}
	// Read the data generations and the amount of unreplicated data only while the hosts are disconnected and
	// no takeover is in progress. Each command would delay a takeover, and the results are needed only to
	// detect and describe a split brain.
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
	isOurs := func(m volumes.Mount) bool { return m.Point == filepath.Clean(d.cfg.Mount) }
	return err == nil && slices.ContainsFunc(volumes.ParseMounts(text), isOurs), err
}

// busyTimeout limits the wait for a disk that is still busy for a moment. A stopping server removes its lock
// file before its processes exit, and a detach completes only after pending I/O has ended.
const busyTimeout = 5 * time.Second

// busyRetry is the delay between two tries within busyTimeout.
const busyRetry = 250 * time.Millisecond

// Do executes one step. It is safe to repeat a step that has already taken effect.
func (d *Device) Do(ctx context.Context, action Action) error {
	switch action {
	case Adjust:
		return d.drbdadm(ctx, "adjust")
	case Promote:
		// Never use --force, which declares any disk up to date and skips the fence-peer handler.
		return d.drbdadm(ctx, "primary")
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
	return fmt.Errorf("%q is not a valid disk action", action)
}

func (d *Device) drbdadm(ctx context.Context, command string, options ...string) error {
	_, err := d.run(ctx, "drbdadm", append(append([]string{command}, options...), d.cfg.Resource)...)
	return err
}

// resume unfreezes the writes that DRBD has frozen. It does nothing if an operator has also suspended I/O,
// because resume-io would end that suspension too.
func (d *Device) resume(ctx context.Context) error {
	if now, err := d.status(ctx); err != nil || now.Suspended {
		return err
	}
	return d.drbdadm(ctx, "resume-io")
}

// renew attaches a detached disk again. If the host is disconnected from its peer, it first takes the
// resource down. It skips that while connected, because a DRBD 9 primary refuses to disconnect from a
// diskless peer.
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

// abandon makes the writes that DRBD has frozen fail, on a host that no longer owns the disk. It detaches the
// disk before it resumes I/O; otherwise the writes would complete and be acknowledged.
func (d *Device) abandon(ctx context.Context) error {
	// Without --force, a primary that is still connected would mark the next owner's disk Outdated.
	// codeError is expected if the host is already disconnected.
	if err := d.drbdadm(ctx, "disconnect", "--force"); err != nil && !exitedWith(err, codeError) {
		return err
	}
	if err := d.drbdadm(ctx, "detach", "--force"); err != nil {
		return err
	}
	// Wait until the disk is Diskless before resuming I/O. A detached disk first passes through the state
	// Failed.
	for began := time.Now(); ; {
		switch now, err := d.Look(ctx); {
		case err != nil:
			return err
		case now.Disk == Diskless:
			return d.drbdadm(ctx, "resume-io")
		case time.Since(began) >= busyTimeout:
			return fmt.Errorf("the DRBD disk is still in state %s after it was detached, so writes remain suspended", now.Disk)
		}
		if !sleep.For(ctx, busyRetry) {
			return ctx.Err()
		}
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
	// The last options override those that an option such as "defaults" implies.
	options := strings.TrimPrefix(d.cfg.Options+",nosuid,nodev", ",")
	_, err = d.run(ctx, "mount", "-t", d.cfg.Filesystem, "-o", options, strings.TrimSpace(device), d.cfg.Mount)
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
			if users := processesUsing(d.cfg.Mount, nil); users != "" {
				return fmt.Errorf("%w: in use by %s", err, users)
			}
			return err
		}
		if !sleep.For(ctx, busyRetry) {
			return ctx.Err()
		}
	}
}
