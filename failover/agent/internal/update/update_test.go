package update

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/procfs"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestKeeper follows an installation of 10 s, after which the program changes once more and the configuration has an error.
func TestKeeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		before := func(seconds time.Duration) bool { return time.Since(began) < seconds*time.Second }
		k := New(Deps{
			Postmaster: func() int { return map[bool]int{true: 1, false: 2}[before(60)] },
			Replaced:   func() bool { return true },
			Enabled:    func() bool { return !before(3) },
			Installing: func() bool { return before(10) },
			Stamp:      func() string { return map[bool]string{true: "a", false: "b"}[before(13)] },
			Idle:       func() bool { return before(40) || !before(45) },
			Limits:     func(context.Context, bool) ([]cluster.Limit, error) { return []cluster.Limit{}, nil },
			Check:      func(context.Context) error { return map[bool]error{true: errors.New("bad")}[before(30)] },
		})
		go k.Run(t.Context())
		for _, c := range []struct {
			second time.Duration
			want   cluster.Update
		}{
			{2, cluster.Update{Off: true}},
			{9, cluster.Update{Installing: true}},
			{12, cluster.Update{}},
			{17, cluster.Update{}},
			{18, cluster.Update{Fault: "bad"}},
			{35, cluster.Update{Ready: true}},
			{44, cluster.Update{}},
			{45, cluster.Update{Ready: true}},
			{60, cluster.Update{}},
		} {
			<-time.After(time.Until(began.Add(c.second * time.Second)))
			synctest.Wait()
			l := cluster.Local{Update: new(cluster.Update)}
			k.Report(&l)
			if l.Update.For = 0; *l.Update != c.want {
				t.Errorf("after %d s, Update = %+v, want %+v", c.second, *l.Update, c.want)
			}
		}
	})
}

func TestReplaced(t *testing.T) {
	t.Chdir(t.TempDir())
	shell := func(line string) {
		if out, err := exec.Command("sh", "-ec", line).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", line, err, out)
		}
	}
	shell("cp /bin/sleep sleep")
	cmd := exec.CommandContext(t.Context(), "./sleep", "600")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	for _, c := range []struct {
		change string
		want   bool
	}{{"touch sleep", false}, {"ln sleep old; cp sleep new; mv new sleep", true}, {"mv old sleep", false}, {"rm sleep", true}} {
		shell(c.change)
		if got := Replaced(cmd.Process.Pid); got != c.want {
			t.Errorf("after %q, Replaced = %t, want %t", c.change, got, c.want)
		}
	}
}

func TestOldLibraries(t *testing.T) {
	code, data := &procfs.ProcMapPermissions{Execute: true}, &procfs.ProcMapPermissions{}
	got := oldLibraries([]*procfs.ProcMap{
		{Perms: code, Pathname: "/usr/lib/postgresql/15/bin/postgres (deleted)"},
		{Perms: data, Pathname: "/dev/zero (deleted)"},
		{Perms: data, Pathname: "/etc/ld.so.cache (deleted)"},
		{Perms: code, Pathname: "/usr/lib/libssl.so.3 (deleted)"},
		{Perms: code, Pathname: "/usr/lib/libc.so.6"},
	})
	if want := []string{"libssl.so.3"}; !slices.Equal(got, want) {
		t.Errorf("oldLibraries = %q, want %q", got, want)
	}
}

func TestLocked(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if locked(f.Name()) {
		t.Error("locked = true for a new file, want false")
	}
	if err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		t.Fatal(err)
	}
	// A read of /proc/locks can miss a line while other locks change.
	await.True(t, "the lock is seen", func() bool { return locked(f.Name()) })
}

func TestPackageManagers(t *testing.T) {
	for command, want := range map[[2]string]bool{
		{"unattended-upgr", "/usr/bin/python3\x00/usr/bin/unattended-upgrade"}:                                                     true,
		{"unattended-upgr", "/usr/bin/python3\x00/usr/share/unattended-upgrades/unattended-upgrade-shutdown\x00--wait-for-signal"}: false,
		{"dpkg", "dpkg\x00--configure"}: true,
		{"dpkg", ""}:                    false,
		{"sleep", "sleep\x00dpkg"}:      false,
	} {
		dir := t.TempDir()
		err := errors.Join(os.Mkdir(dir+"/7", 0o700),
			os.WriteFile(dir+"/7/comm", []byte(command[0]+"\n"), 0o600), os.WriteFile(dir+"/7/cmdline", []byte(command[1]), 0o600))
		proc, fsErr := procfs.NewFS(dir)
		process, procErr := proc.Proc(7)
		if err := errors.Join(err, fsErr, procErr); err != nil {
			t.Fatal(err)
		}
		if got := isPackageManager(process); got != want {
			t.Errorf("%q is a package manager at work: %t", command, got)
		}
	}
}
