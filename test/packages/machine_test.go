package packages

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	source = "../.."
	// What scripts/clean-debian.sh has made; no test writes to them.
	debian        = source + "/bin/debian"
	withPacemaker = source + "/bin/debian-pacemaker"
	// password is that of all roles, and what is typed where one is asked for.
	password = "secret"
	// postmaster prints the process of a machine's server.
	postmaster = "head -n 1 /var/lib/postgresql/15/main/postmaster.pid"
)

// patience bounds a command, on a machine that has other things to do.
const patience = time.Minute

// machine is a clean Debian that has booted, with a PostgreSQL server.
type machine struct {
	t    *testing.T
	init int // the process that is number 1 there
}

// The new machine's processes get namespaces and a control group of their own: systemd finds only those. Where it would
// see this machine's controllers it would use them, so it gets the unified hierarchy, which has what it needs in any case.
const bootScript = `
set -e
mount --make-rprivate /
mount -t tmpfs tmpfs "$DIR/written" # it waits for no disk
mkdir "$DIR/written/files" "$DIR/written/work"
# Else no directory of the clean Debian can be renamed, and pgproxy renames the one of a server that is copied again.
mount -t overlay overlay -o "redirect_dir=on,lowerdir=$LOWER,upperdir=$DIR/written/files,workdir=$DIR/written/work" "$DIR/root"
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
	echo "$NAME" >etc/hostname
	echo "127.0.0.1 localhost $NAME" >etc/hosts
	pivot_root . mnt
	exec env -i container=pgproxy-test PATH=/usr/sbin:/usr/bin chroot . sh -ec "umount -l /mnt; exec /lib/systemd/systemd"
'`

// network makes the one of the documentation: h1, h2 and h3 are 10.77.0.11, 12 and 13.
func network(t *testing.T) *netlab.Lab {
	t.Helper()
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

// boot starts the machine of a host, h1, h2 or h3, with one of the clean Debians.
func boot(t *testing.T, lab *netlab.Lab, name, debian string) *machine {
	t.Helper()
	host, err := lab.Add(name, "10.77.0.1"+strings.TrimPrefix(name, "h")+"/24")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(debian); err != nil {
		t.Fatalf("no clean Debian (make packages-deps makes it): %v", err)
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
	cmd := host.Command(context.WithoutCancel(t.Context()), "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child=KILL", "sh", "-c", bootScript)
	cmd.Env = append(os.Environ(), "LOWER="+lower, "DIR="+dir, "GROUP="+host.Namespace(), "NAME="+name)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // killed at the end
		close(ended)
	}()
	m := &machine{t: t}
	t.Cleanup(func() {
		// With its process number 1 all others of a machine end.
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
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	err = rig.Poll(ctx, "systemd has started all", func(ctx context.Context) error {
		select {
		case <-ended:
			t.Fatalf("the machine has not booted:\n%s", said.String())
		default:
		}
		children, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", cmd.Process.Pid))
		if err != nil {
			return err
		}
		if m.init, err = strconv.Atoi(strings.TrimSpace(string(children))); err != nil {
			return err
		}
		// It answers as soon as it can be asked, and then waits itself.
		if out, err := m.try("", "systemctl is-system-running --wait"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("%v\n%s", err, said.String())
	}
	return m
}

// command makes one for a shell of the machine, as root and without a terminal.
func (m *machine) command(ctx context.Context, line string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", "--target", strconv.Itoa(m.init), "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup",
		"env", "-i", "HOME=/root", "LC_ALL=C.UTF-8", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"setsid", "--wait", "sh", "-c", "cd /root; "+line)
}

// try runs a command, types what it is given, and returns all that the command says.
func (m *machine) try(typed, line string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	cmd := m.command(ctx, line)
	cmd.Stdin = strings.NewReader(typed)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run is try for a command that has to work.
func (m *machine) run(line string) string { return m.answer("", line) }

func (m *machine) answer(typed, line string) string {
	m.t.Helper()
	out, err := m.try(typed, line)
	if err != nil {
		log, _ := m.try("", "journalctl -n 30 --no-pager -u pgproxy")
		m.t.Fatalf("%s\n%s%v\n%s", line, out, err, log)
	}
	return out
}

// wait repeats a command until it works, and returns what it says then.
func (m *machine) wait(what, typed, line string) (out string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	err := rig.Poll(ctx, what, func(context.Context) (err error) {
		if out, err = m.try(typed, line); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}
