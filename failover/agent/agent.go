package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/archive"
	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/check"
	"github.com/pgproxy/pgproxy/failover/agent/internal/commits"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/logical"
	"github.com/pgproxy/pgproxy/failover/agent/internal/orphans"
	"github.com/pgproxy/pgproxy/failover/agent/internal/settings"
	"github.com/pgproxy/pgproxy/failover/agent/internal/stream"
	"github.com/pgproxy/pgproxy/failover/agent/internal/synchronous"
	"github.com/pgproxy/pgproxy/failover/agent/internal/timelines"
	"github.com/pgproxy/pgproxy/failover/agent/internal/update"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	inspectInterval = time.Second
	// Inspections are more frequent during a failover or switchover, because the leader waits for their
	// results. They are most frequent on the target of a switchover while it receives the last WAL of the old
	// primary.
	inspectIntervalInOperation = 200 * time.Millisecond
	inspectIntervalAsTarget    = 50 * time.Millisecond
	// receiverGracePeriod is how long a standby with an empty primary_conninfo must run without a WAL
	// receiver before it counts as detached. Its startup process may have requested a WAL receiver just
	// before it read the new setting.
	receiverGracePeriod = 50 * time.Millisecond
	// housekeepingInterval is how often the agent updates the replication slots and saves the server's paths
	// and settings.
	housekeepingInterval = 5 * time.Second
	// walCheckDelay is how long a standby must go without streaming before the agent checks whether the
	// primary still has the WAL that the standby needs.
	walCheckDelay = 5 * time.Second
)

// Agent manages the PostgreSQL server on this host. Its exported methods are safe for concurrent use.
type Agent struct {
	cfg     Config
	deps    Deps
	log     *slog.Logger
	metrics *metrics
	files   files
	disk    diskProbe
	server  *local.Server

	// These keepers get only the server and the functions that they declare (keepers.go).
	archive     *archive.Keeper
	shared      *settings.Keeper
	logical     *logical.Keeper
	synchronous *synchronous.Keeper
	timelines   *timelines.Keeper
	stream      *stream.Keeper
	orphans     orphans.Keeper
	update      *update.Keeper
	commits     *commits.Keeper
	readiness   *check.Keeper
	work        *workWatch

	// These topics belong to the loop and its steps. Each owns its fields, and points back to the Agent.
	slots      slotKeeper
	problems   problemFinder
	comparer   walComparer
	extensions extensionChecker
	unlogged   unloggedWatch
	upgrade    upgradeKeeper
	restorer   restorer

	checkMember func(context.Context) []cluster.Defect // see AlsoCheck; may be nil

	checkpoints checkpointSeries
	// checkpointRequests carries the requests of Checkpoints to the main loop, which replies with the series.
	checkpointRequests chan chan *checkpointRun

	stallTimeout time.Duration // replaces plan.ReplayStallTimeout and commandStallTimeout; only tests set it

	restoreCommand *autoconf.Override // empties or filters restore_command
	slotLimit      *autoconf.Override // lowers max_slot_wal_keep_size; see limitCopies
	endCommand     *autoconf.Override // wraps recovery_end_command
	// restoreCommandMu keeps the housekeeping from putting one of these commands back just as a step relies on its override.
	restoreCommandMu sync.Mutex

	// password is the password of agent.replication.user, or "" if the role needs none. The pointer is never
	// nil.
	password atomic.Pointer[string]
	// originalName is the application_name that the server used as a standby before pgproxy managed it. The
	// pointer is never nil.
	//
	// syncListName is an application_name that the server streams with in order to match the primary's
	// synchronous_standby_names. Either name is "" if there is none.
	originalName, syncListName atomic.Pointer[string]

	local atomic.Pointer[localReport]
	// localWALEnd is the end of the WAL that a standby has on disk. It is nil until findWALEnd has determined
	// that position.
	localWALEnd atomic.Pointer[localWALEnd]
	// inspectRequests carries the requests of Inspect to the main loop. Each request is a channel, which the
	// loop closes once it has published the result of a new inspection.
	inspectRequests chan chan struct{}
	background      sync.WaitGroup  // background goroutines that Run waits for, such as checkpoints
	runCtx          context.Context // context of Run, for the background goroutines
	// stopCause holds a StopCause, the reason why the server is not running. saveStopCause writes it to disk.
	stopCause    atomic.Uint32
	stopCauseMu  sync.Mutex
	readingFiles atomic.Bool // true while an inspection reads the data directory, which may hang
	// inspectedDir is the data directory that the last inspection read.
	inspectedDir atomic.Pointer[string]
	// postmasterPID is the process ID of the postmaster that the last inspection found, or 0 if it found
	// none.
	postmasterPID atomic.Int64

	// Only the housekeeping goroutine uses the fields below.
	// savedConfigSignature holds the names, sizes and modification times of the configuration files when they
	// were last saved.
	savedConfigSignature string
	// upPostmaster is the postmaster's process ID at the last housekeeping run, or 0 if the backend was not
	// up.
	upPostmaster int
	missingWAL   missingWALWait

	certificates certfile.Watch // faults of the other servers' certificates, by backend
}

