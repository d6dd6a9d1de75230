package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// waitTimeout limits every wait for a real server.
const waitTimeout = 90 * time.Second

// world is a cluster of real servers, each with an agent. The test acts as the leader: it applies commands to
// the cluster state that all agents read.
type world struct {
	t            *testing.T
	cluster      *pgtest.Cluster
	log          *clustertest.Log
	hosts        map[string]*host
	alone        atomic.Bool // if set, no member has a lease and no step is confirmed
	refuse       atomic.Bool // if set, the leader confirms no step
	noLeaderSeen atomic.Bool // if set, no member has reached a leader since it started
	synchronous  atomic.Bool // if set, failover.synchronous is on
	// syncNames is the primary's synchronous_standby_names as probes report it, or nil if it has not been
	// probed.
	syncNames atomic.Pointer[string]
	began     time.Time
	skipped   uint32 // how many timeline numbers a promotion must skip
}

// host is one server and its agent.
type host struct {
	replicationAddress func(backend string) string // set it before run
	beforeServing      func(context.Context)       // set it before run
	xminWait           time.Duration               // set it before run
	stallTimeout       time.Duration               // set it before run

	w            *world
	name         string
	server       *pgtest.Server
	agent        *Agent
	seen         atomic.Pointer[Agent] // current agent, for access from the other hosts' agents
	cfg          Config
	dir          string // data_dir of the host's pgproxy
	stop         func()
	reportedLoss atomic.Pointer[cluster.Loss] // last loss that the agent reported
	ended        atomic.Pointer[string]       // last terminated sessions that the agent reported
}

