package archive

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

const segment = 1 << 20

// host is a Keeper with a data directory but without a server. The cluster is on timeline 2, which has forked in
// segment 5. The host's archive_command counts its runs, and fails unless the directory archive exists.
type host struct {
	*local.Server
	t      *testing.T
	keeper *Keeper
	state  cluster.State
	local  cluster.Local
	agents map[string]*cluster.Local
	stop   func() error
	// failed is the last failure in pg_stat_archiver.
	failed string
}

func (h *host) StopHard(context.Context) error { return h.stop() }

func (h *host) Connect(context.Context) (query.Session, error) {
	return query.Session{}, errors.New("the test has no server")
}

// Run responds like a server with allow_alter_system = off that reloads its configuration at once.
func (h *host) Run(_ context.Context, sql string) ([]*pgconn.Result, error) {
	row := [][]byte{[]byte(h.command())}
	if strings.HasPrefix(sql, "ALTER SYSTEM") {
		return nil, &pgconn.PgError{SeverityUnlocalized: "ERROR"}
	} else if strings.Contains(sql, "pg_stat_archiver") {
		row = [][]byte{[]byte(h.failed), []byte(strconv.FormatInt(math.MaxInt64/2, 10))}
	}
	return []*pgconn.Result{{Rows: [][][]byte{row}}}, nil
}

func (h *host) command() string {
	file, err := h.AutoConf.Read()
	h.must(err)
	return file["archive_command"].Value
}

const command = "echo >>runs && cp %p archive/%f"

// newHost returns the host of the backend h2, which is the primary or a standby of h1.
func newHost(t *testing.T, role cluster.ServerState) *host {
	data := filepath.Join(t.TempDir(), "data")
	h := &host{t: t, local: cluster.Local{Backend: "h2", Server: role, SystemID: 7, Timeline: 2, End: 5*segment + 99}}
	h.state = cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, History: []cluster.Fork{{Timeline: 1, End: 5*segment + 9}}}
	if role == cluster.ServerPrimary {
		h.state.Primary = "h2"
	}
	cfg := local.Config{StateDir: t.TempDir()}
	cfg.Paths.Data = data
	h.Server = local.New(cfg, nil)
	h.UseLayout(&local.Layout{Segment: segment, ArchiveMode: "on", Version: 150000})
	h.must(os.MkdirAll(filepath.Join(data, "pg_wal", "archive_status"), 0o700))
	h.must(h.AutoConf.Write(data, autoconf.Set("archive_command", command)))
	h.restart()
	return h
}

// restart replaces the Keeper, as a restart of pgproxy does.
func (h *host) restart() {
	log := slog.New(slog.DiscardHandler)
	h.keeper = New(Deps{
		Backend: "h2", Managed: true, Server: h, Conn: h, AutoConf: autoconf.New(h.DataDir, h, log), Log: log,
		State: func() *cluster.State { return &h.state }, Changed: func() <-chan struct{} { return nil }, Nudge: func() {},
		Local:  func() *cluster.Local { return &h.local },
		Agents: func(context.Context) map[string]*cluster.Local { return maps.Clone(h.agents) },
	})
	h.keeper.Load()
}

func (h *host) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// runFor runs the Keeper for a span of the bubble's time.
func (h *host) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(h.t.Context(), d)
	defer cancel()
	h.keeper.Run(ctx)
}

// create creates a segment of timeline 1 in dir, and returns its name.
func (h *host) create(dir string, number uint64) string {
	name := pgwal.FileName(1, number, segment)
	h.must(errors.Join(os.MkdirAll(dir, 0o700), disk.Write(filepath.Join(dir, name), []byte(name))))
	return name
}

// expect compares the files that wait for the server's archiver, the kept files, and the kinds of problems.
func (h *host) expect(ready, kept []string, problems ...cluster.ProblemKind) {
	h.t.Helper()
	gotReady, err := datadir.ReadyFiles(h.DataDir())
	h.must(err)
	gotKept, _ := fs.Glob(os.DirFS(h.keeper.KeptDir()), "*")
	var l cluster.Local
	h.keeper.Report(&l)
	same := slices.EqualFunc(l.Problems, problems, func(p cluster.LocalProblem, kind cluster.ProblemKind) bool { return p.Kind == kind.String() })
	if !slices.Equal(gotReady, ready) || !slices.Equal(gotKept, kept) || !same {
		h.t.Errorf("ready are %v, kept are %v, and the problems are %v; want %v, %v and %v", gotReady, gotKept, l.Problems, ready, kept, problems)
	}
}

