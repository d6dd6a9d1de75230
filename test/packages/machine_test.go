package packages

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

const (
	source = "../.."
	// These are the root file systems that scripts/clean-debian.sh creates. Tests never modify them.
	debian        = source + "/bin/debian"
	withPacemaker = source + "/bin/debian-pacemaker"
	withPatroni   = source + "/bin/debian-patroni"
	withReceivers = source + "/bin/debian-hooks"
	// password is the password of all roles. The tests enter it at every password prompt.
	password = "secret"
	// postmaster is a shell command that prints the PID of the machine's postmaster.
	postmaster = "head -n 1 /var/lib/postgresql/15/main/postmaster.pid"
)

// patience is the timeout for a command. It allows for a busy machine.
const patience = time.Minute

// A machine is a booted clean Debian system with a PostgreSQL server.
type machine struct {
	t     *testing.T
	init  int             // PID of the machine's init process, as seen from outside
	ended <-chan struct{} // closed when all processes of the machine have ended
}

// bootScript boots systemd in new namespaces and its own cgroup, so that it sees only its own processes. It
// mounts only the unified cgroup hierarchy, because systemd would use any of the host's controllers that it
// could see.
const bootScript = `
set -e
mount --make-rprivate /
if [ -n "$DISK" ]; then mount --bind "$DISK" "$DIR/written"; else mount -t tmpfs tmpfs "$DIR/written"; fi # it waits for no disk
mkdir -p "$DIR/written/files" "$DIR/written/work"
# Else no directory of the clean Debian can be renamed, and pgproxy renames the one of a server that is copied again.
mount -t overlay overlay -o "redirect_dir=on,lowerdir=$LOWER,upperdir=$DIR/written/files,workdir=$DIR/written/work" "$DIR/root"
if [ -n "$SHARED" ]; then mkdir -p "$DIR/root$SHARED"; mount --bind -o ro "$SHARED" "$DIR/root$SHARED"; fi
if [ -n "$PGPROXY_TEST_COUNTERS" ]; then mount --bind -m "$PGPROXY_TEST_COUNTERS" "$DIR/root$PGPROXY_TEST_COUNTERS"; fi # make cover
if [ -n "$DISK" ]; then
	mount --bind -m "$DISK/second" "$DIR/root/disk"
	mount --bind -m "$DISK/../nfs" "$DIR/root/nfs"
fi
mount -t tmpfs -o mode=755 tmpfs "$DIR/cgroup"
mount -t cgroup2 cgroup2 "$DIR/cgroup"
mkdir "$DIR/cgroup/$GROUP"
echo $$ >"$DIR/cgroup/$GROUP/cgroup.procs"
exec unshare --cgroup sh -ec '
	umount "$DIR/cgroup"
	cd "$DIR/root"
	mount -t proc proc proc
	mount -t sysfs -o ro sysfs sys
	mount -t cgroup2 cgroup2 sys/fs/cgroup
	mount -t tmpfs -o mode=755 tmpfs dev
	for node in "null 1 3" "zero 1 5" "full 1 7" "random 1 8" "urandom 1 9" "tty 5 0"; do
		set -- $node
		mknod -m 666 "dev/$1" c "$2" "$3"
	done
	mkdir dev/shm dev/pts
	mount -t tmpfs tmpfs dev/shm
	mount -t tmpfs -o mode=755 tmpfs run
	cat proc/sys/kernel/random/uuid >dev/.boot_id # the agent recognizes a reboot by it
	mount --bind dev/.boot_id proc/sys/kernel/random/boot_id
	# These units would change the kernel of the computer that runs the test.
	for unit in binfmt modules-load sysctl; do ln -sf /dev/null etc/systemd/system/systemd-$unit.service; done
	echo "$NAME" >etc/hostname
	echo "127.0.0.1 localhost $NAME" >etc/hosts
	pivot_root . mnt
	exec env -i container=pgproxy-test PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot . sh -ec "umount -l /mnt; ${BEFORE:-true}; exec /lib/systemd/systemd"
'`

// network creates the network for the hosts of the manual, in which h1, h2 and h3 are 10.77.0.11 to
// 10.77.0.13.
func network(t *testing.T) *netlab.Lab {
	t.Helper()
	suitelock.Hold(t)
	lab, err := netlab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	})
	return lab
}

// boot starts the host with the given name (h1, h2 or h3) from the root file system debian.
func boot(t *testing.T, lab *netlab.Lab, name, debian string) *machine {
	t.Helper()
	host, err := lab.Add(name, "10.77.0.1"+strings.TrimPrefix(name, "h")+"/24")
	if err != nil {
		t.Fatal(err)
	}
	return bootOn(t, host, name, debian)
}

// bootOn is like boot, but uses the network namespace of host.
func bootOn(t *testing.T, host *netlab.Host, name, debian string) *machine {
	t.Helper()
	return bootFrom(t, host, name, debian, disk{})
}