// newWorld starts the primary h1 and the standbys h2, h3 and so on. It starts the agents of the named hosts,
// or of all hosts if none is named.
func newWorld(t *testing.T, o pgtest.Options, agents ...string) *world {
	t.Helper()
	t.Parallel() // the tests mostly wait for servers to start and stop
	w := &world{t: t, hosts: make(map[string]*host), began: time.Now()}
	w.cluster = pgtest.StartCluster(t, o)
	setup := SetupSQL("repl")
	if binaries(t).Major >= 15 {
		setup += "GRANT " + CheckpointRole + " TO repl"
	}
	if err := w.cluster.Primary().Exec(t.Context(), "postgres", setup); err != nil {
		t.Fatal(err)
	}
	w.log = clustertest.NewLog(cluster.State{Format: cluster.Format})
	var specs []cluster.Spec
	for _, s := range w.cluster.Servers {
		specs = append(specs, cluster.Spec{Name: s.Name, Address: s.Address(), Weight: 1, Agent: s.Name})
		w.hosts[s.Name] = w.newHost(s)
	}
	w.do(cluster.Command{Kind: cluster.KindConfigure, Backends: specs})
	w.do(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h1", Timeline: 1, SystemID: w.systemID("h1")})
	for _, s := range w.cluster.Standbys() {
		w.do(cluster.Command{Kind: cluster.KindSetStatus, Backend: s.Name, Status: cluster.StatusUp})
		w.do(cluster.Command{Kind: cluster.KindSetRole, Backend: s.Name, Role: cluster.RoleStandby})
	}
	for name, h := range w.hosts {
		if len(agents) == 0 || strings.Contains(strings.Join(agents, " "), name) {
			h.run()
		}
	}
	return w
}

func (w *world) newHost(s *pgtest.Server) *host {
	h := &host{w: w, name: s.Name, server: s, dir: filepath.Join(w.cluster.Dir(), s.Name, "pgproxy"), stop: func() {}}
	h.cfg = Default()
	h.cfg.DataDirectory = s.DataDir
	h.cfg.BinDirectory = binaries(w.t).Dir
	h.cfg.Connect = s.DSN("postgres", pgtest.Superuser)
	h.cfg.LogFile = s.LogFile
	h.cfg.Replication.User = pgtest.ReplUser
	h.cfg.Replication.Options = "keepalives_idle=30 gssencmode=disable" // libpq options that are not server settings
	w.t.Cleanup(func() {
		h.stop()
		if h.agent != nil { // a write that outlives the agent would keep the directory from being removed
			defer await.True(w.t, "the disk probe has ended", func() bool { return h.agent.disk.writeHangs() == 0 })
		}
		// A server that the agent has started is not a child of the test, so it has to be killed explicitly.
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		for _, dir := range []string{s.DataDir, s.DataDir + oldSuffix} {
			if err := datadir.KillAll(ctx, dir); err != nil {
				w.t.Errorf("kill server %s: %v", s.Name, err)
			}
			pgproc.FreeMemory(dir)
		}
	})
	return h
}

func binaries(t *testing.T) pgserver.Binaries {
	t.Helper()
	b, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// run runs the host's agent in the background until h.stop is called.
func (h *host) run() {
	h.w.t.Helper()
	a, err := New(h.cfg, Deps{
		Backend: h.name, DataDir: h.dir, Password: pgtest.Password(pgtest.ReplUser),
		State: func() *cluster.State {
			if h.w.noLeaderSeen.Load() {
				return &cluster.State{}
			}
			return h.w.log.State()
		},
		Changed: h.w.log.Changed,
		QuorumUntil: func() time.Time {
			if h.w.alone.Load() {
				return h.w.began
			}
			return time.Now().Add(5 * time.Second)
		},
		Confirm: func(context.Context, string) error {
			if h.w.alone.Load() || h.w.refuse.Load() {
				return errors.New("no leader")
			}
			return nil
		},
		Nudge:        func() {},
		Loss:         func(l *cluster.Loss, _ string) { h.reportedLoss.Store(l) },
		Ended:        func(sessions string) { h.ended.Store(&sessions) },
		Observations: h.w.observations,
		Reports:      h.w.reports,
		Managed:      true,
		Digest:       testDigest,
		Shared:       func() *cluster.Shared { return h.w.log.State().Shared },

		ReplicationAddress: h.replicationAddress,
		BeforeServing:      h.beforeServing,
		Bounds: func() Bounds {
			return Bounds{FenceAfter: 500 * time.Millisecond, RestartWait: time.Hour, SlotKeep: 64 << 20, Synchronous: h.w.synchronous.Load()}
		},
		Logger:     slog.New(slog.NewTextHandler(testWriter{h.w.t}, &slog.HandlerOptions{Level: slog.LevelInfo})),
		Registerer: prometheus.NewRegistry(),
	})
	if err != nil {
		h.w.t.Fatal(err)
	}
	a.stallTimeout, a.slots.xminWait = h.stallTimeout, h.xminWait
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	h.agent = a
	h.seen.Store(a)
	h.stop = func() {
		cancel()
		if err := <-done; err != nil {
			h.w.t.Errorf("agent of %s: %v", h.name, err)
		}
		h.stop = func() {}
	}
}

// testWriter sends log output to the test log.
type testWriter struct{ t *testing.T }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", strings.TrimRight(string(p), "\n"))
	return len(p), nil
}

// observations returns the probe results that a member would have.
func (w *world) observations() map[string]cluster.Observation {
	all := make(map[string]cluster.Observation)
	for name, h := range w.hosts {
		a := h.seen.Load()
		if a == nil {
			continue
		}
		l := a.Local()
		if names := w.syncNames.Load(); l.Server == cluster.ServerPrimary && names != nil {
			all[name] = cluster.Observation{Backend: name, At: time.Now(), Alive: true, Ready: true, Role: cluster.RolePrimary, SyncNames: *names}
		}
		if l.Server == cluster.ServerStandby {
			all[name] = cluster.Observation{Backend: name, At: time.Now(), Alive: true, Role: cluster.RoleStandby, Timeline: l.Timeline, ReplayLSN: l.End}
		}
	}
	return all
}

// reports returns the reports that the leader would have received from the agents.
func (w *world) reports(context.Context) (map[string]cluster.Reported, error) {
	all := make(map[string]cluster.Reported)
	for name, h := range w.hosts {
		if a := h.seen.Load(); a != nil {
			all[name] = cluster.Reported{Report: cluster.Report{Member: name, Local: a.Local()}, At: time.Now()}
		}
	}
	return all, nil
}

// do applies a command to the cluster state.
func (w *world) do(c cluster.Command) cluster.State {
	w.t.Helper()
	c.At, c.Expect = time.Now(), w.log.State().Epoch
	s, err := w.log.Propose(w.t.Context(), c)
	if err != nil {
		w.t.Fatal(err)
	}
	return s
}

// paced limits a wait for a real server. It pauses between the checks, because each one may cost the server a login.
var paced = []await.Option{await.Limit(waitTimeout), await.Every(100 * time.Millisecond)}

// wait waits until the agent's report satisfies ok, and returns that report.
func (h *host) wait(what string, ok func(*cluster.Local) bool) *cluster.Local {
	h.w.t.Helper()
	var l *cluster.Local
	err := await.Poll(h.w.t.Context(), h.name+": "+what, func(ctx context.Context) error {
		if l = h.agent.Inspect(ctx); ctx.Err() != nil || !ok(l) {
			return fmt.Errorf("the report is %+v", *l)
		}
		return nil
	}, paced...)
	if err != nil {
		s := h.w.log.State()
		if l.Server == cluster.ServerPrimary && (h.w.alone.Load() || s.Operation == nil && s.Primary != h.name) {
			err = late.Wrong(fmt.Errorf("the server is still a primary, and must not be: %w", err))
		}
		late.Fatal(h.w.t, fmt.Errorf("%w\n%s", err, h.logTail()))
	}
	return l
}

// waitTrue waits until a boolean query returns true on the server.
func (h *host) waitTrue(sql string) {
	h.w.t.Helper()
	await.Until(h.w.t, h.name+": "+sql, func(ctx context.Context) error { return h.isTrue(ctx, sql) }, paced...)
}

// isTrue returns an error with the end of the server log unless a boolean query returns true.
func (h *host) isTrue(ctx context.Context, sql string) error {
	if v, err := h.server.QueryValue(ctx, "postgres", sql); err != nil || v != "t" {
		return errors.Join(err, fmt.Errorf("the result is %q, want t\n%s", v, h.logTail()))
	}
	return nil
}

func (h *host) logTail() string { return h.server.LogTail(15) }

// waitStreaming waits until the server streams from source with the settings that its agent wrote.
func (h *host) waitStreaming(source string) *cluster.Local {
	h.w.t.Helper()
	l := h.wait("a standby at rest", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerStandby && l.Task == "" && !l.Marker && h.streams(source)
	})
	return l
}