// TestKeptWALIsRetried checks that a former primary repeats a failing archive_command at intervals, reports the
// backlog, and removes its copy only after a success. WAL past the fork is never archived.
func TestKeptWALIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, cluster.ServerStandby)
		name := h.create(h.keeper.KeptDir(), 4)
		h.create(h.keeper.KeptDir(), 5)
		h.runFor(2*RetryInterval + RetryInterval/2)
		if runs, err := os.ReadFile(filepath.Join(h.DataDir(), "runs")); len(runs) != 3 {
			t.Errorf("archive_command has run %d times (error: %v), want 3", len(runs), err)
		}
		h.expect(nil, []string{name})
		h.runFor(RetryInterval + time.Second/2)
		h.expect(nil, []string{name}, cluster.ProblemArchiveBacklog)

		archive := filepath.Join(h.DataDir(), "archive")
		h.must(os.Mkdir(archive, 0o700))
		h.runFor(RetryInterval + time.Second/2)
		h.expect(nil, nil)
		if got, _ := fs.Glob(os.DirFS(archive), "*"); !slices.Equal(got, []string{name}) {
			t.Errorf("the archive has %v, want only %s", got, name)
		}
	})
}

// TestRefusedWALStepsAside checks that a new primary waits for the old one's report only briefly, and that an
// inherited file that the archive refuses cannot block the archiver. The file returns to the archiver at intervals,
// until another server reports that it has archived the file.
func TestRefusedWALStepsAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, cluster.ServerPrimary)
		name, archived := h.create(h.WALDir(), 4), cluster.Archived{Timeline: 1, To: 4 * segment}
		h.must(h.keeper.setPosition(&archivePosition{SystemID: 7, Archived: archived}))
		h.agents = map[string]*cluster.Local{"h1": {Archived: &archived}}
		h.runFor(finalWait - time.Second/2)
		h.expect(nil, nil)
		h.runFor(time.Second)
		h.expect([]string{name}, nil)

		h.failed = name
		h.runFor(RetryInterval - time.Second/2)
		h.expect(nil, []string{name})
		h.failed = ""
		h.runFor(2 * time.Second)
		h.expect([]string{name}, nil)

		h.failed, archived.To = name, 5*segment
		h.runFor(2 * time.Second)
		h.expect(nil, nil)
	})
}

// TestSuspensionIsUndone checks that a replaced primary stops without archive_command, and gets it back also if the
// stop fails and pgproxy restarts.
func TestSuspensionIsUndone(t *testing.T) {
	for _, stopErr := range []error{nil, errors.New("the server does not stop")} {
		synctest.Test(t, func(t *testing.T) {
			h := newHost(t, cluster.ServerPrimary)
			h.runFor(time.Second / 2)
			duringStop := "not stopped"
			h.stop = func() error {
				h.runFor(3 * time.Second) // the periodic check must not resume archiving
				duringStop = h.command()
				return stopErr
			}
			if err := h.keeper.StopReplaced(t.Context()); !errors.Is(err, stopErr) || duringStop != "" {
				t.Errorf("StopReplaced() = %v, with archive_command = %q; want %v and an empty command", err, duringStop, stopErr)
			}
			if stopErr != nil {
				h.restart()
				h.runFor(time.Second / 2)
			}
			if got, err := h.AutoConf.Read(); err != nil || !maps.Equal(got, autoconf.Set("archive_command", command)) {
				t.Errorf("after the stop (%v) the file has %v (error: %v), want only the original command", stopErr, got, err)
			}
		})
	}
}

// TestLostDirectoryArchivesNothing checks that a primary whose data directory vanishes after an inspection does not
// report its waiting WAL as archived. The next primary would leave that WAL out without reporting a hole.
func TestLostDirectoryArchivesNothing(t *testing.T) {
	h := newHost(t, cluster.ServerPrimary)
	h.must(h.keeper.check(t.Context()))
	h.local.End += segment
	h.must(os.RemoveAll(h.WALDir()))
	err := h.keeper.check(t.Context())
	var l cluster.Local
	if h.keeper.Report(&l); err == nil || l.Archived.To != 5*segment {
		t.Errorf("the WAL counts as archived up to %v (error: %v), want %v and an error", l.Archived.To, err, cluster.LSN(5*segment))
	}
}