// A disk keeps a machine's files for its next boot. With the zero value, they end with the machine.
type disk struct {
	holder int    // PID of the process whose mount namespace has dir
	dir    string // Its subdirectory "second" is the machine's /disk, and the directory "nfs" next to it is /nfs.
	before string // command that runs on the machine before systemd
}

// bootFrom is like bootOn, but writes the machine's files to d.
func bootFrom(t *testing.T, host *netlab.Host, name, debian string, d disk) *machine {
	t.Helper()
	if _, err := os.Stat(debian); err != nil {
		t.Fatalf("no clean Debian (make packages-deps or lives-deps makes it): %v", err)
	}
	lower, err := filepath.Abs(debian)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, name := range []string{"written", "root", "cgroup"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	args := []string{"unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child=KILL", "sh", "-c", bootScript}
	if d.holder != 0 {
		args = append([]string{"nsenter", "--target", strconv.Itoa(d.holder), "--mount"}, args...)
	}
	cmd := host.Command(context.WithoutCancel(t.Context()), args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "LOWER="+lower, "DIR="+dir, "GROUP="+host.Namespace()+"-"+filepath.Base(dir), "NAME="+name,
		"SHARED="+realOtherVersions(), "DISK="+d.dir, "BEFORE="+d.before)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // The cleanup kills the process, so Wait returns an error.
		close(ended)
	}()
	m := &machine{t: t, ended: ended}
	t.Cleanup(func() {
		// Killing PID 1 of a namespace ends all other processes in it.
		if m.init == 0 || syscall.Kill(m.init, syscall.SIGKILL) != nil {
			_ = cmd.Process.Kill()
		}
		<-ended
		remove := exec.Command("unshare", "--mount", "sh", "-ec", `mount -t cgroup2 cgroup2 "$DIR/cgroup"; find "$DIR/cgroup/$GROUP" -depth -type d -exec rmdir {} +`)
		remove.Env = cmd.Env
		if out, err := remove.CombinedOutput(); err != nil {
			t.Errorf("remove the control group: %v\n%s", err, out)
		}
	})
	err = await.Poll(t.Context(), "systemd has started all", func(ctx context.Context) error {
		select {
		case <-ended:
			return await.Stop(errors.New("the machine has not booted"))
		default:
		}
		children, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", cmd.Process.Pid))
		if err != nil {
			return err
		}
		if m.init, err = strconv.Atoi(strings.TrimSpace(string(children))); err != nil {
			return err
		}
		// This command fails until systemd is reachable. After that, it waits for the boot to finish.
		if out, err := m.try("", "systemctl is-system-running --wait"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		late.Fatal(t, fmt.Errorf("%w\n%s", err, said.String()))
	}
	return m
}

// kill ends all processes of the machine at once.
func (m *machine) kill() {
	m.t.Helper()
	if err := syscall.Kill(m.init, syscall.SIGKILL); err != nil {
		m.t.Fatal(err)
	}
	<-m.ended
	m.init = 0
}

// stopUnits stops all units as a shutdown does, but leaves systemd running, because it shares the test's kernel.
func (m *machine) stopUnits() {
	m.t.Helper()
	m.runWithInput("[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n",
		"cat >/run/systemd/system/down.target && systemctl start down.target && ! systemctl is-active pgproxy")
}

// command returns a command that runs line in a root shell on the machine, without a terminal.
func (m *machine) command(ctx context.Context, line string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", "--target", strconv.Itoa(m.init), "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup",
		"env", "-i", "HOME=/root", "LC_ALL=C.UTF-8", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"setsid", "--wait", "sh", "-c", "cd /root; "+line)
}

// try runs a shell command with typed as its input, and returns its combined output.
func (m *machine) try(typed, line string) (string, error) { return m.tryFor(patience, typed, line) }

// tryFor is like try, with another timeout.
func (m *machine) tryFor(timeout time.Duration, typed, line string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	cmd := m.command(ctx, line)
	cmd.Stdin = strings.NewReader(typed)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a shell command and returns its output. It fails the test if the command fails.
func (m *machine) run(line string) string { return m.runWithInput("", line) }

func (m *machine) runWithInput(typed, line string) string {
	m.t.Helper()
	out, err := m.try(typed, line)
	if err != nil {
		log, _ := m.try("", "journalctl -n 30 --no-pager -u pgproxy")
		m.t.Fatalf("%s\n%s%v\n%s", line, out, err, log)
	}
	return out
}

// wait repeats a shell command until it succeeds, and returns its output.
func (m *machine) wait(what, typed, line string) (out string) {
	m.t.Helper()
	await.Until(m.t, what, func(context.Context) (err error) {
		if out, err = m.try(typed, line); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return out
}