// streams reports whether source has a WAL sender for this server that uses the server's slot. That excludes
// the connection from before the agent took over.
func (h *host) streams(source string) bool {
	v, err := h.w.hosts[source].server.QueryValue(h.w.t.Context(), "postgres", fmt.Sprintf(
		`SELECT count(*) FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
		WHERE r.state = 'streaming' AND r.application_name = '%s' AND s.slot_name = '%s'`, h.name, plan.SlotName(h.name)))
	return err == nil && v == "1"
}

// postmasterOf returns the process ID of the postmaster in dir, or 0 if there is none.
func postmasterOf(t *testing.T, dir string) int {
	t.Helper()
	pid, err := datadir.Postmaster(dir)
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

func (h *host) hasProcesses() bool {
	h.w.t.Helper()
	pids, err := pgproc.In(h.cfg.DataDirectory)
	if err != nil {
		h.w.t.Fatal(err)
	}
	return len(pids) > 0
}

func (w *world) systemID(name string) uint64 {
	var id int64
	if _, err := fmt.Sscan(w.value(name, "SELECT system_identifier FROM pg_control_system()"), &id); err != nil {
		w.t.Fatal(err)
	}
	return uint64(id)
}

func (w *world) value(name, sql string) string {
	w.t.Helper()
	v, err := w.hosts[name].server.QueryValue(w.t.Context(), "postgres", sql)
	if err != nil {
		w.t.Fatal(err)
	}
	return v
}

func (w *world) exec(name, sql string) {
	w.t.Helper()
	if err := w.hosts[name].server.Exec(w.t.Context(), "postgres", sql); err != nil {
		w.t.Fatal(err)
	}
}

// failover runs the phases of a failover as the leader would: barrier, detach, promote and adopt.
func (w *world) failover(to string, standbys ...string) {
	w.t.Helper()
	old := w.log.State().Primary
	s := w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: old})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	for _, name := range append(standbys, to) {
		w.hosts[name].wait("detached", func(l *cluster.Local) bool { return l.Operation == s.Operation.ID && l.Detached })
	}
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: to})
	w.adopt(to)
}

