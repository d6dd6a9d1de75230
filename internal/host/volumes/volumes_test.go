package volumes

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// volumesWith returns the volumes of a server whose data, WAL and tablespace are behind links. The host has the given
// further line in its mount table, and the given files in /etc.
func volumesWith(t *testing.T, mount string, etc map[string]string) List {
	t.Helper()
	root := t.TempDir()
	place := func(name string) string {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o700); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(root, name)
	}
	err := errors.Join(os.WriteFile(place("proc/self/mountinfo"), []byte("1 0 8:1 / / rw\n"+mount), 0o600), os.Symlink("real", place("data")),
		os.Symlink("/fast-wal/15", place("real/pg_wal")), os.Symlink("/my space/a", place("real/pg_tblspc/1")), os.Symlink("2", place("real/pg_tblspc/2")))
	for name, text := range etc {
		err = errors.Join(err, os.WriteFile(place("etc/"+name), []byte(text), 0o600))
	}
	all, ofErr := Of(root, place("data"), "", "/settings/postgresql.conf")
	if err = errors.Join(err, ofErr); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestDeclaredVolumes(t *testing.T) {
	fstab := func(line string) map[string]string { return map[string]string{"fstab": line} }
	const unit = `fast\x2dwal.mount`
	for _, c := range []struct {
		mount  string
		etc    map[string]string
		absent string
		late   bool
	}{
		{"", fstab("/dev/b /fast-wal/ ext4 defaults"), "/fast-wal", false},
		{"", fstab(`/dev/b /my\040space ext4 nofail 0 0`), "/my space", true},
		{"", fstab("filer:/x /settings nfs4"), "/settings", true},
		{"", fstab("/dev/b /fast-wal ext4 noauto"), "", true},
		{"", fstab("#/dev/b /fast-wal ext4 nofail\n/dev/c /fast ext4 nofail\n/settings /settings none bind"), "", false},
		{`2 1 8:2 / /my\040space rw`, fstab(`/dev/b /my\040space ext4 _netdev`), "", true},
		{"2 1 8:1 /fast-wal /fast-wal rw", fstab("/dev/a /fast-wal btrfs subvol=fast-wal"), "", false},
		{"", fstab("/dev/a /fast-wal btrfs subvol=wal"), "/fast-wal", false},
		{"2 1 8:1 /srv /fast-wal rw", fstab("/srv /fast-wal none bind"), "", false},
		{"2 1 8:1 /fast-wal /fast-wal rw", fstab("/dev/b /fast-wal ext4"), "/fast-wal", false},
		{"", map[string]string{"systemd/system/" + unit: "[Mount]"}, "", true},
		{"", map[string]string{"systemd/system/" + unit: "[Mount]", "systemd/system/local-fs.target.wants/" + unit: ""}, "/fast-wal", false},
	} {
		all := volumesWith(t, c.mount, c.etc)
		if err := all.Check(""); (err == nil) != (c.absent == "") || err != nil && !strings.Contains(err.Error(), c.absent+" is not mounted") {
			t.Errorf("Check with the mount %q and %q = %v, want the absent volume %q", c.mount, c.etc, err, c.absent)
		}
		if late := slices.ContainsFunc(all, func(v Volume) bool { return v.Late }); late != c.late {
			t.Errorf("Late with %q = %t, want %t", c.etc, late, c.late)
		}
	}
}

func TestRecordedVolume(t *testing.T) {
	file, with, without := filepath.Join(t.TempDir(), RecordFile), volumesWith(t, "2 1 0:50 / /fast-wal rw", nil), volumesWith(t, "", nil)
	if err := errors.Join(without.Check(file), with.Record(file), with.Check(file)); err != nil {
		t.Fatalf("Check before and after the volume was added = %v, want nil", err)
	}
	if got, want := fmt.Sprint(without.Check(file)), "/fast-wal is not mounted"; !strings.Contains(got, want) {
		t.Errorf("Check without the volume = %s, want %q", got, want)
	}
	if err := errors.Join(without.Record(file), without.Check(file)); !strings.Contains(fmt.Sprint(err), "is not mounted") {
		t.Errorf("Check after the volume has disappeared under the server = %v, want it absent", err)
	}
}
