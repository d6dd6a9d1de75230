package packages

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/slowdisk"
)

// A layout is the names and paths that one kind of installation has for one version of PostgreSQL.
type layout struct {
	version                 int
	bin, data, conf, socket string // directories
	unit, owner, superuser  string
}

func layoutOf(d draw, version int) layout {
	in := func(pattern string) string { return strings.ReplaceAll(pattern, "NN", fmt.Sprint(version)) }
	y := layout{version: version, socket: "/var/run/postgresql", owner: "postgres", superuser: "postgres"}
	switch {
	case d.has("pgdg"):
		y.bin, y.data, y.unit = in("/usr/pgsql-NN/bin"), in("/var/lib/pgsql/NN/data"), in("postgresql-NN")
	case d.has("red-hat") && version > d.release().packaged: // Red Hat's package would replace the old version, so the manual uses PGDG's.
		y.bin, y.data, y.unit = in("/usr/pgsql-NN/bin"), in("/var/lib/pgsql/data-NN"), "postgresql"
	case d.has("red-hat"):
		y.bin, y.data, y.unit = "/usr/bin", "/var/lib/pgsql/data", "postgresql"
	case d.has("own-build"):
		y.bin, y.data, y.unit = in("/opt/db/NN/bin"), in("/srv/db/NN/data"), "engine"
		y.socket, y.owner, y.superuser = "/tmp", "dbadmin", "dbroot"
	default:
		y.bin, y.data, y.unit = in("/usr/lib/postgresql/NN/bin"), in("/var/lib/postgresql/NN/main"), in("postgresql@NN-main")
		y.conf = in("/etc/postgresql/NN/main")
		return y
	}
	y.conf = y.data
	return y
}

// script returns a shell command that runs commands with the functions and variables of testdata/life/host.sh.
func (l *life) script(commands string) string {
	return fmt.Sprintf("set -e; DRAW=%s PACKAGED=%d V=%d BIN=%s DATA=%s CONF=%s SOCKET=%s UNIT=%s OWNER=%s SUPERUSER=%s OTHER=%s; . /nfs/host.sh; %s",
		l.draw, l.release().packaged, l.version, l.bin, l.data, l.conf, l.socket, l.unit, l.owner, l.superuser, realOtherVersions(), commands)
}

// sh runs commands on a host as script describes, and returns their output.
func (l *life) sh(name, commands string) string {
	l.t.Helper()
	out, err := l.hosts[name].try("", l.script(commands))
	if err != nil {
		l.t.Fatalf("%s: %s\n%s%v", name, commands, out, err)
	}
	return out
}

// succeeds is like sh, but returns an error with the output if the commands fail.
func (l *life) succeeds(name, commands string) error {
	if out, err := l.hosts[name].try("", l.script(commands)); err != nil {
		return fmt.Errorf("%s: %w: %s", commands, err, out)
	}
	return nil
}

// everywhere runs commands on all hosts concurrently.
func (l *life) everywhere(commands string) {
	l.t.Helper()
	l.all(func(name string, _ *machine) { l.sh(name, commands) })
}

// disks is a file system in memory that has the disks of all hosts of a life, and the directory /nfs that they share.
type disks struct {
	holder int
	dir    string
	made   int              // number of disks so far
	of     map[string]*disk // by the name of the host
}

// newDisks mounts the file system in the namespace of a process that ends with the test.
func newDisks(t *testing.T) *disks {
	t.Helper()
	script, err := os.ReadFile("testdata/life/host.sh")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	cmd := exec.Command("unshare", "--mount", "sh", "-ec", `mount -t tmpfs tmpfs "$1"; mkdir -m 1777 "$1/nfs"; echo; exec cat`, "sh", dir)
	input, inErr := cmd.StdinPipe()
	output, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(input.Close(), cmd.Wait()); err != nil {
			t.Errorf("release the disks: %v", err)
		}
	})
	d := &disks{holder: cmd.Process.Pid, dir: dir, of: map[string]*disk{}}
	_, err = output.Read(make([]byte, 1))
	if err := errors.Join(err, os.WriteFile(d.outside(dir+"/nfs/host.sh"), script, 0o644)); err != nil {
		t.Fatal(err)
	}
	return d
}

