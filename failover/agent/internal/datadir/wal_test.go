package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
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
		if got := RecordEnd(tt.start, tt.length, segment); got != tt.want {
			t.Errorf("record of %d bytes at %v ends at %v, want %v", tt.length, tt.start, got, tt.want)
		}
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
	if history, err := pgwal.HistoryOf(data, 1); history != nil || err != nil {
		t.Errorf("timeline 1: %v, %v", history, err)
	}
	if timeline, err := TimelineAt(data, 0x3000100, 1<<24); timeline != 2 || err != nil {
		t.Errorf("timeline %d, %v", timeline, err)
	}
	var timelineErr error
	historyErr := exhaustiontest.WithoutDescriptors(t, func() error {
		_, timelineErr = TimelineAt(data, 0x3000100, 1<<24)
		_, err := pgwal.HistoryOf(data, 2)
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
		if got := pgwal.FileName(2, tt.number, tt.segment); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}

func TestParseHistory(t *testing.T) {
	got := pgwal.ParseHistory("1\t0/3000148\tno recovery target specified\n\n# comment\n2\t1/A0\tafter transaction\n")
	want := []cluster.Fork{{Timeline: 1, End: 0x3000148}, {Timeline: 2, End: 0x1000000A0}}
	if len(got) != 2 || got[0] != want[0] || got[1] != want[1] {
		t.Errorf("got %v, want %v", got, want)
	}
}
