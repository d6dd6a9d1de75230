package agent

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// tree creates a temporary directory with the named files. Each file contains its own name.
func tree(t *testing.T, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	for _, n := range names {
		if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(n)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, n), []byte(filepath.Base(dir)+n), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestHalfRewoundConfiguration checks that the saved configuration is not overwritten after an interrupted
// pg_rewind, which has removed the marker from the data directory and copied the source's configuration
// files.
func TestHalfRewoundConfiguration(t *testing.T) {
	data := tree(t, "PG_VERSION", "postgresql.conf")
	a := assemble(Config{DataDirectory: data}, Deps{}, t.TempDir())
	if err := a.saveCurrentConfiguration(); err != nil {
		t.Fatal(err)
	}
	if err := a.files.mark(data, marker{}); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(data, markerInData)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(data, "postgresql.conf"), []byte("port = 1"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := a.saveCurrentConfiguration(); err != nil {
		t.Fatal(err)
	}
	kept, err := os.ReadFile(filepath.Join(a.files.configurationCopy(), "postgresql.conf"))
	if want := filepath.Base(data) + "postgresql.conf"; err != nil || string(kept) != want {
		t.Errorf("%q is kept, not %q (%v)", kept, want, err)
	}
}

// TestKeepAndRestore checks that a base backup gets the configuration files of the server that it replaces,
// and none of that server's other files.
func TestKeepAndRestore(t *testing.T) {
	f := files{dir: t.TempDir()}
	old := tree(t, "PG_VERSION", "base/1/2", "pg_wal/3", "postgresql.conf", "pg_hba.conf", "conf.d/a.conf", "server.key", "log/today", "standby.signal")
	fresh := tree(t, "PG_VERSION", "base/1/2", "postgresql.conf", "pg_hba.conf", "conf.d/b.conf", "extra.conf", "backup_label")
	if err := f.restoreConfiguration(fresh); err != nil {
		t.Fatal(err)
	}
	if !disk.Exists(filepath.Join(fresh, "extra.conf")) {
		t.Error("what the copy brought is gone although there was nothing to put in its place")
	}
	before := configSignature(old)
	if err := f.saveConfiguration(old, &local.Layout{}); err != nil {
		t.Fatal(err)
	}
	if err := f.restoreConfiguration(fresh); err != nil {
		t.Fatal(err)
	}
	for name, from := range map[string]string{
		"postgresql.conf": old, "pg_hba.conf": old, "conf.d/a.conf": old, "server.key": old,
		"PG_VERSION": fresh, "base/1/2": fresh, "backup_label": fresh,
		"conf.d/b.conf": "", "extra.conf": "", "log/today": "", "standby.signal": "", "pg_wal/3": "",
	} {
		content, err := os.ReadFile(filepath.Join(fresh, name))
		if want := filepath.Base(from) + name; from != "" && (err != nil || string(content) != want) {
			t.Errorf("%s: %q, %v", name, content, err)
		}
		if from == "" && err == nil {
			t.Errorf("%s is there", name)
		}
	}
	if err := os.WriteFile(filepath.Join(old, "conf.d", "a.conf"), []byte("changed"), 0o600); err != nil {
		t.Fatal(err)
	}
	if configSignature(old) == before {
		t.Error("a change is not seen")
	}
}

// TestLogsAreNoConfiguration checks that log files are not saved as configuration. They grow constantly,
// which would cause the configuration to be saved again and again.
func TestLogsAreNoConfiguration(t *testing.T) {
	data := tree(t, "postgresql.conf", "server.log", "var/logs/today", "var/logs/today.csv", "var/hosts.csv")
	if err := os.WriteFile(filepath.Join(data, "current_logfiles"), []byte("stderr var/logs/today\ncsvlog var/logs/today.csv\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := files{dir: t.TempDir()}
	if err := f.saveConfiguration(data, &local.Layout{}); err != nil {
		t.Fatal(err)
	}
	for name, kept := range map[string]bool{
		"postgresql.conf": true, "var/hosts.csv": true, "server.log": false, "var/logs/today": false, "var/logs/today.csv": false,
		// The directory is saved, because the server cannot create nested log directories.
		"var/logs": true,
	} {
		if disk.Exists(filepath.Join(f.configurationCopy(), name)) != kept {
			t.Errorf("%s: it should be kept: %t", name, kept)
		}
	}
}

// TestKeepOfADirectoryThatIsBeingDeleted checks that the saved configuration is not replaced with the
// contents of a partly deleted data directory.
func TestKeepOfADirectoryThatIsBeingDeleted(t *testing.T) {
	for _, gone := range []string{"postgresql.conf", "pg_hba.conf", "postgresql.auto.conf"} {
		f := files{dir: t.TempDir()}
		old := tree(t, "PG_VERSION", "postgresql.conf", "pg_hba.conf", "postgresql.auto.conf", "server.key")
		l := &local.Layout{DataDirectory: old, ConfigFile: filepath.Join(old, "postgresql.conf"), HBAFile: filepath.Join(old, "pg_hba.conf")}
		if err := f.saveConfiguration(old, l); err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(filepath.Join(old, gone)); err != nil {
			t.Fatal(err)
		}
		if err := f.saveConfiguration(old, l); err != nil {
			t.Fatal(err)
		}
		fresh := tree(t, "PG_VERSION", "postgresql.conf", "pg_hba.conf", "postgresql.auto.conf")
		if err := f.restoreConfiguration(fresh); err != nil {
			t.Fatal(err)
		}
		if content, err := os.ReadFile(filepath.Join(fresh, gone)); err != nil || string(content) != filepath.Base(old)+gone {
			t.Errorf("%s: %q, %v", gone, content, err)
		}
	}
	// On Debian, postgresql.conf is outside the data directory.
	f, old := files{dir: t.TempDir()}, tree(t, "PG_VERSION", "postgresql.auto.conf")
	if err := f.saveConfiguration(old, &local.Layout{DataDirectory: old, ConfigFile: "/etc/postgresql.conf", HBAFile: "/etc/pg_hba.conf"}); err != nil {
		t.Fatal(err)
	}
	if !disk.Exists(filepath.Join(f.configurationCopy(), "postgresql.auto.conf")) {
		t.Error("nothing is kept of a server whose configuration lies elsewhere")
	}
}

func TestSetReplication(t *testing.T) {
	dir := tree(t, "PG_VERSION")
	auto := filepath.Join(dir, "postgresql.auto.conf")
	content := "# Do not edit\nwork_mem = '8MB'\nPrimary_Conninfo = 'old'\nprimary_slot_name='x'\nrecovery_target_time = 'y'\n"
	if err := os.WriteFile(auto, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	// Only the recovery targets that another file actually sets are overridden.
	conf := "recovery_target_name = 'restored'\nrecovery_target_xid = ''\nrecovery_target_timeline = 'latest'\n"
	if err := os.WriteFile(filepath.Join(dir, "postgresql.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	a := assemble(Config{}, Deps{}, "")
	for range 2 {
		if err := a.setReplication(dir, `host=h passfile='/a b\c'`, "pgproxy_h2"); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(auto)
	want := "# Do not edit\nwork_mem = '8MB'\nprimary_conninfo = 'host=h passfile=''/a b\\\\c'''\nprimary_slot_name = 'pgproxy_h2'\n" +
		"recovery_target_name = ''\n"
	if err != nil || string(got) != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestConninfo(t *testing.T) {
	a := assemble(Config{}, Deps{Backend: "it's h2"}, "/var/lib/pgproxy/agent")
	a.password.Store(new("x"))
	a.cfg.Replication = ReplicationConfig{User: "repl", Options: "sslmode=require"}
	for address, want := range map[string]struct {
		host string
		port uint16
	}{
		"10.77.0.11:5432":       {"10.77.0.11", 5432},
		"[fd00::1]:5433":        {"fd00::1", 5433},
		"/var/run/my pg:5434":   {"/var/run/my pg", 5434},
		"db.example.org:5432":   {"db.example.org", 5432},
		"/var/run/postgresql":   {"/var/run/postgresql", 5432},
		`/run/o'hara\'s:5435`:   {`/run/o'hara\'s`, 5435},
		"/run/with:colon:15435": {"/run/with:colon", 15435},
	} {
		conninfo := a.conninfo(&cluster.Backend{Address: address})
		cfg, err := pgconn.ParseConfig(conninfo)
		if err != nil {
			t.Errorf("%s: %v", address, err)
			continue
		}
		if cfg.Host != want.host || cfg.Port != want.port || cfg.RuntimeParams["application_name"] != "it's h2" || cfg.User != "repl" || cfg.Database != "postgres" {
			t.Errorf("%s: %s is host %q port %d user %q, application %q", address, conninfo, cfg.Host, cfg.Port, cfg.User, cfg.RuntimeParams["application_name"])
		}
		if !strings.Contains(conninfo, "passfile=/var/lib/pgproxy/agent/pgpass") || !strings.HasSuffix(conninfo, "sslmode=require") {
			t.Errorf("%s: %s", address, conninfo)
		}
	}
}

// TestReadFrom checks that a WAL receiver and a base backup have TCP timeouts to detect the loss of the source host, and that
// agent.replication.options can override them.
func TestReadFrom(t *testing.T) {
	a := &Agent{deps: Deps{Backend: "h2"}}
	a.password.Store(new(""))
	a.cfg.Replication.Options = "keepalives_idle=99"
	settings, err := pgconn.ParseConfig(a.conninfo(&cluster.Backend{Address: "h1:5432"}))
	if err != nil || settings.RuntimeParams["keepalives_idle"] != "99" || settings.RuntimeParams["tcp_user_timeout"] != "30000" {
		t.Errorf("%v, %v", settings, err)
	}
}

// TestMove checks that moveIntoPlace has the same result no matter where an earlier run was interrupted.
func TestMove(t *testing.T) {
	for stop := range 8 {
		dir := t.TempDir()
		f := files{dir: filepath.Join(dir, "agent")}
		if err := f.prepare("repl", "x"); err != nil {
			t.Fatal(err)
		}
		a := assemble(Config{}, Deps{}, f.dir)
		space, data := filepath.Join(dir, "space"), filepath.Join(dir, "data")
		s := &swap{Recovery: 7, Phase: swapMoving, Dirs: []string{space, data}}
		for _, d := range s.Dirs {
			for _, suffix := range []string{"", newSuffix} {
				if err := os.MkdirAll(d+suffix, 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(filepath.Join(d+suffix, "which"), []byte(suffix), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		// Repeat the renames that the interrupted run had completed.
		for i, step := range [][2]string{
			{data, data + oldSuffix},
			{space, space + oldSuffix},
			{space + newSuffix, space},
			{data + newSuffix, data},
		} {
			if i >= stop {
				break
			}
			if err := disk.Rename(step[0], step[1]); err != nil {
				t.Fatal(err)
			}
		}
		if err := a.moveIntoPlace(s); err != nil {
			t.Fatalf("after %d steps: %v", stop, err)
		}
		for _, d := range s.Dirs {
			fresh, err1 := os.ReadFile(filepath.Join(d, "which"))
			old, err2 := os.ReadFile(filepath.Join(d+oldSuffix, "which"))
			if err1 != nil || err2 != nil || string(fresh) != newSuffix || string(old) != "" || disk.Exists(d+newSuffix) {
				t.Errorf("after %d steps: %s is %q, its old one %q: %v, %v", stop, d, fresh, old, err1, err2)
			}
		}
		if got, err := f.read(data); err != nil || got.Rebuilt != 7 || !got.Left || got.Marker {
			t.Errorf("after %d steps: %+v, %v", stop, got, err)
		}
		if err := a.removeLeftovers(); err != nil || disk.Exists(data+oldSuffix) || disk.Exists(space+oldSuffix) {
			t.Errorf("after %d steps: the old directories are left: %v", stop, err)
		}
	}
}

// TestMoveWithoutOldTablespace checks that the move succeeds if an earlier rebuild had a tablespace that the
// source has since dropped, and whose directory no longer exists.
func TestMoveWithoutOldTablespace(t *testing.T) {
	for _, left := range []bool{false, true} {
		dir := t.TempDir()
		a := assemble(Config{}, Deps{}, dir)
		space, data := filepath.Join(dir, "space"), filepath.Join(dir, "data")
		dirs := []string{data, data + newSuffix}
		if left {
			dirs = append(dirs, space+oldSuffix)
		}
		for _, d := range dirs {
			if err := os.MkdirAll(d, 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := a.moveIntoPlace(&swap{Phase: swapMoving, Dirs: withLeftovers([]string{data}, []string{space, data})}); err != nil {
			t.Errorf("left %t: %v", left, err)
		}
		if err := a.removeLeftovers(); err != nil || disk.Exists(space+oldSuffix) {
			t.Errorf("left %t: it is still there: %v", left, err)
		}
	}
}

// TestMoveWaitsForDisk checks that the old server is not stopped while the base backup cannot be moved into
// place.
func TestMoveWaitsForDisk(t *testing.T) {
	dir := t.TempDir()
	a := assemble(Config{}, Deps{Bounds: func() Bounds { return Bounds{} }, Confirm: func(context.Context, string) error {
		t.Error("it would be stopped")
		return errors.New("not now")
	}}, dir)
	space, data := filepath.Join(dir, "space"), filepath.Join(dir, "data")
	if err := os.Mkdir(data+oldSuffix, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, dirs := range [][]string{{space, dir}, {data}} {
		err := a.finishMove(t.Context(), &task{}, nil, &swap{Phase: swapMoving, Dirs: dirs})
		if _, away := errors.AsType[*missingDirError](err); !away {
			t.Errorf("%v: %v", dirs, err)
		}
	}
}

// TestBeginBelowRoot checks that the data directory may be directly below the root directory.
func TestBeginBelowRoot(t *testing.T) {
	a := assemble(Config{DataDirectory: "/no-such-pgdata"}, Deps{}, t.TempDir())
	if err := a.resumeRebuild(); err != nil {
		t.Error(err)
	}
}

// TestLeftoversOnReadOnlyDisk checks that pgproxy starts even if it cannot remove the remains of a rebuild,
// and removes them later. A partly removed base backup must not be treated as complete.
func TestLeftoversOnReadOnlyDisk(t *testing.T) {
	a := idleAgent(t)
	data := a.server.DataDir()
	half := data + newSuffix
	if err := errors.Join(os.Mkdir(data, 0o700), os.MkdirAll(filepath.Join(half, "base"), 0o700), os.Mkdir(a.files.dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	s := &swap{Phase: swapCopying, Dirs: []string{data}}
	if err := errors.Join(a.files.setSwap(s), os.Chmod(filepath.Dir(data), 0o500)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(filepath.Dir(data), 0o700) })
	if err := a.initialize(); err != nil {
		t.Errorf("pgproxy ends: %v", err)
	}
	s.Phase = swapMoving
	if err := errors.Join(a.files.setSwap(s), a.removeLeftovers()); err == nil {
		t.Error("a directory was removed on a read-only disk")
	}
	if got, err := a.files.read(data); err != nil || got.Moving || !got.Left {
		t.Errorf("half a copy would take the place of the server: %+v, %v", got, err)
	}
	if err := errors.Join(os.Chmod(filepath.Dir(data), 0o700), a.removeLeftovers()); err != nil || disk.Exists(half) {
		t.Errorf("it is still there: %v", err)
	}
}

// TestDirectoriesBehindLinks checks that a base backup goes to the target of a symbolic link, even if the
// target directory was deleted.
func TestDirectoriesBehindLinks(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	disk, link, space := filepath.Join(dir, "disk"), filepath.Join(dir, "main"), filepath.Join(dir, "space")
	if err := os.Mkdir(disk, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Symlink("disk/main", link), os.Symlink(filepath.Join(disk, "space"), space)); err != nil {
		t.Fatal(err)
	}
	a := assemble(Config{DataDirectory: link}, Deps{}, "")
	for range 2 {
		if got, want := a.server.DataDir(), filepath.Join(disk, "main"); got != want {
			t.Errorf("the data directory is %s, not %s", got, want)
		}
		if says, got := a.localTablespace(a.server.DataDir(), local.Layout{}, "1", space); says != space || got != filepath.Join(disk, "space") {
			t.Errorf("the tablespace is %s, and its link says %s", got, says)
		}
		if err := errors.Join(os.MkdirAll(filepath.Join(disk, "main"), 0o700), os.MkdirAll(filepath.Join(disk, "space"), 0o700)); err != nil {
			t.Fatal(err)
		}
	}
}

// TestPermissionsAfterRewind checks that the data directory gets its original permissions back once it is
// usable again.
func TestPermissionsAfterRewind(t *testing.T) {
	data := tree(t, "PG_VERSION")
	const usual = fs.ModeDir | fs.ModeSetgid | 0o750
	if err := os.Chmod(data, usual); err != nil {
		t.Fatal(err)
	}
	a := assemble(Config{DataDirectory: data}, Deps{}, t.TempDir())
	if err := errors.Join(a.files.mark(data, marker{}), datadir.SetStartable(data, false)); err != nil {
		t.Fatal(err)
	}
	if datadir.Startable(data) {
		t.Error("anybody can start it")
	}
	if err := a.clearMarkers(); err != nil { // the step that runs when the server streams
		t.Fatal(err)
	}
	if info, err := os.Stat(data); err != nil || info.Mode() != usual {
		t.Errorf("%v, %v", info.Mode(), err)
	}
}
