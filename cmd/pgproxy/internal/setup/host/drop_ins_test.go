package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

func TestWritableDirectories(t *testing.T) {
	for _, c := range []struct{ data, hba, want string }{
		{"/var/lib/postgresql/99/main", "/etc/postgresql/99/main/pg_hba.conf", "/etc/postgresql"},
		{"/var/lib/pgsql/99/data", "/var/lib/pgsql/99/data/pg_hba.conf", ""},
		{"/usr/local/pgsql99/data", "/usr/local/pgsql99/data/pg_hba.conf", "/usr/local/pgsql99"},
		{"/usr/local/pgsql99/data", "", "/usr/local/pgsql99"},
		{"/usr/local/pgsql99/data", "/etc/pgsql99/pg_hba.conf", "/usr/local/pgsql99 /etc/pgsql99"},
	} {
		if got := strings.Join(WritableDirectories(c.data, c.hba), " "); got != c.want {
			t.Errorf("WritableDirectories(%q, %q) = %q, want %q", c.data, c.hba, got, c.want)
		}
	}
}

func TestLayoutDropIn(t *testing.T) {
	if d := (&Server{User: "postgres", Unit: "postgresql-17.service", SocketDirectory: "/tmp"}).layoutDropIn(); d != (dropIn{}) {
		t.Errorf("layoutDropIn for a package = %q, want none", d)
	}
	d := (&Server{User: "dbadmin", Unit: "engine.service", SocketDirectory: "/tmp", sockets: []string{"/tmp", "/run/engine", "/run/tmpfiles.d"}, runtime: []string{"engine"}, Owner: hostfs.Owner{UID: 4711}}).layoutDropIn()
	for _, want := range []string{"\nAfter=engine.service\n[Service]\nUser=dbadmin\nGroup=\n", `' "/run/engine" dbadmin` + "\n"} {
		if !strings.Contains(d.text, want) || strings.Count(d.text, "ExecStartPre") != 1 {
			t.Errorf("layoutDropIn = %q, want it to contain %q and no other directory", d.text, want)
		}
	}
}

// TestHandOverDisablesOwnUnit covers a Debian cluster that an operator's own unit starts.
func TestHandOverDisablesOwnUnit(t *testing.T) {
	dir := hostWith(t, map[string]string{"start.conf": "auto\n", "systemctl": "#!/bin/sh\necho \"$@\" >>\"$0.log\"\n"})
	if err := os.Chmod(filepath.Join(dir, "systemctl"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	s := &Server{Unit: "engine.service", otherUnits: []string{"postgresql@15-main.service"}, StartFile: filepath.Join(dir, "start.conf"), User: "postgres"}
	plan := strings.Join(s.HandOver("").Details, "\n")
	for _, want := range []string{"systemctl disable engine.service", "keep systemd from restarting engine.service"} {
		if !strings.Contains(plan, want) {
			t.Errorf("the plan is %q, want it to contain %q", plan, want)
		}
	}
	err := s.DisableAtBoot().Do(t.Context())
	if got, want := hostfs.ReadText(filepath.Join(dir, "systemctl.log"))+hostfs.ReadText(s.StartFile), "disable engine.service postgresql@15-main.service\nmanual\n"; err != nil || got != want {
		t.Errorf("DisableAtBoot = %v with the commands and start.conf %q, want %q", err, got, want)
	}
}

func TestRestartAdvice(t *testing.T) {
	for path, want := range map[string]bool{serviceDropIn: true, layoutDropInFile: true, reloadDropIn: false, member.VolumesFile: false} {
		if got := restartAdvice([]dropIn{{path: path, text: "new"}}); strings.Contains(got, "systemctl restart pgproxy") != want {
			t.Errorf("restartAdvice for %s = %q, want advice: %t", path, got, want)
		}
	}
}

func TestVolumesDropIn(t *testing.T) {
	s := &Server{volumes: volumes.List{
		{Path: "/by/hand", Mounted: true},
		{Path: "/noauto", Mounted: true, Declared: true},
		{Path: "/spare", Declared: true},
		{Path: "/srv/pg-wal", Mounted: true, Declared: true, AtBoot: true},
	}}
	if got, want := s.volumesDropIn().text, "[Unit]\nAfter=noauto.mount\nWants=srv-pg\\x2dwal.mount\nAfter=srv-pg\\x2dwal.mount\n"; !strings.HasSuffix(got, want) {
		t.Errorf("volumesDropIn = %q, want it to end with %q", got, want)
	}
}

func TestDropInInClosedDirectory(t *testing.T) {
	dir := hostWith(t, map[string]string{"a.conf": "text"})
	for mode, want := range map[os.FileMode]bool{0o750: false, 0o755: true} {
		err := os.Chmod(dir, mode)
		if got := (dropIn{path: dir + "/a.conf", text: "text"}).installed(); err != nil || got != want {
			t.Errorf("installed in a directory with mode %o = %t (%v), want %t", mode, got, err, want)
		}
	}
}