// localReport is the agent's report on its server, with the time of the inspection that it is based on.
type localReport struct {
	cluster.Local
	at       time.Time
	progress *taskProgress // progress of the running step; nil if no step is running
}

// taskProgress is the progress that a running step reports. It is safe for concurrent use.
type taskProgress struct {
	mu struct {
		sync.Mutex
		task     string // takes the place of the action's name unless it is ""
		fraction float64
		detail   string
	}
}

func (p *taskProgress) set(fraction float64, detail string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.fraction, p.mu.detail = fraction, detail
}

func (p *taskProgress) setTask(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.task = name
}

func (p *taskProgress) task() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.task
}

func (p *taskProgress) get() (float64, string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.fraction, p.mu.detail
}

// New returns an Agent. It opens no files or connections.
func New(cfg Config, deps Deps) (*Agent, error) { return newAsUser(os.Geteuid(), cfg, deps) }

func newAsUser(uid int, cfg Config, deps Deps) (*Agent, error) {
	if uid == 0 {
		return nil, errors.New("the agent must run as the operating system user of the PostgreSQL server (usually postgres), not as root: PostgreSQL refuses to run as root")
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	m, err := newMetrics(deps.Registerer)
	if err != nil {
		return nil, err
	}
	a := assemble(cfg, deps, filepath.Join(deps.DataDir, "agent"))
	a.metrics = m
	return a, nil
}

// assemble connects the parts of an Agent. dir is the directory of its own files, or "" if it has none, as in Missing.
func assemble(cfg Config, deps Deps, dir string) *Agent {
	log := cmp.Or(deps.Logger, slog.New(slog.DiscardHandler)).With("backend", deps.Backend)
	a := &Agent{cfg: cfg, deps: deps, log: log, files: files{dir: dir}, inspectRequests: make(chan chan struct{})}
	a.server = local.New(local.Config{
		Backend: deps.Backend, Paths: cfg.Paths(), StateDir: dir, Connect: cfg.Connect, LogFile: cfg.LogFile,
		StartCommand: cfg.StartCommand, StopCommand: cfg.StopCommand, Timeout: cfg.Timeout, StopTimeout: cfg.StopTimeout,
		OnDRBD: deps.Disk != nil, BeforeStart: a.beforeServing,
		Disconnected: func() { a.background.Go(func() { a.Inspect(a.runCtx) }) },
	}, log)
	a.disk.path, a.disk.segment = a.server.DataDir, func() uint64 { return a.server.Layout().Segment }
	a.addKeepers()
	a.work, a.checkpointRequests = newWorkWatch(a.server), make(chan chan *checkpointRun)
	a.slots.a, a.problems.a, a.extensions.a, a.upgrade.a, a.restorer.a = a, a, a, a, a
	a.comparer.a, a.comparer.inspected = a, make(chan struct{}, 1)
	a.upgrade.archiving = a.server.AutoConf.NewOverride(a.upgrade.path(pgupgrade.ArchivingRecord), archive.Off.Names()...)
	a.restoreCommand = a.server.AutoConf.NewOverride(a.files.path("restore_command.json"), noRestoreCommand.Names()...)
	a.slotLimit = a.server.AutoConf.NewOverride(a.files.path(slotLimitSetting+".json"), slotLimitSetting)
	a.endCommand = a.server.AutoConf.NewOverride(a.files.path(endCommand+".json"), endCommand)
	a.inspectedDir.Store(new(string))
	a.password.Store(&deps.Password)
	a.originalName.Store(new(string))
	a.local.Store(&localReport{Local: cluster.Local{Backend: deps.Backend}, at: time.Now()})
	return a
}

// Local returns the agent's current report for the leader.
func (a *Agent) Local() *cluster.Local {
	r := a.local.Load()
	l := r.Local
	l.Age = time.Since(r.at)
	l.DiskHangs, l.WriteHangs, l.Storage = a.disk.hangs(), a.disk.writeHangs(), a.disk.writeError()
	l.RecentlyFull = a.disk.recentlyFull()
	if l.Server == cluster.ServerPrimary {
		l.WALStalled = a.disk.walStalled()
	}
	// Use the cached path, because resolving it may hang on the file system.
	dir, pid := *a.inspectedDir.Load(), int(a.postmasterPID.Load())
	if l.Processes = a.server.Conn.ProcessEvidence(dir, pid); l.Postmaster == cluster.PostmasterRunning && datadir.Killed(dir, pid) {
		// Report the postmaster's death right away. The rest of the report is updated by the next inspection.
		l.Postmaster = cluster.PostmasterKilled
	}
	if r.progress != nil {
		l.Task = cmp.Or(r.progress.task(), l.Task)
		l.Progress, l.Detail = r.progress.get()
	}
	// A comparison that hangs on the disk must not keep the members from getting leases.
	l.Comparison = a.comparer.current()
	l.Comparison.Pending = l.Comparison.Pending && l.Server != cluster.ServerHung
	a.work.report(&l)
	a.problems.report(&l)
	a.readiness.Report(&l)
	a.synchronous.Report(&l)
	if l.Server == cluster.ServerPrimary {
		l.WALGivenUp, l.VacuumHeld = a.slots.givenUp(), *cmp.Or(a.slots.vacuumHeld.Load(), new([]cluster.VacuumHold))
	}
	l.WALDirectory = a.server.Layout().WALDirectory
	a.archive.Report(&l)
	a.timelines.Report(&l)
	a.upgrade.report(&l)
	a.restorer.report(&l)
	a.update.Report(&l)
	a.commits.Report(&l)
	l.Shared = a.shared.Report()
	if l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby {
		l.Logical = a.logical.Report()
	}
	return &l
}

// SuspectsWrites reports whether the agent has observed a condition that may prevent its server from writing.
func (a *Agent) SuspectsWrites() bool {
	return a.disk.writeError() != "" || a.local.Load().DiskSlow || a.problems.readOnly.Load()
}

// Inspect inspects the server immediately and returns the updated report.
func (a *Agent) Inspect(ctx context.Context) *cluster.Local {
	done := make(chan struct{})
	select {
	case a.inspectRequests <- done:
		select {
		case <-done:
		case <-ctx.Done():
		}
	case <-ctx.Done():
	}
	return a.Local()
}

// UsePassword replaces the password of agent.replication.user for future connections. It also rewrites the
// password file that the server and PostgreSQL's tools read. The agent must have been created with a
// password.
func (a *Agent) UsePassword(password string) error {
	if err := a.files.prepare(a.cfg.Replication.User, password); err != nil {
		return err
	}
	a.password.Store(&password)
	return nil
}

// Run manages the server until ctx ends. It leaves the server running.
func (a *Agent) Run(ctx context.Context) error {
	if err := a.initialize(); err != nil {
		return err
	}
	a.runCtx = ctx
	a.server.Conn.Allow(ctx)
	defer a.server.Conn.Shutdown()
	defer a.background.Wait()
	a.background.Go(func() { a.synchronous.Run(ctx) })
	a.background.Go(func() { a.archive.Run(ctx) })
	a.background.Go(func() { a.comparer.run(ctx) })
	a.background.Go(func() { a.extensions.run(ctx) })
	a.background.Go(func() { a.shared.Run(ctx) })
	a.background.Go(func() { a.logical.Run(ctx) })
	a.background.Go(func() { a.upgrade.run(ctx) })
	a.background.Go(func() { a.work.run(ctx) })
	a.background.Go(func() { a.update.Run(ctx) })
	if a.deps.Managed {
		a.background.Go(func() { a.stream.Run(ctx) })
		a.background.Go(func() { a.commits.Run(ctx) })
		a.background.Go(func() { a.readiness.Run(ctx) })
		a.background.Go(func() { a.orphans.Run(ctx, a.server.Conn, a.log) })
		a.timelines.Load()
		a.background.Go(func() { a.timelines.Run(ctx) })
	}
	l := newLoop(a)
	return l.run(ctx)
}

// initialize creates or loads the agent's files, and cleans up after a rebuild that was interrupted when
// pgproxy was killed.
func (a *Agent) initialize() error {
	if err := a.files.prepare(a.cfg.Replication.User, *a.password.Load()); err != nil {
		return err
	}
	if err := a.upgrade.load(); err != nil {
		return err
	}
	if err := a.server.LoadLayout(); err != nil {
		return err
	}
	if err := a.readNames(a.server.Layout()); err != nil {
		return err
	}
	a.archive.Load()
	a.shared.Load()
	// Only log a failure here. The server's disk may be unmounted or read-only, and pgproxy must start
	// anyway.
	if err := a.resumeRebuild(); err != nil {
		a.log.Warn("could not finish or roll back an interrupted rebuild; it will be retried", "err", err)
	}
	return nil
}

// startCheckpoint runs a checkpoint in the background.
func (a *Agent) startCheckpoint() {
	a.background.Add(1)
	go func() {
		defer a.background.Done()
		if err := a.checkpoint(a.runCtx); err != nil && a.runCtx.Err() == nil {
			a.log.Warn("could not run a checkpoint", "err", err)
		}
	}()
}

// awaitConfirmation waits until the leader confirms that task t is still wanted and no failover or switchover
// is in progress. It gives up if the cluster state no longer calls for the task, or if ctx ends. Steps use it
// when they must not discard finished work just because there is no leader at the moment.
func (a *Agent) awaitConfirmation(ctx context.Context, t *task) error {
	for {
		err := a.confirm(ctx, t)
		// Wait for a failover or switchover to end, because it may need the data that this task would
		// replace.
		if err == nil && a.deps.State().Operation != nil {
			err = errors.New("a failover or switchover is in progress")
		}
		if err == nil || errors.Is(err, errStateChanged) {
			return err
		}
		t.progress.set(1, err.Error())
		if !sleep.For(ctx, inspectInterval) {
			return ctx.Err()
		}
	}
}

// housekeeping does the periodic maintenance of the running server. It updates the replication slots, saves
// the server's paths and settings, and detects problems. slotsOnly limits it to the slots, and is set while a
// step is running.
//
// walRemoved is true if the primary has removed WAL that this standby needs. For a rewound server that is
// still starting, waitsForRemovedWAL decides that. A standby that accepts connections is checked once it has
// gone walCheckDelay without streaming, counted from notStreaming. The check is skipped while the standby has
// local WAL left to replay. Such a standby may request no WAL for hours, because of recovery_min_apply_delay,
// a conflicting query, or a pause by an operator.
func (a *Agent) housekeeping(ctx context.Context, s inspection, notStreaming time.Time, slotsOnly bool) (walRemoved bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*housekeepingInterval)
	defer cancel()
	state := a.deps.State()
	source := state.Backend(state.Primary)
	if s.State == cluster.ServerStarting && s.files.Marker && a.deps.Managed && source != nil && source.Name != a.deps.Backend {
		return a.waitsForRemovedWAL(ctx, source, state.Timeline)
	}
	if s.State != cluster.ServerPrimary && s.State != cluster.ServerStandby {
		// The server accepts no connections, so restart the measurement of how long each slot has been
		// unused.
		a.slots.unused = nil
		return false, nil
	}
	if a.deps.Managed {
		err = a.slots.update(ctx, s)
	}
	if slotsOnly {
		return false, err
	}
	if a.deps.Managed {
		a.problems.testLogin(ctx, state)
		err = errors.Join(err, a.removeOverrides(ctx, s.State == cluster.ServerPrimary), a.unguardEndCommand(ctx))
	}
	if s.State == cluster.ServerPrimary || s.Streaming && s.Timeline == state.Timeline || !a.restoreCommand.Active() {
		err = errors.Join(err, a.reenableRestore(ctx, &s))
	}
	err = errors.Join(err, a.saveLayout(s), local.ForgetOwnOptions(a.server.DataDir()))
	err = errors.Join(err, a.problems.find(ctx, &s))
	if a.deps.Managed && s.Streaming && source != nil && s.Follows == source.Name {
		err = errors.Join(err, a.logical.DropStale(ctx, source))
	}
	if o := a.deps.Observations()[state.Primary]; a.deps.Managed && o.Ready && o.Role == cluster.RolePrimary {
		err = errors.Join(err, a.matchSyncList(o.SyncNames))
	}
	if a.deps.Managed && source != nil && s.Follows == source.Name && s.waitsForWAL && !notStreaming.IsZero() && time.Since(notStreaming) >= walCheckDelay {
		gone, checkErr := a.walRemovedOn(ctx, source, s.End, s.Timeline, s.layout.Segment)
		// The agent has disabled restore_command, but the archive may still have the WAL. Enable the command
		// again before declaring the WAL lost.
		if gone && a.restoreEmptied() {
			return false, errors.Join(err, a.reenableRestore(ctx, &s))
		}
		return gone, errors.Join(err, checkErr)
	}
	return false, err
}

