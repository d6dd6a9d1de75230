package pgupgrade

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expectFiles checks the contents of files below dir. "" means that the file must not exist.
func expectFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s/%s contains %q (%v), want %q", dir, name, got, err, want)
		}
	}
}

// linkedHost returns a host with the files that pg_upgrade --link leaves. Its WAL and a tablespace are outside the
// data directories.
func linkedHost(t *testing.T) (h *Host, root string) {
	root = t.TempDir()
	h = &Host{
		Plan: &Plan{From: 15, To: 17, Old: Paths{Data: root + "/15"}, New: Paths{Data: root + "/17"}},
		Stop: func(context.Context, string) error { return nil },
	}
	for data, v := range map[string]struct{ name, wal string }{h.Old.Data: {"15", "/wal-15"}, h.work(): {"17", "/wal-17" + workSuffix}} {
		write(t, controlFile(data), "control "+v.name)
		write(t, data+"/base/5/1259", "catalog "+v.name)
		write(t, root+v.wal+"/01", "WAL "+v.name)
		write(t, root+"/space/PG_"+v.name+"_1/5/200", "spaced "+v.name)
		must(t, errors.Join(os.Symlink(root+v.wal, data+"/pg_wal"), os.Mkdir(data+"/pg_tblspc", 0o700), os.Symlink(root+"/space", data+"/pg_tblspc/9")))
	}
	write(t, h.Old.Data+"/base/5/100", "rows")
	must(t, errors.Join(os.Link(h.Old.Data+"/base/5/100", h.work()+"/base/5/100"), Disable(h.Old.Data)))
	expectFiles(t, h.Old.Data, map[string]string{"global/pg_control": ""})
	return h, root
}

func TestUndoReturnsTheOldFiles(t *testing.T) {
	h, root := linkedHost(t)
	for range 2 {
		must(t, h.Undo(t.Context()))
		expectFiles(t, h.Old.Data, map[string]string{
			"global/pg_control": "control 15", "base/5/100": "rows", "pg_wal/01": "WAL 15", "pg_tblspc/9/PG_15_1/5/200": "spaced 15",
		})
		expectFiles(t, root, map[string]string{"17" + workSuffix + "/base/5/100": "", "wal-17" + workSuffix + "/01": "", "space/PG_17_1/5/200": ""})
	}
}

func TestSetAsideKeepsBothVersions(t *testing.T) {
	h, root := linkedHost(t)
	for range 2 {
		must(t, h.SetAside(t.Context(), 7))
		for _, v := range []string{"15", "17"} {
			expectFiles(t, root+"/"+v+setAsideSuffix+"7", map[string]string{
				"base/5/100": "rows", "pg_wal/01": "WAL " + v, "pg_tblspc/9/PG_" + v + "_1/5/200": "spaced " + v,
			})
		}
		// A rebuild empties these places.
		expectFiles(t, root, map[string]string{"15/base/5/100": "", "wal-15/01": "", "space/PG_15_1/5/200": ""})
	}
}

func TestInstallReplacesNothing(t *testing.T) {
	h, root := linkedHost(t)
	write(t, root+"/wal-17/01", "foreign")
	if err := h.Install(); err == nil || !strings.Contains(err.Error(), "move it elsewhere") {
		t.Errorf("Install() = %v, want a refusal for the existing WAL directory", err)
	}
	must(t, os.Rename(root+"/wal-17", root+"/elsewhere"))
	for range 2 {
		must(t, h.Install())
		expectFiles(t, root, map[string]string{
			"17/base/5/100": "rows", "17/pg_wal/01": "WAL 17", "wal-17/01": "WAL 17", "15/pg_wal/01": "WAL 15", "elsewhere/01": "foreign",
		})
	}
}

// TestBundleLinksTheStandbysFiles checks rule 7 of S14.
func TestBundleLinksTheStandbysFiles(t *testing.T) {
	h, _ := linkedHost(t)
	must(t, h.writeBundle(bundleHeader{}, func(w io.Writer) error {
		p := &packer{Plan: h.Plan, archive: tar.NewWriter(w)}
		return errors.Join(p.directory(t.Context(), "."), p.archive.Close())
	}))
	bundle, err := os.ReadFile(filepath.Join(h.work(), Bundle))
	must(t, err)
	standby := t.TempDir()
	unpack := func() (data string, err error) {
		stream, err := readHeader(bytes.NewReader(bundle), new(bundleHeader))
		must(t, err)
		u := unpacker{Destination: Destination{t.TempDir(), map[string]string{"pg_tblspc/9": t.TempDir() + "/space"}}, old: standby}
		return u.Data, u.archive(t.Context(), stream)
	}

	write(t, standby+"/base/5/100.1", "second segment")
	if _, err := unpack(); err == nil || !strings.Contains(err.Error(), "the standby lacks") {
		t.Errorf("without the first segment, unpacking returns %v, want a refusal", err)
	}
	write(t, standby+"/base/5/100", "own rows")
	data, err := unpack()
	must(t, err)
	expectFiles(t, data, map[string]string{
		"base/5/100": "own rows", "base/5/100.1": "second segment", "base/5/1259": "catalog 17", "pg_wal/01": "WAL 17",
		"pg_tblspc/9/PG_17_1/5/200": "spaced 17", "pg_tblspc/9/PG_15_1/5/200": "",
	})
}
