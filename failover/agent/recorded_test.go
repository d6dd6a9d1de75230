package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/recorded"
)

// TestRecordedMarkers checks that the agent recognizes the rebuild of h2 and the fence of h3 in each release's files.
func TestRecordedMarkers(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		state, err := cluster.DecodeState(c.State)
		i := slices.IndexFunc(state.Events, func(e cluster.Event) bool { return e.Kind == cluster.EventRecoveryBegins })
		if err != nil || i < 0 {
			t.Fatalf("the recorded events are %v (error: %v), want the beginning of a rebuild", state.Events, err)
		}
		for name, want := range map[string]plan.Files{"h1": {}, "h2": {Rebuilt: state.Events[i].Epoch}, "h3": {Fenced: true}} {
			a := recordedAgent(t, c, name)
			if got, err := a.files.read(a.server.DataDir()); got != want || err != nil {
				t.Errorf("the files of %s mean %+v (error: %v), want %+v", name, got, err, want)
			}
			if got, want := a.synchronous.OwnsNames(), c.Level >= cluster.Release100; got != want {
				t.Errorf("OwnsNames() on %s = %t, want %t", name, got, want)
			}
		}
	})
}

// TestRecordedLayout checks what the agent knows about the server of h3 from each release's files alone.
func TestRecordedLayout(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		a := recordedAgent(t, c, "h3")
		l := a.server.Layout()
		for got, want := range map[*string]string{
			&l.DataDirectory: "/h3/data", &l.ConfigFile: "/h3/data/postgresql.conf", &l.HBAFile: "/h3/data/pg_hba.conf", &l.IdentFile: "/pg_ident.conf",
		} {
			if !strings.HasSuffix(*got, want) {
				t.Errorf("the layout has the path %q, want one that ends with %s", *got, want)
			}
		}
		if l.Version/10000 != 15 || l.Segment != 16<<20 {
			t.Errorf("the layout has version %d and segments of %d bytes, want 15 and 16 MiB", l.Version, l.Segment)
		}
		if c.Level >= cluster.Release100 && (l.PrimaryOf != 2 || l.Startup == nil || !slices.Contains(l.Startup.Environment, "TZ=UTC")) {
			t.Errorf("the layout has PrimaryOf %d and Startup %+v, want 2 and an environment with TZ=UTC", l.PrimaryOf, l.Startup)
		}
		if c.Level >= cluster.Release101 && l.ArchiveMode != "on" {
			t.Errorf("the layout has archive_mode %q, want on", l.ArchiveMode)
		}
		if err := a.files.copyBackConfiguration(a.server.DataDir()); err != nil {
			t.Fatal(err)
		}
		if !l.HasConfigFiles(a.server.DataDir()) {
			t.Error("the saved configuration does not restore the server's configuration files")
		}
	})
}

// TestRecordedOverride checks that the agent puts back the restore_command that a release has emptied on h3.
func TestRecordedOverride(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		a := recordedAgent(t, c, "h3")
		if err := os.WriteFile(autoconf.Path(a.server.DataDir()), []byte("restore_command = ''\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := a.restoreCommand.UndoStopped(a.server.DataDir()); err != nil {
			t.Fatal(err)
		}
		want := autoconf.Value("exit 126")
		if c.Level < cluster.Release100 { // These releases override no setting.
			want = autoconf.Value("")
		}
		if got, err := a.server.AutoConf.Read(); got["restore_command"] != want || err != nil {
			t.Errorf("postgresql.auto.conf has %v (error: %v), want restore_command %v", got, err, want)
		}
	})
}

// recordedAgent returns an agent that has loaded the recorded files of a member. Its data directory is empty.
func recordedAgent(t *testing.T, c recorded.Cluster, name string) *Agent {
	t.Helper()
	a := assemble(Config{DataDirectory: t.TempDir()}, Deps{Backend: name, Nudge: func() {}}, filepath.Join(c.DataDir(name), "agent"))
	if err := a.initialize(); err != nil {
		t.Fatalf("load the files of %s: %v", name, err)
	}
	return a
}
