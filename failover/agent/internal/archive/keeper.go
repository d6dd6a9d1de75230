package archive

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

const (
	checkInterval = time.Second
	// handoverInterval replaces checkInterval while an old and a new primary wait for each other's report.
	handoverInterval = 200 * time.Millisecond
	queryTimeout     = 5 * time.Second
)

// These files are in the agent's directory.
const (
	positionFile       = "archive_position.json"
	formerPositionFile = "archive_left.json"
	holeFile           = "archive_hole.json"
	suspendedFile      = "archive_command.json"
)

// Server is the part of local.Server that the archive needs.
type Server interface {
	DataDir() string
	WALDir() string
	StateFile(name string) string
	Layout() *local.Layout
	Connect(ctx context.Context) (query.Session, error)
	ReadControl(ctx context.Context) (datadir.Control, error)
	ArchiveEnvironment() []string
	StopHard(ctx context.Context) error
}

// Deps holds what a Keeper needs. The fields without a comment are those of agent.Deps or local.Server.
type Deps struct {
	Backend  string
	Managed  bool
	OnDRBD   bool   // true if the data directory is on a DRBD disk
	OwnLabel string // label of the base backups that agents take

	Server   Server
	Conn     query.Conn
	AutoConf *autoconf.File
	Log      *slog.Logger

	State     func() *cluster.State
	Changed   func() <-chan struct{}
	Nudge     func()
	Local     func() *cluster.Local                           // returns the result of the last inspection
	Agents    func(context.Context) map[string]*cluster.Local // returns the last report of each agent, by backend name
	Rewinding func() bool                                     // reports whether a rewind or an in-place rebuild has begun
}

// archivePosition records how far the cluster's WAL has been archived, according to this server or to the
// primary's report. Timeline is 0 on a standby that has not received a report yet.
type archivePosition struct {
	SystemID uint64 `json:"system_id"`
	cluster.Archived
	Own bool `json:"own,omitempty"` // true if this server is or was the primary on Timeline
}

// archiveReport is the part of the agent's report that concerns the WAL archive.
type archiveReport struct {
	archived *cluster.Archived
	problems []cluster.LocalProblem
}

// Keeper prevents holes in the WAL archive when the primary changes. Only its own goroutine uses the
// fields that are not atomic.
type Keeper struct {
	deps Deps

	// position records how far the WAL has been archived. It is nil if archive_mode is off or not known yet,
	// or if failover.mode is not managed.
	position atomic.Pointer[archivePosition]
	// formerPosition records the timeline on which this server was last the primary, and where its archiving
	// began. It is set once the WAL that the server left unarchived has been copied out of pg_wal.
	formerPosition atomic.Pointer[archivePosition]
	reported       atomic.Pointer[archiveReport]
	suspended      *autoconf.Override // empties the archive settings
	stopping       sync.Mutex         // held while the server is being stopped with archiving suspended

	// promoted is when the server was first seen as a new primary. It is zero unless the server still has to
	// take over the unarchived WAL of earlier timelines.
	promoted time.Time
	// handingOver is true if this server was recently replaced as the primary and the agent has not yet
	// determined which WAL it left unarchived.
	handingOver bool
	wasPrimary  time.Time // when the server was last seen as the primary
	// switchDue is when a newly promoted primary has to call pg_switch_wal. It is zero if no switch is
	// pending.
	switchDue time.Time
	// failedAt maps the name of a WAL file in KeptDir to the time when archiving it last failed.
	failedAt map[string]time.Time
	// backlogSince is when unarchived WAL files began to wait in KeptDir. It is zero if there are none.
	backlogSince time.Time
	lastError    string // why the WAL files in KeptDir have not been archived yet
}

// New returns a Keeper. Call Load before its other methods.
func New(deps Deps) *Keeper {
	return &Keeper{
		deps: deps, failedAt: make(map[string]time.Time),
		suspended: deps.AutoConf.NewOverride(deps.Server.StateFile(suspendedFile), Off.Names()...),
	}
}

// Load reads the archive positions that pgproxy saved in its previous run. An unreadable file counts as
// missing.
func (k *Keeper) Load() {
	position, _ := disk.ReadJSON[archivePosition](k.deps.Server.StateFile(positionFile))
	left, _ := disk.ReadJSON[archivePosition](k.deps.Server.StateFile(formerPositionFile))
	k.position.Store(position)
	k.formerPosition.Store(left)
}