// stopFor runs the first half of a switchover, until the primary has stopped.
func (w *world) stopFor(to string) *cluster.Local {
	w.t.Helper()
	return w.orderStop(to).wait("stopped", func(l *cluster.Local) bool { return l.Stopped })
}

// orderStop advances a switchover to the phase in which the primary has to stop, and returns the primary's
// host.
func (w *world) orderStop(to string) *host {
	w.t.Helper()
	old := w.log.State().Primary
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Switchover, Backend: old, Target: to})
	w.hosts[old].wait("checkpoint written", func(l *cluster.Local) bool { return l.Flushed })
	for _, h := range w.hosts {
		if h.agent != nil && h.agent.Local().Restores {
			h.wait("restore_command suspended", func(l *cluster.Local) bool { return !l.Restores })
		}
	}
	for _, phase := range []cluster.Phase{cluster.PhaseDrain, cluster.PhaseBarrier, cluster.PhaseStop} {
		w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: phase})
	}
	return w.hosts[old]
}

// adopt waits for the promotion and ends the operation.
func (w *world) adopt(to string) {
	w.t.Helper()
	state := w.log.State()
	l := w.hosts[to].wait("promoted", func(l *cluster.Local) bool { return l.Operation == state.Operation.ID && l.Promoted })
	if l.Timeline != state.Timeline+1+w.skipped || len(l.History) == 0 || l.History[len(l.History)-1].Timeline != state.Timeline {
		w.t.Fatalf("promoted: timeline %d, history %v", l.Timeline, l.History)
	}
	w.do(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: to, Timeline: l.Timeline, SystemID: l.SystemID, History: l.History})
}

func TestRefusesRoot(t *testing.T) {
	for _, uid := range []int{0, 1000} {
		_, err := newAsUser(uid, Config{}, Deps{Registerer: prometheus.NewRegistry(), Logger: slog.Default()})
		if err == nil || strings.Contains(err.Error(), "not as root") != (uid == 0) {
			t.Errorf("user %d with an empty configuration: %v", uid, err)
		}
	}
}

// TestFailover kills the primary. It checks that one standby is detached and promoted, that the other standby
// follows it, and that the old primary rejoins with its own configuration.
func TestFailover(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 2})
	for _, name := range []string{"h2", "h3"} {
		w.hosts[name].waitStreaming("h1")
	}
	w.exec("h1", "CREATE TABLE kept AS SELECT 1 AS n")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The promotion has to resume this paused replay.
	w.exec("h2", "SELECT pg_wal_replay_pause()")
	if err := w.hosts["h1"].server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.hosts["h1"].wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped && !l.Clean })
	w.failover("h2", "h3")
	if got := w.value("h2", "SELECT count(*) FROM kept"); got != "1" {
		t.Errorf("%s rows on the new primary", got)
	}
	w.hosts["h3"].waitStreaming("h2")
	w.hosts["h1"].waitStreaming("h2")
	w.hosts["h2"].waitTrue("SELECT count(*) = 2 FROM pg_replication_slots WHERE active AND slot_name IN ('pgproxy_h1', 'pgproxy_h3')")
	if got := w.value("h1", "SHOW port"); got != fmt.Sprint(w.hosts["h1"].server.Port) {
		t.Errorf("the rewound server has the port %s, of its source", got)
	}
}
