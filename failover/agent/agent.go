package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	inspectInterval = time.Second
	// While an operation is under way the leader waits for what is seen, most of all
	// for the target of a switchover to receive the last of the log.
	inspectIntervalInOperation = 200 * time.Millisecond
	inspectIntervalAsTarget    = 50 * time.Millisecond
	// quietWait is for how long a standby with an empty primary_conninfo must have been
	// without a walreceiver before it counts as detached. Its startup process may have
	// asked for one just before it read the new setting.
	receiverGracePeriod = 50 * time.Millisecond
	// upkeepEvery is how often slots and what is remembered are brought up to date.
	housekeepingInterval = 5 * time.Second
	// idleLook is for how long a standby must not have streamed before its source is
	// asked whether it still has the log.
	walCheckDelay = 5 * time.Second
)

// Agent controls the server of this host. Methods may be called by anybody at any
// time.
type Agent struct {
	cfg       Config
	deps      Deps
	log       *slog.Logger
	metrics   *metrics
	files     files
	disk      diskProbe
	localConn persistentConn // of inspections
	archive   archiveKeeper

	password atomic.Pointer[string] // of agent.replication.user; "" where none is asked for, never nil
	// ownName and keptName are application_names: the one that the server has as a standby without pgproxy, and the one
	// that it streams with because a primary's list of synchronous standbys has it. "": none; ownName is never nil.
	originalName, syncListName atomic.Pointer[string]

	savedLayout           atomic.Pointer[layout] // what the running server has told; never nil
	local                 atomic.Pointer[localReport]
	problems              atomic.Pointer[[]cluster.LocalProblem] // nil: none was looked for
	syncReport            atomic.Pointer[syncReport]             // nil: nobody has looked
	impostors             atomic.Pointer[[]foundImpostor]        // nil before the first look at the WAL senders
	localWALEnd           atomic.Pointer[localWALEnd]            // nil: none was looked for
	inspectRequests       chan chan struct{}                     // an inspection wanted, closed when Local has it
	background            sync.WaitGroup                         // goroutines that outlive a step: checkpoints
	runCtx                context.Context                        // of Run, for them
	stopCause             atomic.Uint32                          // StopCause, as noteStopped writes it down
	restoreCommandMu      sync.Mutex                             // held while restore_command of the running server is changed
	suspendMu             sync.Mutex                             // held while archiving is suspended for a stop
	stopCauseMu           sync.Mutex
	readOnly, remoteApply atomic.Bool // as in cluster.Local; upkeep sets them
	readingFiles          atomic.Bool // an inspection reads the data directory, which may hang
	// inspected is the data directory that the last inspection read.
	inspectedDir atomic.Pointer[string]
	// postmaster is the process that the last look found; 0: none.
	postmasterPID atomic.Int64

	// Of upkeep.
	savedConfigSignature   string   // signature of the configuration that was kept last
	missingPrerequisites   []string // what was missing at lookedAt
	prerequisitesCheckedAt time.Time
	commitLevel            commitLevel
	overrides              overrides
	lastSettingProblems    []cluster.Problem  // the last result of settingProblems
	upPostmaster           int                // the postmaster at the last upkeep, if its backend was up
	unusedSlots            map[string]slotUse // by slot of a primary that nobody uses
	// received are the slots of others that were in use when the last primary was seen, without those that have been since on this server.
	externalSlotsInUse []string
	// unslotted are the same of receivers that have no slot. standbyAt is when this server was last seen as a standby.
	slotlessReceivers []string
	lastStandbyAt     time.Time
	replayProgress    replayProgress // of a standby
	// archiveLate is what was last said of a primary's log that waits for its archive; 0 nothing.
	reportedArchiveDelay time.Duration
	// missed is the log that a rewound server needs next and its source has removed; which postmaster does, and since when.
	missingWAL           cluster.LSN
	missingWALPostmaster int64
	missingWALSince      time.Time
}

// reported is a Local and when it was true.
type localReport struct {
	cluster.Local
	at       time.Time
	progress *taskProgress // of the step under way; nil none
}

// notes are what a step under way says about itself.
type taskProgress struct {
	mu struct {
		sync.Mutex
		fraction float64
		detail   string
	}
}

func (p *taskProgress) set(fraction float64, detail string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.fraction, p.mu.detail = fraction, detail
}

func (p *taskProgress) get() (float64, string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.fraction, p.mu.detail
}