// saveLayout saves the paths, settings and configuration files that the agent needs when the server is not
// running.
func (a *Agent) saveLayout(s inspection) error {
	dir := a.server.DataDir()
	l := s.layout
	l.StandbyName = *a.originalName.Load()
	if (plan.View{Backend: a.deps.Backend, State: a.deps.State(), Server: s.Server, PrimaryOf: a.server.Layout().PrimaryOf}).IsPrimary() {
		l.PrimaryOf = s.Timeline
	}
	l.Startup = a.hostStartup(s.pid, a.server.Layout().Startup)
	wal := filepath.Join(dir, "pg_wal")
	if target := disk.Resolve(wal); target != wal {
		l.WALDirectory = target
	}
	links, err := os.ReadDir(filepath.Join(dir, "pg_tblspc"))
	if err != nil {
		return fmt.Errorf("list tablespaces: %w", err)
	}
	for _, e := range links {
		if target, err := os.Readlink(filepath.Join(dir, "pg_tblspc", e.Name())); err == nil {
			if l.Tablespaces == nil {
				l.Tablespaces = make(map[string]string)
			}
			l.Tablespaces[e.Name()] = target
		}
	}
	if a.files.marked(dir) {
		// Save nothing during a rewind or rebuild, because the configuration files may have been copied from
		// another server.
		return nil
	}
	if sig := configSignature(dir); sig != a.savedConfigSignature {
		if err := a.files.saveConfiguration(dir, &l); err != nil {
			return err
		}
		a.savedConfigSignature = sig
	}
	if !l.HasConfigFiles(dir) {
		// Missing configuration files suggest that the data directory is being deleted. Its symbolic links
		// may be gone too, so keep the paths that were saved earlier.
		return nil
	}
	a.server.UseLayout(&l)
	return errors.Join(a.server.SaveLayout(l), a.server.RecordVolumes())
}

// hostStartup returns the environment and options with which the agent should start the server in the future.
// It reads them from the running postmaster pid. That server may have been started only for maintenance, so a
// previously saved value, known, is replaced only if the backend was up with this postmaster at two
// consecutive calls.
func (a *Agent) hostStartup(pid int, known *local.Startup) *local.Startup {
	b, before := a.deps.State().Backend(a.deps.Backend), a.upPostmaster
	if a.upPostmaster = 0; b != nil && b.Status == cluster.StatusUp {
		a.upPostmaster = pid
	}
	if known != nil && (a.upPostmaster != pid || before != pid) {
		return known
	}
	return local.ReadStartup(pid, known, a.files.passfile())
}
