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
	lookEvery = time.Second
	// While an operation is under way the leader waits for what is seen, most of all
	// for the target of a switchover to receive the last of the log.
	lookInOperation = 200 * time.Millisecond
	lookAsTarget    = 50 * time.Millisecond
	// quietWait is for how long a standby with an empty primary_conninfo must have been
	// without a walreceiver before it counts as detached. Its startup process may have
	// asked for one just before it read the new setting.
	quietWait = 50 * time.Millisecond
	// upkeepEvery is how often slots and what is remembered are brought up to date.
	upkeepEvery = 5 * time.Second
	// idleLook is for how long a standby must not have streamed before its source is
	// asked whether it still has the log.
	idleLook = 5 * time.Second
)

// Agent controls the server of this host. Methods may be called by anybody at any
// time.
type Agent struct {
	cfg     Config
	deps    Deps
	log     *slog.Logger
	metrics *metrics
	files   files
	disk    disk
	session session // of inspections
	archive archiveKeeper

	password atomic.Pointer[string] // of agent.replication.user; "" where none is asked for, never nil
	// ownName and keptName are application_names: the one that the server has as a standby without pgproxy, and the one
	// that it streams with because a primary's list of synchronous standbys has it. "": none; ownName is never nil.
	ownName, keptName atomic.Pointer[string]

	known                 atomic.Pointer[layout] // what the running server has told; never nil
	local                 atomic.Pointer[reported]
	problems              atomic.Pointer[[]cluster.LocalProblem] // nil: none was looked for
	guaranteed            atomic.Pointer[guaranteed]             // nil: nobody has looked
	impostors             atomic.Pointer[[]foundImpostor]        // nil before the first look at the WAL senders
	localLog              atomic.Pointer[localLog]               // nil: none was looked for
	wanted                chan chan struct{}                     // an inspection wanted, closed when Local has it
	extras                sync.WaitGroup                         // goroutines that outlive a step: checkpoints
	base                  context.Context                        // of Run, for them
	stopped               atomic.Uint32                          // StopCause, as noteStopped writes it down
	restoreSetting        sync.Mutex                             // held while restore_command of the running server is changed
	suspending            sync.Mutex                             // held while archiving is suspended for a stop
	noting                sync.Mutex
	readOnly, remoteApply atomic.Bool // as in cluster.Local; upkeep sets them
	readingFiles          atomic.Bool // an inspection reads the data directory, which may hang
	// inspected is the data directory that the last inspection read.
	inspected atomic.Pointer[string]
	// postmaster is the process that the last look found; 0: none.
	postmaster atomic.Int64

	// Of upkeep.
	keptAs        string   // signature of the configuration that was kept last
	lacked        []string // what was missing at lookedAt
	lookedAt      time.Time
	commitLevel   commitLevel
	overrides     overrides
	settingsFound []cluster.Problem  // the last result of settingProblems
	upPostmaster  int                // the postmaster at the last upkeep, if its backend was up
	unused        map[string]slotUse // by slot of a primary that nobody uses
	// received are the slots of others that were in use when the last primary was seen, without those that have been since on this server.
	received []string
	// unslotted are the same of receivers that have no slot. standbyAt is when this server was last seen as a standby.
	unslotted []string
	standbyAt time.Time
	replay    replay // of a standby
	// archiveLate is what was last said of a primary's log that waits for its archive; 0 nothing.
	archiveLate time.Duration
	// missed is the log that a rewound server needs next and its source has removed; which postmaster does, and since when.
	missed      cluster.LSN
	missedBy    int64
	missedSince time.Time
}

// reported is a Local and when it was true.
type reported struct {
	cluster.Local
	at   time.Time
	task *notes // of the step under way; nil none
}

// notes are what a step under way says about itself.
type notes struct {
	mu struct {
		sync.Mutex
		share  float64
		detail string
	}
}

func (n *notes) progress(share float64, detail string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.share, n.mu.detail = share, detail
}

func (n *notes) get() (float64, string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.share, n.mu.detail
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
		files: files{dir: filepath.Join(deps.DataDir, "agent")}, wanted: make(chan chan struct{}),
	}
	a.disk.path, a.session.open, a.archive.a = a.dataDir, a.openSession, a
	a.inspected.Store(new(string))
	a.password.Store(&deps.Password)
	a.ownName.Store(new(string))
	a.known.Store(&layout{})
	a.local.Store(&reported{Local: cluster.Local{Backend: deps.Backend}, at: time.Now()})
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
	l.DiskHangs, l.WriteHangs, l.Storage, l.RemoteApply = a.disk.hangs(), a.disk.writeHangs(), a.disk.fault(), a.remoteApply.Load()
	if l.Server == cluster.ServerPrimary {
		l.WALStalled, l.ReadOnly = a.disk.walStalled(), a.readOnly.Load()
	}
	dir, pid := *a.inspected.Load(), int(a.postmaster.Load()) // the file system may hang
	if l.Processes = a.session.evidence(dir, pid); l.Postmaster == cluster.PostmasterRunning && killed(dir, pid) {
		l.Postmaster = cluster.PostmasterKilled // the next look will say more
	}
	if r.task != nil {
		l.Progress, l.Detail = r.task.get()
	}
	if found := a.problems.Load(); found != nil {
		switch l.Server {
		case cluster.ServerPrimary, cluster.ServerStandby, cluster.ServerUnknown, cluster.ServerHung: // what nobody can look at is not over
			l.Problems = *found
		case cluster.ServerMissing, cluster.ServerStopped, cluster.ServerStarting, cluster.ServerBusy:
		}
	}
	a.addGuarantee(&l)
	l.WALDirectory = a.known.Load().WALDirectory
	a.addImpostors(&l)
	a.archive.report(&l)
	return &l
}

