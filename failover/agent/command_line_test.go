package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

func TestHostOptions(t *testing.T) {
	known := &startup{Options: strings.Fields("-c work_mem=7MB -B 100")}
	for _, c := range []struct {
		known      *startup
		byService  bool
		seen, want string
	}{
		{nil, false, "-c autovacuum=off", "-c autovacuum=off"},
		{known, true, "-c autovacuum=off", "-c autovacuum=off"},
		{known, false, "-c autovacuum=off -B 100 -F --default-transaction-read-only=on -c work_mem=7MB", "-B 100 -c work_mem=7MB"},
		{known, false, "-c work_mem=1GB -N 5", ""},
		{known, false, "-p 5433 -c listen_addresses=* --unix-socket-directories=/tmp -cssl=on", "-p 5433 -c listen_addresses=* --unix-socket-directories=/tmp -cssl=on"},
	} {
		if got := strings.Join(hostOptions(c.known, strings.Fields(c.seen), c.byService), " "); got != c.want {
			t.Errorf("of %q (known %v, by a service %t) the host's are %q, want %q", c.seen, c.known, c.byService, got, c.want)
		}
	}
}

// TestOptionsDoNotOutliveTheirReason starts a server by hand with maintenance options and a wrong port in its
// files. It checks that the report lists the overridden settings, and that the agent's next start passes only
// the port.
func TestOptionsDoNotOutliveTheirReason(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h1 := w.hosts["h1"]
	h1.waitLayoutSaved()
	h1.stop()
	if err := h1.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	start := h1.server.Command(t.Context(), "pg_ctl", "start", "-w", "-D", h1.cfg.DataDirectory, "-l", h1.cfg.LogFile, "-o", "-c work_mem=7MB -c enable_seqscan=true")
	if out, err := start.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	h1.run()
	overridden := func(want string) func(*cluster.Local) bool {
		return func(l *cluster.Local) bool { return problem(l, cluster.ProblemCommandLine) == want }
	}
	h1.wait("the option is named", overridden("work_mem is 7168 (in kB), not 4096 (in kB)"))
	w.exec("h1", "ALTER SYSTEM SET port = 1")
	h1.killServer(t)
	h1.wait("only the port differs", overridden(fmt.Sprintf("port is %d, not 1", h1.server.Port)))
	if opts, err := os.ReadFile(filepath.Join(h1.cfg.DataDirectory, "postmaster.opts")); err != nil || strings.Contains(string(opts), portOption) {
		t.Errorf("pg_ctl restart would use %q, %v", opts, err)
	}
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
		for name, content := range map[string]string{"comm": command[0] + "\n", "cmdline": command[1]} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := isPackageManager(dir); got != want {
			t.Errorf("%q is a package manager at work: %t", command, got)
		}
	}
}