// outside returns the path at which the test reaches a file of the holder.
func (d *disks) outside(path string) string { return fmt.Sprintf("/proc/%d/root%s", d.holder, path) }

func addressOf(name string) string { return "10.77.0.1" + name[1:] }

// connectHosts creates the networks of the client and the hosts. h4 is for the last restore.
func (l *life) connectHosts() {
	l.disks = newDisks(l.t)
	if l.hasSlowDisks() {
		if err := slowdisk.Compile(l.disks.outside(l.disks.dir + "/nfs/slow_disk.so")); err != nil {
			l.t.Fatal(err)
		}
	}
	var err error
	if l.client, err = l.lab.Add("client", "10.77.0.50/24"); err != nil {
		l.t.Fatal(err)
	}
	for _, name := range []string{"h1", "h2", "h3", "h4"} {
		if _, err := l.lab.Add(name, addressOf(name)+"/24"); err != nil {
			l.t.Fatal(err)
		}
	}
}

// shareMounts lets services see later mounts. systemd does that by itself only outside a container.
const shareMounts = "mount --make-rshared /"

// newHosts boots new machines on which PostgreSQL is installed in the drawn layout, and pgproxy's package is downloaded.
func (l *life) newHosts(names ...string) {
	deb, _ := newDeb(l.t)
	for _, name := range names {
		l.disks.made++
		dir := fmt.Sprint(l.disks.dir, "/", l.disks.made)
		l.disks.of[name] = &disk{holder: l.disks.holder, dir: dir, before: shareMounts + "; (" + l.script("make_image") + ")"}
		if err := os.MkdirAll(l.disks.outside(dir+"/second"), 0o755); err != nil {
			l.t.Fatal(err)
		}
	}
	l.powerOn(names...)
	for _, name := range names {
		l.disks.of[name].before = shareMounts
		l.hosts[name].put(deb)
		if l.want.build != "" && l.has("debian") {
			l.sh(name, "dpkg -i /nfs/update/*.deb")
		} else if l.want.build != "" {
			l.sh(name, "update_programs")
		}
	}
}

// powerOn boots hosts concurrently.
func (l *life) powerOn(names ...string) {
	var wait sync.WaitGroup
	booted := make([]*machine, len(names))
	for i, name := range names {
		if err := l.lab.Host(name).Heal(); err != nil {
			l.t.Fatal(err)
		}
		wait.Go(func() { booted[i] = bootFrom(l.t, l.lab.Host(name), name, l.release().root, *l.disks.of[name]) })
	}
	wait.Wait()
	for i, name := range names {
		if booted[i] == nil {
			l.t.SkipNow() // bootFrom has failed the test or asked for a second try, but cannot stop this goroutine.
		}
		l.hosts[name] = booted[i]
	}
}

// powerOff ends all processes of hosts at once. The network namespaces stay, so it also removes the virtual IP.
func (l *life) powerOff(names ...string) {
	failing := cluster{l.t, map[string]*machine{}}
	for _, name := range names {
		failing.hosts[name] = l.hosts[name]
		delete(l.hosts, name)
	}
	failing.all(func(name string, m *machine) {
		host := l.lab.Host(name)
		err := host.Cut()
		m.kill()
		if err := errors.Join(err, host.Command(l.t.Context(), "ip", "address", "flush", "to", virtualIP).Run()); err != nil {
			l.t.Fatal(err)
		}
	})
}

// shutDown stops a host in order, which must stop its server too.
func (l *life) shutDown(name string) {
	l.hosts[name].stopUnits()
	l.sh(name, "check_shutdown")
	l.powerOff(name)
}
