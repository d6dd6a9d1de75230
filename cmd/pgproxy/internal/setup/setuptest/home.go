package setuptest

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

// A Home is a directory of the server's user, with the files of a server and its member. Next to it are a directory of
// root with a copy of those files, and pgproxy.yaml.
type Home struct {
	Base  string // has Dir, Roots and MemberFile
	Dir   string // belongs to Owner
	Roots string // root's copy of Dir
	Owner hostfs.Owner

	DataDirectory string // the server's data directory
	ConfigFile    string // postgresql.conf
	MemberFile    string // pgproxy.yaml
	MemberDir     string // data_dir
}

// homeFiles are the files in both directories of a Home.
var homeFiles = map[string]string{
	"conf/postgresql.conf": "include_dir = 'conf.d'\n", "conf/conf.d/a.conf": "port = 1\n", "conf/start.conf": "auto\n", "conf/pg_hba.conf": "#\n",
	"15/data/PG_VERSION": "15\n", "15/data/postmaster.pid": "0\n", "15/data/postmaster.opts": "\n", "15/data/backup_label": "START TIMELINE: 1\n",
	"15/data/postgresql.auto.conf": "\n", "15/data/global/pg_control": "", "15/data/global/1260": "", "15/data/base/1/1": "", "15/data/log/a.log": "",
	"15/data/pg_wal/archive_status/a.ready": "", "15/data/pg_tblspc/1/PG_15_1/a": "", "15/data/backup_manifest": "{}",
	"15/data.pgproxy-mkdir/a": "", "15/data.pgproxy-inspect/a": "", "state/create-cluster": "", "state/upgrade/plan.json": "{}",
	"state/agent/volumes": "", "state/agent/server.json": "{}", "state/agent/restore.json": "{}", "state/agent/configuration/postgresql.auto.conf": "\n",
	"state/shared.yaml": "", "state-shared/shared.yaml": "",
}

// NewHome creates a Home in a temporary directory. It needs root.
func NewHome(t *testing.T) Home {
	base := PublicTempDir(t)
	dir := base + "/home"
	h := Home{
		Base: base, Dir: dir, Roots: base + "/roots", Owner: hostfs.Owner{UID: 65534, GID: 65534},
		DataDirectory: dir + "/15/data", ConfigFile: dir + "/conf/postgresql.conf", MemberFile: base + "/pgproxy.yaml", MemberDir: dir + "/state",
	}
	Must(t, os.Mkdir(dir, 0o755), os.Chown(dir, h.Owner.UID, 0), h.Owner.As(func() error { return WriteTree(dir, homeFiles) }), WriteTree(h.Roots, homeFiles))
	Must(t, os.WriteFile(h.MemberFile, []byte(`name: h1
data_dir: `+h.MemberDir+`
backends: [{name: h1, address: "10.0.0.1:5432", agent: h1}]
agent: {data_directory: `+h.DataDirectory+`}
watchdog: {listen: "*:9000", secret_file: secret, bootstrap: false, members: [{name: h1, address: "10.0.0.1:9000"}]}`), 0o644))
	return h
}

// After fails the test if root's directory has been opened or changed since the last call. step names what has run
// meanwhile. The results of that step are ignored.
type After func(step string, results ...any)

// CheckRedirections calls steps for each way in which the server's user can make a path of a Home lead to root's
// directory. steps runs what a command does with those files, and calls after for each step. Most steps fail, but none
// may touch root's directory.
func CheckRedirections(t *testing.T, steps func(t *testing.T, h Home, after After)) {
	check := func(t *testing.T, h Home) {
		touched := watchTree(t, h.Roots)
		steps(t, h, func(step string, _ ...any) {
			t.Helper()
			if touched() {
				t.Errorf("%s has opened or changed something in root's directory, want no access", step)
			}
		})
	}
	// The user replaces each file and directory in turn with a link.
	paths := map[string]bool{}
	for name := range homeFiles {
		for ; name != "."; name = filepath.Dir(name) {
			paths[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		for _, target := range []string{name, "missing"} {
			t.Run(name+" to "+target, func(t *testing.T) {
				h := NewHome(t)
				link := filepath.Join(h.Dir, name)
				Must(t, h.Owner.As(func() error { return errors.Join(os.RemoveAll(link), os.Symlink(filepath.Join(h.Roots, target), link)) }))
				check(t, h)
			})
		}
	}
	// The user names root's paths without a link, as in postgresql.conf or the plan of an upgrade.
	for _, data := range []string{"15/data", "missing"} {
		t.Run("named "+data, func(t *testing.T) {
			h := NewHome(t)
			h.DataDirectory, h.ConfigFile = filepath.Join(h.Roots, data), h.Roots+"/conf/postgresql.conf"
			Must(t, h.Owner.WriteFile(h.Dir+"/conf/conf.d/a.conf", []byte("include '"+h.ConfigFile+"'\n"), 0o600))
			check(t, h)
		})
	}
}

// watchTree returns a function that reports whether anything below dir has been opened or changed since its last call.
func watchTree(t *testing.T, dir string) (touched func() bool) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	Must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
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