// Run maintains the archive until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	for lastLogged := ""; ; {
		changed := k.deps.Changed()
		err := k.check(ctx)
		if text := fmt.Sprint(err); text != lastLogged && ctx.Err() == nil {
			if lastLogged = text; err != nil {
				k.deps.Log.Warn("could not check or complete the WAL archive", "err", err)
			}
		}
		wait := checkInterval
		if !k.promoted.IsZero() || k.handingOver {
			wait = handoverInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// check performs the archive work that is due and updates the report.
func (k *Keeper) check(ctx context.Context) error {
	l, state, known := *k.deps.Local(), k.deps.State(), k.deps.Server.Layout()
	// Skip the check if the server or its disk hangs, because reading a file might block.
	if state.Primary == "" || known.Segment == 0 || l.Server == cluster.ServerHung || l.DiskSlow || state.Passive(l.Backend) {
		return nil
	}
	primary := l.Server == cluster.ServerPrimary && state.Primary == l.Backend && l.Timeline == state.Timeline
	// The cluster state names this server as the primary, but it is not running as one, for example because
	// it is fenced. Do nothing, because it is not yet known whether its timeline has forked.
	if !primary && state.Primary == l.Backend {
		return nil
	}
	v := view{state: state, segmentSize: known.Segment, history: state.History}
	var err error
	if len(v.history) == 0 {
		v.history, err = pgwal.HistoryOf(k.deps.Server.DataDir(), state.Timeline)
	}
	if err == nil {
		v.kept, err = k.pruneKept(v, primary)
	}
	running := primary || l.Server == cluster.ServerStandby && l.Task == ""
	if err == nil && running {
		err = k.resumeArchiving(ctx)
	}
	switch {
	case err != nil, !running:
	case known.ArchiveMode == "off" || !k.deps.Managed:
		err = k.setPosition(nil)
		k.lastError = "archive_mode is off"
	case known.ArchiveMode == "":
	case primary:
		err = k.asPrimary(ctx, v, &l, known.ArchiveMode == "on" && !k.deps.OnDRBD)
	default:
		err = errors.Join(k.followPrimary(ctx, v, &l), k.archiveKept(ctx, v))
	}
	return errors.Join(err, k.publish(ctx, v, primary))
}

// view is the input of one check of the archive.
type view struct {
	state       *cluster.State
	history     []cluster.Fork // history of the cluster's current timeline
	segmentSize uint64         // size of a WAL segment in bytes
	kept        []string       // files in KeptDir that wait to be archived, oldest first
}

// segmentStart returns the start of the WAL segment that contains the given position.
func (v view) segmentStart(at cluster.LSN) cluster.LSN {
	return at - at%cluster.LSN(v.segmentSize)
}

// firstUnarchived returns the WAL position at which archiving has to continue. waiting names the files that
// are not archived yet, and end is the end of the WAL. The result is the start of the oldest waiting segment,
// but no later than the start of the segment that contains end.
func (v view) firstUnarchived(end cluster.LSN, waiting []string) cluster.LSN {
	first := v.segmentStart(end)
	for _, name := range waiting {
		if f := datadir.ParseWALFile(name, v.segmentSize); f.Segment {
			first = min(first, f.Start)
		}
	}
	return first
}

// covers reports whether a, the range of WAL that a server has archived, proves that the named file is in the
// archive. A timeline history file counts as archived if the first segment of its timeline is, because
// PostgreSQL archives it first. No restore needs a partial segment or a backup history file, so those count
// as archived once a later primary has archived past them.
func (v view) covers(a *cluster.Archived, name string) bool {
	f := datadir.ParseWALFile(name, v.segmentSize)
	if a == nil || a.Timeline < f.Timeline {
		return false
	}
	if strings.HasSuffix(name, ".history") {
		for _, fork := range v.history {
			if fork.Timeline < f.Timeline {
				f.Start = v.segmentStart(fork.End)
			}
		}
	} else if !f.Segment {
		return a.Timeline > f.Timeline && a.To > f.Start
	}
	return a.To > f.Start && (a.Timeline == f.Timeline || a.From <= f.Start)
}

// dropArchived removes the files in KeptDir that this server failed to archive and that another server has
// archived. It returns the remaining files.
func (k *Keeper) dropArchived(ctx context.Context, v view) (kept []string, err error) {
	if len(k.failedAt) == 0 {
		return v.kept, nil
	}
	others := k.deps.Agents(ctx)
	delete(others, k.deps.Backend)
	for _, name := range v.kept {
		_, refused := k.failedAt[name]
		if !refused || !slices.ContainsFunc(slices.Collect(maps.Values(others)), func(l *cluster.Local) bool { return v.covers(l.Archived, name) }) {
			kept = append(kept, name)
			continue
		}
		k.deps.Log.Info("removing the saved copy of a WAL file, because another server has archived that file", "file", name)
		err = errors.Join(err, disk.Remove(filepath.Join(k.KeptDir(), name)))
	}
	return kept, err
}

// followPrimary updates a standby's record of how far the WAL has been archived, from the report of the
// primary's agent. It does not fetch the report if all complete segments are already known to be archived.
func (k *Keeper) followPrimary(ctx context.Context, v view, l *cluster.Local) error {
	known := k.position.Load()
	next := archivePosition{SystemID: v.state.SystemID}
	if known != nil && known.SystemID == next.SystemID {
		if next = *known; known.Timeline == v.state.Timeline && known.To >= v.segmentStart(l.End) {
			return nil
		}
	}
	switch p := k.deps.Agents(ctx)[v.state.Primary]; {
	case p == nil:
	case p.Archived != nil && p.Archived.Timeline == v.state.Timeline:
		next = archivePosition{SystemID: v.state.SystemID, Archived: *p.Archived}
	case next.Timeline == 0 && len(p.MoreSettings) > 0 && p.MoreSettings["archive_mode"] == "":
		// The primary has the default, off. There is no archive yet, so a promotion leaves no hole in it.
		return k.setPosition(nil)
	}
	return k.setPosition(&next)
}

func (k *Keeper) setPosition(p *archivePosition) error {
	if known := k.position.Swap(p); known == p || known != nil && p != nil && *known == *p {
		return nil
	}
	if p == nil {
		return disk.Remove(k.deps.Server.StateFile(positionFile))
	}
	return disk.WriteJSON(k.deps.Server.StateFile(positionFile), p)
}

// KeepFrom returns the position from which a standby has to retain WAL for the archive. It returns 0 if the
// standby need not retain any, or if its disk is nearly full.
func (k *Keeper) KeepFrom() cluster.LSN {
	p := k.position.Load()
	if p == nil {
		return 0
	}
	if _, filling := disk.Full([]string{k.deps.Server.WALDir()}, k.deps.Server.Layout().Segment); filling != "" {
		return 0
	}
	return p.To
}

// backlogWait is how long WAL files may wait in KeptDir to be archived before the agent reports a problem.
const backlogWait = 45 * time.Second

// publish updates the archive part of the agent's report.
func (k *Keeper) publish(ctx context.Context, v view, primary bool) error {
	var r archiveReport
	if primary {
		k.wasPrimary = time.Now()
	} else {
		k.promoted = time.Time{}
	}
	p, left := k.position.Load(), k.formerPosition.Load()
	own := p != nil && p.Own && p.SystemID == v.state.SystemID
	k.handingOver = own && !primary && left == nil && time.Since(k.wasPrimary) < time.Minute
	if own && (primary && p.Timeline == v.state.Timeline || !primary && left == nil) {
		r.archived = &p.Archived
	} else if !primary && left != nil && left.SystemID == v.state.SystemID && left.Timeline < v.state.Timeline {
		// List the unarchived files again. More may have been saved since v.kept was read, just before
		// formerPosition was set.
		kept, _ := k.pruneKept(v, false)
		end, _ := cluster.LeftAt(v.history, left.Timeline)
		r.archived = &cluster.Archived{Timeline: left.Timeline, From: left.From, To: v.firstUnarchived(end, kept), Final: true}
	}
	switch {
	case len(v.kept) == 0:
		k.backlogSince = time.Time{}
	case k.backlogSince.IsZero():
		k.backlogSince = time.Now()
	case time.Since(k.backlogSince) >= backlogWait:
		detail := fmt.Sprintf("files are waiting in %s: %s. Remove a file from there if the archive has an identical one", k.KeptDir(), k.lastError)
		r.problems = append(r.problems, cluster.LocalProblem{Kind: cluster.ProblemArchiveBacklog.String(), Detail: detail})
	}
	hole, err := k.openHole(ctx, v)
	if hole != nil {
		detail := fmt.Sprintf("%s; after the backup, remove %s if this problem remains", hole.Text, k.deps.Server.StateFile(holeFile))
		r.problems = append(r.problems, cluster.LocalProblem{Kind: cluster.ProblemArchiveHole.String(), Detail: detail})
	}
	if before := k.reported.Swap(&r); before != nil && !reflect.DeepEqual(*before, r) {
		k.deps.Nudge()
	}
	return err
}

// Report adds the archive position and the archive problems to l.
func (k *Keeper) Report(l *cluster.Local) {
	if r := k.reported.Load(); r != nil {
		l.Archived, l.Problems = r.archived, append(slices.Clip(l.Problems), r.problems...)
	}
}

// statusFile returns the path of a file in archive_status; suffix is ".ready" or ".done".
func (k *Keeper) statusFile(name, suffix string) string {
	return filepath.Join(k.deps.Server.WALDir(), "archive_status", name+suffix)
}
