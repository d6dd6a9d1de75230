package conversion

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const superuser = "dbroot"

// A host has a running server of PostgreSQL 15 that is laid out like an own build, with a linked pg_wal.
type host struct {
	*pgupgrade.Host
	t    *testing.T
	root string
}

// newHost returns a host that is prepared for the version to. Like the agent, the test runs as the server's user from then on.
func newHost(t *testing.T, to int, initdb ...string) *host {
	pgtest.Long(t)
	programs := func(root string, version int) string {
		dir, err := filepath.Abs(fmt.Sprintf("../../bin/%s/usr/lib/postgresql/%d/bin", root, version))
		if err == nil {
			dir, err = filepath.EvalSymlinks(dir)
		}
		if err != nil {
			t.Fatalf("no PostgreSQL %d (make major-deps unpacks it): %v", version, err)
		}
		return dir
	}
	oldBin, newBin := "/usr/lib/postgresql/15/bin", programs(fmt.Sprint("upgrade/", to), to)
	if to >= 18 { // The installed minor release may be too new. scripts/upgrade-versions.sh has the reason.
		oldBin = programs("debian", 15)
	}
	old, err := pgserver.BinariesIn(oldBin)
	must(t, err)
	if user := old.Credential(); user != nil {
		must(t, syscall.Setresuid(int(user.Uid), int(user.Uid), 0))
		t.Cleanup(func() { must(t, syscall.Setresuid(0, 0, 0)) })
	}
	root, err := os.MkdirTemp("", "pgproxy-conversion-") // The name of t.TempDir is too long for a socket.
	must(t, err)
	paths := func(data, bin string) pgupgrade.Paths {
		return pgupgrade.Paths{Data: root + data, Config: root + data + "/postgresql.conf", Bin: bin}
	}
	live, err := libpq.ParseConfig("dbname=postgres port=5432 user=" + superuser + " host=" + root)
	must(t, err)
	h := &host{t: t, root: root, Host: &pgupgrade.Host{
		Plan: &pgupgrade.Plan{From: 15, To: to, Old: paths("/data", old.Dir), New: paths("/new", newBin), Source: "none"},
		Dir:  root + "/private", Live: live, Env: []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}, Progress: func(string) {},
	}}
	h.CopyConfiguration = func(to string) error { _, err := h.try("", "sh", "-c", "cp data/*.conf "+to); return err }
	h.Stop = func(_ context.Context, data string) error {
		_, _ = h.try("", newBin+"/pg_ctl", "stop", "-m", "immediate", "-D", data) // Most directories have no server.
		_, _ = h.try("", old.Dir+"/pg_ctl", "stop", "-m", "immediate", "-D", data)
		return nil
	}
	t.Cleanup(func() {
		for _, data := range []string{h.Old.Data, h.New.Data, h.New.Data + ".pgproxy-upgrade"} {
			must(t, h.Stop(context.Background(), data))
		}
		must(t, os.RemoveAll(root))
	})
	h.run("mkdir", "private", "space")
	h.run(append([]string{old.Dir + "/initdb", "-D", "data", "-U", superuser, "-N", "-E", "UTF8", "--locale=C.UTF-8", "--waldir=" + root + "/wal"}, initdb...)...)
	h.run("sh", "-c", `printf "listen_addresses = ''\nunix_socket_directories = '$PWD'\nautovacuum = off\nmax_prepared_transactions = 2\n" >>data/postgresql.conf`)
	h.start(h.Old)
	return h
}

// replaceOld replaces the old server with an empty one of a release in bin/upgrade.
func (h *host) replaceOld(version int, release string) {
	h.t.Helper()
	h.run(h.Old.Bin+"/pg_ctl", "stop", "-D", h.Old.Data)
	h.From, h.Old.Bin = version, filepath.Join(h.New.Bin, fmt.Sprintf("../../../../../../%s/usr/lib/postgresql/%d/bin", release, version))
	h.run("sh", "-ec", "mv data/postgresql.conf .; rm -r data wal; "+h.Old.Bin+"/initdb -N -D data -U dbroot -E UTF8 --locale=C; mv postgresql.conf data")
	h.start(h.Old)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (h *host) try(input string, args ...string) (string, error) {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stdin = h.root, strings.NewReader(input)
	cmd.Env = append([]string{"PGHOST=" + h.root, "PGUSER=" + superuser, "PGCLIENTENCODING=UTF8", "PGOPTIONS=-c synchronous_commit=off"}, h.Env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%q: %w\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func (h *host) run(args ...string) string {
	h.t.Helper()
	out, err := h.try("", args...)
	must(h.t, err)
	return out
}

// sql runs a script on the live server, and returns its output.
func (h *host) sql(database, script string) string {
	h.t.Helper()
	out, err := h.try(script, h.Old.Bin+"/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", database)
	must(h.t, err)
	return notice.ReplaceAllString(out, "")
}

// notice matches the warning about a changed collation, which every login gets.
var notice = regexp.MustCompile(`(?m)^(WARNING|DETAIL|HINT): .*\n`)

func (h *host) start(p pgupgrade.Paths) {
	h.t.Helper()
	h.run(p.Bin+"/pg_ctl", "start", "-D", p.Data, "-l", "server.log")
}

func (h *host) rehearse() (pgupgrade.Forecast, error) {
	h.t.Helper()
	f, err := h.Facts(h.t.Context())
	must(h.t, errors.Join(err, h.CheckCurrent(h.Old)))
	return h.Rehearse(h.t.Context(), f)
}

// stop creates the new cluster, and stops the old server.
func (h *host) stop() {
	h.t.Helper()
	must(h.t, errors.Join(h.CheckCurrent(h.Old), h.Create(h.t.Context(), pgupgrade.Circumstances{})))
	h.run(h.Old.Bin+"/pg_ctl", "stop", "-D", h.Old.Data)
}

// linkAndUndo runs pg_upgrade, returns to the old server, and returns the error of pg_upgrade.
func (h *host) linkAndUndo() error {
	h.t.Helper()
	h.stop()
	err := h.Link(h.t.Context())
	must(h.t, h.Undo(h.t.Context()))
	h.start(h.Old)
	return err
}

// convert runs the steps that make up the pause.
func (h *host) convert(ctx context.Context) {
	h.t.Helper()
	must(h.t, h.Link(ctx))
	_, _, err := h.Verify(ctx)
	must(h.t, err)
}

func (h *host) contains(what string, value any, parts ...string) {
	h.t.Helper()
	for _, part := range parts {
		if text := fmt.Sprint(value); !strings.Contains(text, part) {
			h.t.Errorf("%s is %q, want %q in it", what, text, part)
		}
	}
}

func (h *host) equal(what, got, want string) {
	h.t.Helper()
	if got != want {
		h.t.Errorf("%s is %q, want %q", what, got, want)
	}
}

// eachTarget runs a test for each version to which pgproxy upgrades.
func eachTarget(t *testing.T, test func(t *testing.T, to int)) {
	for _, to := range []int{17, 18, 19} {
		t.Run(fmt.Sprint(to), func(t *testing.T) { test(t, to) })
	}
}
