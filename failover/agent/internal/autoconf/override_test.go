package autoconf

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

type connFunc func(ctx context.Context, sql string) error

func (f connFunc) Run(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	return []*pgconn.Result{{Rows: [][][]byte{{nil}}}}, f(ctx, sql)
}

// newFile returns the File of a data directory without a server. Its connection is conn.
func newFile(t *testing.T, content string, conn connFunc) (f *File, dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := errors.Join(disk.Write(Path(dir), []byte(content)), disk.Write(filepath.Join(dir, "PG_VERSION"), nil)); err != nil {
		t.Fatal(err)
	}
	return New(func() string { return dir }, conn, slog.New(slog.DiscardHandler)), dir
}

func expectFile(t *testing.T, f *File, err error, want Entries) {
	t.Helper()
	got, readErr := f.Read()
	if err := errors.Join(err, readErr); err != nil || !maps.Equal(got, want) {
		t.Errorf("the file has %v (error: %v), want %v", got, err, want)
	}
}

// TestRecordsOfEarlierReleases checks that an Override reads and writes the records of pgproxy 1.1.0.
func TestRecordsOfEarlierReleases(t *testing.T) {
	for record, names := range map[string][]string{
		`{"set":true,"value":"own"}`:                             {"a_b"},
		`{"a_b":{"set":true,"value":"own"},"c_d":{"set":false}}`: {"a_b", "c_d"},
	} {
		f, dir := newFile(t, "a_b = 'own'\n", nil)
		path, empty := filepath.Join(dir, "record.json"), Entries{}
		for _, name := range names {
			empty[name] = Value("")
		}
		o := f.NewOverride(path, names...)
		expectFile(t, f, errors.Join(o.SetStopped(dir, empty), o.SetStopped(dir, empty)), empty)
		if got, err := os.ReadFile(path); err != nil || strings.Join(strings.Fields(string(got)), "") != record {
			t.Errorf("the record is %s (error: %v), want %s", got, err, record)
		}
		expectFile(t, f, o.UndoStopped(dir), Set("a_b", "own"))
		if f.Overridden("a_b") {
			t.Error("Overridden(a_b) = true after the undo, want false")
		}
	}
}

// TestOverrideDuringTrial checks that a tried value does not come back through an Override that began during the trial.
func TestOverrideDuringTrial(t *testing.T) {
	f, dir := newFile(t, "restore_command = 'tried'\nwork_mem = '9MB'\n", nil)
	o := f.NewOverride(filepath.Join(dir, "record.json"), "restore_command")
	empty := Set("restore_command", "")
	expectFile(t, f, errors.Join(o.SetStopped(dir, empty), f.Revert(t.Context(), Entries{"restore_command": Value("own"), "work_mem": {}})), empty)
	if err := f.Try(t.Context(), nil, Set("restore_command", "other"), nil); err == nil {
		t.Error("Try of an overridden setting returned nil, want an error")
	}
	expectFile(t, f, o.UndoStopped(dir), Set("restore_command", "own"))
}

// TestWaitForLockEnds checks that a hanging change cannot hold up a caller beyond its deadline, such as a fence.
func TestWaitForLockEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := newFile(t, "", func(context.Context, string) error { <-t.Context().Done(); return context.Canceled })
		go func() { _ = f.Apply(t.Context(), Set("work_mem", "9MB")) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := f.Apply(ctx, Set("archive_command", "")); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Apply() = %v, want %v", err, context.DeadlineExceeded)
		}
	})
}