// SuspectsWrites reports whether the agent has seen something that may keep its server from writing.
func (a *Agent) SuspectsWrites() bool {
	return a.disk.fault() != "" || a.local.Load().DiskSlow || a.readOnly.Load()
}

// Inspect inspects the server now and returns the result.
func (a *Agent) Inspect(ctx context.Context) *cluster.Local {
	done := make(chan struct{})
	select {
	case a.wanted <- done:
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
	if err := a.begin(); err != nil {
		return err
	}
	a.base, a.session.base = ctx, ctx
	defer a.session.end()
	defer a.extras.Wait()
	a.extras.Go(func() { a.keepGuarantee(ctx) })
	a.extras.Go(func() { a.archive.run(ctx) })
	l := newLoop(a)
	return l.run(ctx)
}

// begin makes the agent's files and ends what a killed one has left.
func (a *Agent) begin() error {
	if err := a.files.prepare(a.cfg.Replication.User, *a.password.Load()); err != nil {
		return err
	}
	a.lookedAt = time.Now().Add(-lacksEvery / 2) // a standby that is taken over gets its slot first
	known, err := a.files.layout()
	if err != nil {
		return err
	}
	a.known.Store(&known)
	if err := a.readNames(&known); err != nil {
		return err
	}
	a.archive.load()
	if err := a.resume(); err != nil { // its disk may be away, or read-only: no reason to end pgproxy
		a.log.Warn("an interrupted rebuild is neither finished nor taken back yet", "err", err)
	}
	return nil
}

// askCheckpoint makes a checkpoint in the background.
func (a *Agent) askCheckpoint() {
	a.extras.Add(1)
	go func() {
		defer a.extras.Done()
		if err := a.checkpoint(a.base); err != nil && a.base.Err() == nil {
			a.log.Warn("checkpoint after the promotion", "err", err)
		}
	}()
}

// confirmSoon is confirm for what must not be lost because there is no leader: it waits for one.
func (a *Agent) confirmSoon(ctx context.Context, t *task) error {
	for {
		err := a.confirm(ctx, t)
		if err == nil && a.deps.State().Operation != nil { // what the old server has may be needed
			err = errors.New("the primary is being changed")
		}
		if err == nil || errors.Is(err, errMoved) {
			return err
		}
		t.notes.progress(1, err.Error())
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lookEvery):
		}
	}
}

// upkeep brings the slots and what is remembered of the running server up to date,
// and asks the source of a standby that does not stream whether it still can. One that has yet to replay log of its own asks for
// none, for hours with recovery_min_apply_delay, or while a query or an operator holds it. slotsOnly: a step has the rest.
func (a *Agent) upkeep(ctx context.Context, s inspection, notStreaming time.Time, slotsOnly bool) (logGone bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*upkeepEvery)
	defer cancel()
	state := a.deps.State()
	source := state.Backend(state.Primary)
	if s.State == cluster.ServerStarting && s.files.Marker && a.deps.Managed && source != nil && source.Name != a.deps.Backend {
		return a.waitsInVain(ctx, source, state.Timeline)
	}
	if s.State != cluster.ServerPrimary && s.State != cluster.ServerStandby {
		a.unused = nil // no standby could use a slot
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
		err = errors.Join(err, a.returnArchive(ctx))
	}
	err = errors.Join(err, a.saveLayout(s), forgetOwnOptions(a.dataDir()))
	if state.Primary != "" && time.Since(a.lookedAt) >= lacksEvery {
		a.logLacks(ctx)
	}
	err = errors.Join(err, a.findProblems(ctx, &s))
	if a.deps.Managed && s.Streaming && source != nil && s.Follows == source.Name {
		err = errors.Join(err, a.dropStaleSlots(ctx, source))
	}
	if o := a.deps.Observations()[state.Primary]; a.deps.Managed && o.Ready && o.Role == cluster.RolePrimary {
		err = errors.Join(err, a.keepNameOf(o.SyncNames))
	}
	if a.deps.Managed && source != nil && s.Follows == source.Name && s.asksForLog && !notStreaming.IsZero() && time.Since(notStreaming) >= idleLook {
		gone, askErr := a.logGone(ctx, source, s.End, s.Timeline, s.layout.Segment)
		if gone && exists(a.files.archiveFile()) { // its archive may have it
			return false, errors.Join(err, a.returnArchive(ctx))
		}
		return gone, errors.Join(err, askErr)
	}
	return false, err
}

// saveLayout saves what is needed when the server does not run.
func (a *Agent) saveLayout(s inspection) error {
	dir := a.dataDir()
	l := s.layout
	l.StandbyName = *a.ownName.Load()
	if (View{Backend: a.deps.Backend, State: a.deps.State(), Server: s.Server, PrimaryOf: a.known.Load().PrimaryOf}).isPrimary() {
		l.PrimaryOf = s.Timeline
	}
	l.Startup = a.hostStartup(s.pid, a.known.Load().Startup)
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
	if sig := signature(dir); sig != a.keptAs {
		if err := a.files.saveConfiguration(dir, &l); err != nil {
			return err
		}
		a.keptAs = sig
	}
	if !l.configured(dir) {
		return nil // it is being deleted, and its links may be gone, too
	}
	a.known.Store(&l)
	return a.files.setLayout(l)
}

// locals returns what the agents have last told the leader, by backend. It is empty while there is no leader.
func (a *Agent) locals(ctx context.Context) map[string]*cluster.Local {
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
