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
	if opts, err := os.ReadFile(filepath.Join(h1.cfg.DataDirectory, "postmaster.opts")); err != nil || strings.Contains(string(opts), "--PORT=") {
		t.Errorf("pg_ctl restart would use %q, %v", opts, err)
	}
}