// New returns an Agent. It opens nothing.
func New(cfg Config, deps Deps) (*Agent, error) {
	if os.Geteuid() == 0 {
		return nil, errors.New("an agent must run as the operating system's user of the PostgreSQL server, mostly postgres, and not as root: the server refuses root, and so do its programs")
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	m, err := newMetrics(deps.Registerer)
	if err != nil {
		return nil, err
	}
	a := &Agent{
		cfg: cfg, deps: deps, log: deps.Logger.With("backend", deps.Backend), metrics: m,
		files: files{dir: filepath.Join(deps.DataDir, "agent")}, inspectRequests: make(chan chan struct{}),
	}
	a.disk.path, a.localConn.open, a.archive.a = a.dataDir, a.openLocalConn, a
	a.inspectedDir.Store(new(string))
	a.password.Store(&deps.Password)
	a.originalName.Store(new(string))
	a.savedLayout.Store(&layout{})
	a.local.Store(&localReport{Local: cluster.Local{Backend: deps.Backend}, at: time.Now()})
	return a, nil
}

// dataDir returns the data directory without links in its path: that is what its
// processes have as their own, and what can be renamed.
func (a *Agent) dataDir() string { return resolve(a.cfg.DataDirectory) }

// Local returns what the leader is to be told.
func (a *Agent) Local() *cluster.Local {
	r := a.local.Load()
	l := r.Local
	l.Age = time.Since(r.at)
	l.DiskHangs, l.WriteHangs, l.Storage, l.RemoteApply = a.disk.hangs(), a.disk.writeHangs(), a.disk.writeError(), a.remoteApply.Load()
	if l.Server == cluster.ServerPrimary {
		l.WALStalled, l.ReadOnly = a.disk.walStalled(), a.readOnly.Load()
	}
	dir, pid := *a.inspectedDir.Load(), int(a.postmasterPID.Load()) // the file system may hang
	if l.Processes = a.localConn.processEvidence(dir, pid); l.Postmaster == cluster.PostmasterRunning && killed(dir, pid) {
		l.Postmaster = cluster.PostmasterKilled // the next look will say more
	}
	if r.progress != nil {
		l.Progress, l.Detail = r.progress.get()
	}
	if found := a.problems.Load(); found != nil {
		switch l.Server {
		case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerUnknown, cluster.ServerHung: // what nobody can look at is not over
			l.Problems = *found
		case cluster.ServerMissing, cluster.ServerStopped, cluster.ServerStarting, cluster.ServerBusy:
		}
	}
	a.addGuarantee(&l)
	l.WALDirectory = a.savedLayout.Load().WALDirectory
	a.addImpostors(&l)
	a.archive.report(&l)
	return &l
}

// SuspectsWrites reports whether the agent has seen something that may keep its server from writing.
func (a *Agent) SuspectsWrites() bool {
	return a.disk.writeError() != "" || a.local.Load().DiskSlow || a.readOnly.Load()
}

// Inspect inspects the server now and returns the result.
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

// UsePassword replaces the password of agent.replication.user, for connections that are made later. The servers and
// their programs read it from the agent's files. There must have been one.
func (a *Agent) UsePassword(password string) error {
	if err := a.files.prepare(a.cfg.Replication.User, password); err != nil {
		return err
	}
	a.password.Store(&password)
	return nil
}

// Run controls the server until ctx ends. It does not stop the server.
func (a *Agent) Run(ctx context.Context) error {
	if err := a.initialize(); err != nil {
		return err
	}
	a.runCtx, a.localConn.runCtx = ctx, ctx
	defer a.localConn.shutdown()
	defer a.background.Wait()
	a.background.Go(func() { a.keepGuarantee(ctx) })
	a.background.Go(func() { a.archive.run(ctx) })
	l := newLoop(a)
	return l.run(ctx)
}

// begin makes the agent's files and ends what a killed one has left.
func (a *Agent) initialize() error {
	if err := a.files.prepare(a.cfg.Replication.User, *a.password.Load()); err != nil {
		return err
	}
	a.prerequisitesCheckedAt = time.Now().Add(-prerequisitesInterval / 2) // a standby that is taken over gets its slot first
	known, err := a.files.layout()
	if err != nil {
		return err
	}
	a.savedLayout.Store(&known)
	if err := a.readNames(&known); err != nil {
		return err
	}
	a.archive.load()
	if err := a.resumeRebuild(); err != nil { // its disk may be away, or read-only: no reason to end pgproxy
		a.log.Warn("an interrupted rebuild is neither finished nor taken back yet", "err", err)
	}
	return nil
}

// askCheckpoint makes a checkpoint in the background.
func (a *Agent) startCheckpoint() {
	a.background.Add(1)
	go func() {
		defer a.background.Done()
		if err := a.checkpoint(a.runCtx); err != nil && a.runCtx.Err() == nil {
			a.log.Warn("checkpoint after the promotion", "err", err)
		}
	}()
}

// confirmSoon is confirm for what must not be lost because there is no leader: it waits for one.
func (a *Agent) awaitConfirmation(ctx context.Context, t *task) error {
	for {
		err := a.confirm(ctx, t)
		if err == nil && a.deps.State().Operation != nil { // what the old server has may be needed
			err = errors.New("the primary is being changed")
		}
		if err == nil || errors.Is(err, errStateChanged) {
			return err
		}
		t.progress.set(1, err.Error())
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(inspectInterval):
		}
	}
}

