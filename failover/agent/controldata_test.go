package agent

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

// TestLogNotRead checks that a cleanly shut down primary is neither rewound nor rebuilt just because pgproxy
// had no file descriptor left to read the end of its WAL.
func TestLogNotRead(t *testing.T) {
	bin, data := t.TempDir(), t.TempDir()
	if err := os.Mkdir(filepath.Join(data, "pg_wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	log := append(make([]byte, 0x28), 114, 0, 0, 0) // length of the checkpoint record
	if err := os.WriteFile(filepath.Join(data, "pg_wal", "000000010000000000000003"), log, 0o600); err != nil {
		t.Fatal(err)
	}
	a := assemble(Config{DataDirectory: data, BinDirectory: bin}, Deps{}, t.TempDir())
	a.deps.State = func() *cluster.State { return &cluster.State{Timeline: 1} }
	writeProgram(t, filepath.Join(bin, "pg_controldata"), cleanControl)
	var s inspection
	if err := a.inspectControl(t.Context(), data, &s); err != nil || !s.Clean || s.SystemID != 7 || s.End != 0x30000A0 {
		t.Fatalf("%+v, %v", s.Server, err)
	}
	s = inspection{}
	err := exhaustiontest.KeepingLimit(t, func() error {
		writeProgram(t, filepath.Join(bin, "pg_controldata"), cleanControl+"prlimit --pid $PPID --nofile=0:\n")
		return a.inspectControl(t.Context(), data, &s)
	})
	if !errors.Is(err, syscall.EMFILE) || s.SystemID != 0 || s.WasPrimary {
		t.Errorf("without a file descriptor: %+v, %v", s.Server, err)
	}
}

func TestSlotName(t *testing.T) {
	for backend, want := range map[string]string{
		"h1":    "pgproxy_h1",
		"db_01": "pgproxy_db_01",
		"db-01": "pgproxy_db_01_" + plan.SlotName("db-01")[len("pgproxy_db_01_"):],
		"H1":    "pgproxy__1_" + plan.SlotName("H1")[len("pgproxy__1_"):],
	} {
		if got := plan.SlotName(backend); got != want || len(got) > 63 {
			t.Errorf("%s: got %s, want %s", backend, got, want)
		}
	}
	if plan.SlotName("db-01") == plan.SlotName("db_01") || plan.SlotName("db-01") == plan.SlotName("db.01") {
		t.Error("two backends have the same slot")
	}
	if n := len(plan.SlotName("a-very-long-name-of-a-backend-that-somebody-has-thought-of-on-a-friday")); n > 63 {
		t.Errorf("a slot of %d bytes", n)
	}
}

func TestProgressOf(t *testing.T) {
	for line, want := range map[string]float64{
		"  12345/24690 kB (50%), 0/2 tablespaces (/var/lib/postg)": 0.5,
		"24690/24690 kB (100%) copied":                             1,
		"waiting for checkpoint":                                   -1,
	} {
		got, ok := progressOf(line)
		if ok != (want >= 0) || ok && got != want {
			t.Errorf("%q: got %v, %t", line, got, ok)
		}
	}
}
