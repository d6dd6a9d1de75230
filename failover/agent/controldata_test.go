package agent

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/failover/internal/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/exhaustion/exhaustiontest"
)

func TestRecordEnd(t *testing.T) {
	const segment = 16 << 20
	tests := []struct {
		start  cluster.LSN
		length uint32
		want   cluster.LSN
	}{
		{0x3000028, 114, 0x30000A0},              // aligned to 8 bytes
		{0x3001F88, 120, 0x3002000},              // ends exactly at the end of a page
		{0x3001F90, 114, 0x3002000 + 24 + 8},     // continues on the next page
		{0x3FFFF90, 114, 0x4000000 + 40 + 8},     // continues in the next segment
		{0x3001FF8, 8200, 0x3004000 + 24 + 0x18}, // spans a whole page
	}
	for _, tt := range tests {
		if got := recordEnd(tt.start, tt.length, segment); got != tt.want {
			t.Errorf("record of %d bytes at %v ends at %v, want %v", tt.length, tt.start, got, tt.want)
		}
	}
}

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
	a := &Agent{cfg: Config{DataDirectory: data, BinDirectory: bin}, files: files{dir: t.TempDir()}}
	a.deps.State = func() *cluster.State { return &cluster.State{Timeline: 1} }
	a.savedLayout.Store(&layout{})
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

// TestHistoryNotRead checks that an unreadable file causes an error and is not treated as missing.
func TestHistoryNotRead(t *testing.T) {
	data := t.TempDir()
	if err := os.Mkdir(filepath.Join(data, "pg_wal"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, "pg_wal", "000000020000000000000003"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if history, err := historyOf(data, 1); history != nil || err != nil {
		t.Errorf("timeline 1: %v, %v", history, err)
	}
	if timeline, err := timelineAt(data, 0x3000100, 1<<24); timeline != 2 || err != nil {
		t.Errorf("timeline %d, %v", timeline, err)
	}
	var timelineErr error
	historyErr := exhaustiontest.WithoutDescriptors(t, func() error {
		_, timelineErr = timelineAt(data, 0x3000100, 1<<24)
		_, err := historyOf(data, 2)
		return err
	})
	if !errors.Is(timelineErr, syscall.EMFILE) || !errors.Is(historyErr, syscall.EMFILE) {
		t.Errorf("without a file descriptor: %v, %v", timelineErr, historyErr)
	}
}

func TestWALFileName(t *testing.T) {
	for _, tt := range []struct {
		number, segment uint64
		want            string
	}{
		{3, 16 << 20, "000000020000000000000003"},
		{256, 16 << 20, "000000020000000100000000"},
		{5, 1 << 30, "000000020000000100000001"},
	} {
		if got := walFileName(2, tt.number, tt.segment); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}

func TestParseHistory(t *testing.T) {
	got := parseHistory("1\t0/3000148\tno recovery target specified\n\n# comment\n2\t1/A0\tafter transaction\n")
	want := []cluster.Fork{{Timeline: 1, End: 0x3000148}, {Timeline: 2, End: 0x1000000A0}}
	if len(got) != 2 || got[0] != want[0] || got[1] != want[1] {
		t.Errorf("got %v, want %v", got, want)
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

// TestCopyOrExclusiveBackup checks that a server that crashed during an exclusive backup is not mistaken for
// a base backup.
func TestCopyOrExclusiveBackup(t *testing.T) {
	for _, c := range []struct {
		method, file string
		copied       bool
	}{
		{"streamed", "PG_VERSION", true},
		{"streamed", "postmaster.pid", true}, // a base backup that was killed right after its first start
		{"pg_start_backup", "PG_VERSION", true},
		{"pg_start_backup", "postmaster.opts", false}, // a failed start has removed postmaster.pid
	} {
		dir := tree(t, c.file)
		label := "START WAL LOCATION: 0/2000028 (file 000000010000000000000002)\nBACKUP METHOD: " + c.method + "\nBACKUP FROM: primary\n"
		if err := os.WriteFile(filepath.Join(dir, "backup_label"), []byte(label), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := isUnstartedBackup(dir); got != c.copied {
			t.Errorf("method %s, beside %s: a copy %t", c.method, c.file, got)
		}
	}
	if isUnstartedBackup(t.TempDir()) {
		t.Error("without a label it is a copy")
	}
}
