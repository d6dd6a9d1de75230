package setup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// A linkedHost has a home directory with the files of a server and its member, and a directory of root with a copy of them.
type linkedHost struct {
	LocalServer
	base, home, roots string
}

// linkedFiles are the files in both directories of a linkedHost.
var linkedFiles = map[string]string{
	"conf/postgresql.conf": "include_dir = 'conf.d'\n", "conf/conf.d/a.conf": "port = 1\n", "conf/start.conf": "auto\n", "conf/pg_hba.conf": "#\n",
	"15/data/PG_VERSION": "15\n", "15/data/postmaster.pid": "0\n", "15/data/postmaster.opts": "\n", "15/data/backup_label": "START TIMELINE: 1\n",
	"15/data/" + autoConf: "\n", "15/data/global/pg_control": "", "15/data/global/1260": "", "15/data/base/1/1": "", "15/data/log/a.log": "",
	"15/data/pg_wal/archive_status/a.ready": "", "15/data/pg_tblspc/1/PG_15_1/a": "", "15/data/backup_manifest": "{}",
	"15/data.pgproxy-mkdir/a": "", "15/data.pgproxy-inspect/a": "", "state/create-cluster": "", "state/upgrade/plan.json": "{}",
	"state/agent/volumes": "", "state/agent/" + layoutFile: "{}", "state/agent/" + restoreFile: "{}", "state/agent/configuration/" + autoConf: "\n",
	"state/shared.yaml": "", "state-shared/shared.yaml": "",
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// publicTempDir returns a temporary directory of root that every user can enter.
func publicTempDir(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Fatal("the test needs root")
	}
	dir := t.TempDir()
	must(t, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755))
	return dir
}

func writeTree(root string, files map[string]string) (err error) {
	for name, text := range files {
		path := filepath.Join(root, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
	}
	return err
}

func newLinkedHost(t *testing.T) linkedHost {
	user, base := Owner{65534, 65534}, publicTempDir(t)
	h := linkedHost{base: base, home: base + "/home", roots: base + "/roots"}
	must(t, os.Mkdir(h.home, 0o755), os.Chown(h.home, user.UID, 0), user.As(func() error { return writeTree(h.home, linkedFiles) }), writeTree(h.roots, linkedFiles))
	must(t, os.WriteFile(base+"/pgproxy.yaml", []byte(`name: h1
data_dir: `+h.home+`/state
backends: [{name: h1, address: "10.0.0.1:5432", agent: h1}]
agent: {data_directory: `+h.home+`/15/data}
watchdog: {listen: "*:9000", secret_file: secret, bootstrap: false, members: [{name: h1, address: "10.0.0.1:9000"}]}`), 0o644))
	cfg, err := readOwnConfig(base + "/pgproxy.yaml")
	must(t, err)
	h.LocalServer = LocalServer{cfg: cfg, Server: &Server{
		DataDirectory: h.home + "/15/data", ConfigFile: h.home + "/conf/postgresql.conf", StartFile: h.home + "/conf/start.conf",
		BinDirectory: base + "/none", Version: 15, Owner: user, memberDir: cfg.DataDir,
	}}
	return h
}

// watchTree returns a function that reports whether anything below dir has been opened or changed since its last call.
func watchTree(t *testing.T, dir string) (touched func() bool) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			_, err = unix.InotifyAddWatch(fd, path, unix.IN_ALL_EVENTS&^unix.IN_CLOSE)
		}
		return err
	}))
	touched = func() bool {
		n, _ := unix.Read(fd, make([]byte, 1<<16))
		return n > 0
	}
	touched()
	return touched
}

// checkSteps runs what the commands do with the files of the server and the member. Most steps fail, but none may touch
// root's directory.
func (h linkedHost) checkSteps(t *testing.T) {
	ctx, touched := t.Context(), watchTree(t, h.roots)
	after := func(step string, _ ...any) {
		t.Helper()
		if touched() {
			t.Errorf("%s has opened or changed something in root's directory, want no access", step)
		}
	}
	hba := filepath.Join(filepath.Dir(h.ConfigFile), "pg_hba.conf")
	unknownUser := &Server{DataDirectory: h.DataDirectory}
	after("finding the server", settingIn(h.home+"/conf/postgresql.conf", "port"), programsFor(h.base, h.home+"/15/data"), unknownUser.lockFile())
	h.findSocket(ctx)
	h.findSuperuser(ctx)
	after("describing the server", h.Running(ctx), h.Variables(ctx), h.startsAutomatically(), h.findVolumes(), h.checkVolumes())
	_, err := failoverInEffect(h.base + "/pgproxy.yaml")
	after("reading the configuration", err)
	after("server start", h.checkVersion(), h.readUsualStart(), h.timelineNumber("current"), h.watchLogs(ctx)(), h.chooseTimeline(ctx, io.Discard))
	after("init", (&access{server: h.Server, file: hba}).checkUnchanged(), h.setManualStart(), forgetShared(h.cfg.DataDir), permitNewCluster(h.cfg.DataDir, h.Owner))
	after("editing", h.Owner.remove(h.cfg.DataDir+"/shared.yaml"), h.addSharedSettings(io.Discard))

	r := &Restore{server: h.LocalServer, Dialog: Dialog{Stdout: io.Discard}}
	places, err := h.findPlaces(ctx)
	after("restore begin", err, r.save(), r.writeDataFile(triedFile, ""))
	r.record.Places, r.quietPeriod = append([]place{{Dir: resolved(h.DataDirectory)}}, places...), 1
	after("restore try", h.unarchived(), r.checkNoWriter(ctx), r.checkFinished(ctx))
	for _, p := range places {
		after("moving "+p.Dir, p.create(ctx, h.Owner), r.oldEntries(p), removeAsides(ctx, h.Owner, []place{p}))
	}
	after("join", isEmptyDirectory(h.home+"/15/data"), h.Owner.remove(h.dataFile("backup_label")), checkUnusedFiles(h.Server), checkUnusedCopy(ctx, h.Server))
	after("leave", (&leaving{server: h.Server}).stopServer().Do(ctx), h.setAside(ctx, afterLeave))
}