// upkeep brings the slots and what is remembered of the running server up to date,
// and asks the source of a standby that does not stream whether it still can. One that has yet to replay log of its own asks for
// none, for hours with recovery_min_apply_delay, or while a query or an operator holds it. slotsOnly: a step has the rest.
func (a *Agent) housekeeping(ctx context.Context, s inspection, notStreaming time.Time, slotsOnly bool) (walRemoved bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*housekeepingInterval)
	defer cancel()
	state := a.deps.State()
	source := state.Backend(state.Primary)
	if s.State == cluster.ServerStarting && s.files.Marker && a.deps.Managed && source != nil && source.Name != a.deps.Backend {
		return a.waitsForRemovedWAL(ctx, source, state.Timeline)
	}
	if s.State != cluster.ServerPrimary && s.State != cluster.ServerStandby {
		a.unusedSlots = nil // no standby could use a slot
		return false, nil
	}
	if a.deps.Managed {
		err = a.updateSlots(ctx, s)
	}
	if slotsOnly {
		return false, err
	}
	if a.deps.Managed {
		err = errors.Join(err, a.removeOverrides(ctx, s.State == cluster.ServerPrimary))
	}
	if s.State == cluster.ServerPrimary || s.Streaming && s.Timeline == state.Timeline {
		err = errors.Join(err, a.reenableRestore(ctx))
	}
	err = errors.Join(err, a.saveLayout(s), forgetOwnOptions(a.dataDir()))
	if state.Primary != "" && time.Since(a.prerequisitesCheckedAt) >= prerequisitesInterval {
		a.logMissingPrerequisites(ctx)
	}
	err = errors.Join(err, a.findProblems(ctx, &s))
	if a.deps.Managed && s.Streaming && source != nil && s.Follows == source.Name {
		err = errors.Join(err, a.dropStaleSlots(ctx, source))
	}
	if o := a.deps.Observations()[state.Primary]; a.deps.Managed && o.Ready && o.Role == cluster.RolePrimary {
		err = errors.Join(err, a.matchSyncList(o.SyncNames))
	}
	if a.deps.Managed && source != nil && s.Follows == source.Name && s.waitsForWAL && !notStreaming.IsZero() && time.Since(notStreaming) >= walCheckDelay {
		gone, checkErr := a.walRemovedOn(ctx, source, s.End, s.Timeline, s.layout.Segment)
		if gone && exists(a.files.restoreCommandFile()) { // its archive may have it
			return false, errors.Join(err, a.reenableRestore(ctx))
		}
		return gone, errors.Join(err, checkErr)
	}
	return false, err
}

// saveLayout saves what is needed when the server does not run.
func (a *Agent) saveLayout(s inspection) error {
	dir := a.dataDir()
	l := s.layout
	l.StandbyName = *a.originalName.Load()
	if (View{Backend: a.deps.Backend, State: a.deps.State(), Server: s.Server, PrimaryOf: a.savedLayout.Load().PrimaryOf}).isPrimary() {
		l.PrimaryOf = s.Timeline
	}
	l.Startup = a.hostStartup(s.pid, a.savedLayout.Load().Startup)
	wal := filepath.Join(dir, "pg_wal")
	if target := resolve(wal); target != wal {
		l.WALDirectory = target
	}
	links, err := os.ReadDir(filepath.Join(dir, "pg_tblspc"))
	if err != nil {
		return fmt.Errorf("look at tablespaces: %w", err)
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
		return nil // its configuration may be its source's
	}
	if sig := configSignature(dir); sig != a.savedConfigSignature {
		if err := a.files.saveConfiguration(dir, &l); err != nil {
			return err
		}
		a.savedConfigSignature = sig
	}
	if !l.hasConfigFiles(dir) {
		return nil // it is being deleted, and its links may be gone, too
	}
	a.savedLayout.Store(&l)
	return a.files.setLayout(l)
}

// locals returns what the agents have last told the leader, by backend. It is empty while there is no leader.
func (a *Agent) agentReports(ctx context.Context) map[string]*cluster.Local {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	reports, _ := a.deps.Reports(ctx)
	all := make(map[string]*cluster.Local)
	for _, r := range reports {
		if r.Local != nil {
			all[r.Local.Backend] = r.Local
		}
	}
	return all
}