// TestLinksOfTheServersUser replaces each of the user's files and directories in turn with a link to one of root.
func TestLinksOfTheServersUser(t *testing.T) {
	paths := map[string]bool{}
	for name := range linkedFiles {
		for ; name != "."; name = filepath.Dir(name) {
			paths[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		for _, target := range []string{name, "missing"} {
			t.Run(name+" to "+target, func(t *testing.T) {
				h := newLinkedHost(t)
				link := filepath.Join(h.home, name)
				must(t, h.Owner.As(func() error { return errors.Join(os.RemoveAll(link), os.Symlink(filepath.Join(h.roots, target), link)) }))
				h.checkSteps(t)
			})
		}
	}
}

// TestPathsOfTheServersUser lets the user name root's paths without a link, as in postgresql.conf or the plan of an upgrade.
func TestPathsOfTheServersUser(t *testing.T) {
	for _, data := range []string{"/15/data", "/missing"} {
		h := newLinkedHost(t)
		h.DataDirectory, h.ConfigFile = h.roots+data, h.roots+"/conf/postgresql.conf"
		must(t, h.Owner.writeFile(h.home+"/conf/conf.d/a.conf", []byte("include '"+h.ConfigFile+"'\n"), 0o600))
		h.checkSteps(t)
	}
	const text = "backends: [{name: h1, address: \"10.0.0.1:5432\"}]\ndata_dir: /state\n"
	if got := withNewPaths(text, &pgupgrade.Plan{Old: pgupgrade.Paths{Data: "/state", Config: "/state/a", Bin: "/b"}, New: pgupgrade.Paths{Data: "/data"}}); got != text {
		t.Errorf("a plan for other paths changes pgproxy.yaml to %q, want %q", got, text)
	}
}

func TestBeside(t *testing.T) {
	h := newLinkedHost(t)
	must(t, os.Mkdir(h.base+"/open", 0o755), os.Chmod(h.base+"/open", 0o777), os.Mkdir(h.base+"/open/roots", 0o755),
		os.Symlink("home", h.base+"/to-home"), os.Symlink("home/out", h.base+"/through-home"), os.Symlink(h.roots, h.home+"/out"))
	must(t, writeFile(h.base+"/file", nil, h.Owner, 0o600))
	for _, tt := range []struct {
		dir   string
		named bool
		want  Owner
	}{
		{"home", false, Owner{}},
		{"to-home", false, Owner{}},
		{"missing", true, Owner{}},
		{"missing", false, h.Owner},
		{"file", false, h.Owner},
		{"roots", false, h.Owner},
		{"home/15", true, h.Owner},
		{"through-home/15", true, h.Owner},
		{"open/roots/missing", true, h.Owner},
	} {
		if got := h.Owner.beside(t.Context(), filepath.Join(h.base, tt.dir), tt.named); got != tt.want {
			t.Errorf("beside(%s, %t) = %v, want %v", tt.dir, tt.named, got, tt.want)
		}
	}
}

// TestEditOfALink checks that a link gives its owner neither the rights of a third user nor those of root's group.
func TestEditOfALink(t *testing.T) {
	h := newLinkedHost(t)
	for owner, want := range map[Owner]string{h.Owner: "edited", {65533, 65533}: "old", {}: "old"} {
		dir, link := fmt.Sprint(h.base, "/", owner.UID), fmt.Sprint(h.home, "/", owner.UID)
		must(t, os.Mkdir(dir, 0o700), os.Chmod(dir, 0o775), os.Chown(dir, owner.UID, owner.GID), owner.writeFile(dir+"/file", []byte("old"), 0o644), os.Symlink(dir+"/file", link))
		err := EditFile(link, func(string) string { return "edited" })
		if got := readText(link); got != want {
			t.Errorf("the file of %v has %q after the edit (%v), want %q", owner, got, err, want)
		}
	}
}

// TestFilesOfOtherUsers has directories of root and of a third user among those of the server's user.
func TestFilesOfOtherUsers(t *testing.T) {
	h, third := newLinkedHost(t), Owner{65533, 65533}
	must(t, writeTree(h.cfg.DataDir, map[string]string{"saved/PG_VERSION": "15"}))
	if !holdsDataDirectory(h.cfg.DataDir) {
		t.Error("holdsDataDirectory = false with a copy that only root can enter, want true")
	}
	h.DataDirectory = h.base + "/third/data"
	must(t, makeOwnedDirectory(h.base+"/third", third, 0o755), makeOwnedDirectory(h.DataDirectory, h.Owner, 0o700), os.Mkdir(h.dataFile("lost+found"), 0o700))
	wantError(t, "preparing a new file system", h.setAside(t.Context(), beforeJoin), "")
	wantError(t, "the user's own choice", h.checkOwnChoice(), "")
	h.Owner = third
	wantError(t, "another user's choice", h.checkOwnChoice(), "--os-user")
}
