package agent

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// With archive_mode = on, only the primary archives, and a standby marks all WAL that it receives as
// archived. WAL that a primary has not archived when it is replaced would therefore be missing from the
// archive. Two agents prevent that, independently of each other:
//
//  1. The agent of a standby tracks how far the primary has archived, and retains the WAL from there on.
//     After a promotion it hands that WAL to its server's archiver, or reports a hole in the archive
//     (archive_inherited.go).
//  2. If the old primary comes back, its agent archives the files that the server left unarchived
//     (archive_kept.go).
//
// An agent discards a file that the archive needs only if another server reports that it has archived the
// file (cluster.Archived). A failure of archive_command does not prove that the archive has the file: the
// archive may be full, or may hold a truncated copy.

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

// archiveKeeper prevents holes in the WAL archive when the primary changes. Only its own goroutine uses the
// fields that are not atomic.
type archiveKeeper struct {
	a *Agent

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
	// failedAt maps the name of a WAL file in keptWALDir to the time when archiving it last failed.
	failedAt map[string]time.Time
	// backlogSince is when unarchived WAL files began to wait in keptWALDir. It is zero if there are none.
	backlogSince time.Time
	lastError    string // why the WAL files in keptWALDir have not been archived yet
}

// load reads the archive positions that pgproxy saved in its previous run. An unreadable file counts as
// missing.
func (k *archiveKeeper) load() {
	position, _ := disk.ReadJSON[archivePosition](k.a.files.archivePosition())
	left, _ := disk.ReadJSON[archivePosition](k.a.files.archiveLeft())
	k.position.Store(position)
	k.formerPosition.Store(left)
	k.failedAt = make(map[string]time.Time)
}

// run maintains the archive until ctx ends.
func (k *archiveKeeper) run(ctx context.Context) {
	for lastLogged := ""; ; {
		changed := k.a.deps.Changed()
		err := k.check(ctx)
		if text := fmt.Sprint(err); text != lastLogged && ctx.Err() == nil {
			if lastLogged = text; err != nil {
				k.a.log.Warn("could not check or complete the WAL archive", "err", err)
			}
		}
		wait := inspectInterval
		if !k.promoted.IsZero() || k.handingOver {
			wait = inspectIntervalInOperation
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
func (k *archiveKeeper) check(ctx context.Context) error {
	l, state, known := k.a.local.Load().Local, k.a.deps.State(), k.a.server.Layout()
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
	v := archiveView{state: state, segmentSize: known.Segment, history: state.History}
	var err error
	if len(v.history) == 0 {
		v.history, err = datadir.HistoryOf(k.a.server.DataDir(), state.Timeline)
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
	case known.ArchiveMode == "off" || !k.a.deps.Managed:
		err = k.setPosition(nil)
		k.lastError = "archive_mode is off"
	case known.ArchiveMode == "":
	case primary:
		err = k.asPrimary(ctx, v, &l, known.ArchiveMode == "on" && k.a.deps.Disk == nil)
	default:
		err = errors.Join(k.followPrimary(ctx, v, &l), k.archiveKept(ctx, v))
	}
	return errors.Join(err, k.publish(ctx, v, primary))
}

// archiveView is the input of one check of the archive.
type archiveView struct {
	state       *cluster.State
	history     []cluster.Fork // history of the cluster's current timeline
	segmentSize uint64         // size of a WAL segment in bytes
	kept        []string       // files in keptWALDir that wait to be archived, oldest first
}

// segmentStart returns the start of the WAL segment that contains the given position.
func (v archiveView) segmentStart(at cluster.LSN) cluster.LSN {
	return at - at%cluster.LSN(v.segmentSize)
}

// firstUnarchived returns the WAL position at which archiving has to continue. waiting names the files that
// are not archived yet, and end is the end of the WAL. The result is the start of the oldest waiting segment,
// but no later than the start of the segment that contains end.
func (v archiveView) firstUnarchived(end cluster.LSN, waiting []string) cluster.LSN {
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
func (v archiveView) covers(a *cluster.Archived, name string) bool {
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

// dropArchived removes the files in keptWALDir that this server failed to archive and that another server has
// archived. It returns the remaining files.
func (k *archiveKeeper) dropArchived(ctx context.Context, v archiveView) (kept []string, err error) {
	if len(k.failedAt) == 0 {
		return v.kept, nil
	}
	others := k.a.agentReports(ctx)
	delete(others, k.a.deps.Backend)
	for _, name := range v.kept {
		_, refused := k.failedAt[name]
		if !refused || !slices.ContainsFunc(slices.Collect(maps.Values(others)), func(l *cluster.Local) bool { return v.covers(l.Archived, name) }) {
			kept = append(kept, name)
			continue
		}
		k.a.log.Info("removing the saved copy of a WAL file, because another server has archived that file", "file", name)
		err = errors.Join(err, disk.Remove(filepath.Join(k.keptWALDir(), name)))
	}
	return kept, err
}

// followPrimary updates a standby's record of how far the WAL has been archived, from the report of the
// primary's agent. It does not fetch the report if all complete segments are already known to be archived.
func (k *archiveKeeper) followPrimary(ctx context.Context, v archiveView, l *cluster.Local) error {
	known := k.position.Load()
	next := archivePosition{SystemID: v.state.SystemID}
	if known != nil && known.SystemID == next.SystemID {
		if next = *known; known.Timeline == v.state.Timeline && known.To >= v.segmentStart(l.End) {
			return nil
		}
	}
	if p := k.a.agentReports(ctx)[v.state.Primary]; p != nil && p.Archived != nil && p.Archived.Timeline == v.state.Timeline {
		next = archivePosition{SystemID: v.state.SystemID, Archived: *p.Archived}
	}
	return k.setPosition(&next)
}

func (k *archiveKeeper) setPosition(p *archivePosition) error {
	if known := k.position.Swap(p); known == p || known != nil && p != nil && *known == *p {
		return nil
	}
	if p == nil {
		return disk.Remove(k.a.files.archivePosition())
	}
	return disk.WriteJSON(k.a.files.archivePosition(), p)
}

// keepFrom returns the position from which a standby has to retain WAL for the archive. It returns 0 if the
// standby need not retain any, or if its disk is nearly full.
func (k *archiveKeeper) keepFrom() cluster.LSN {
	p := k.position.Load()
	if p == nil {
		return 0
	}
	if _, filling := disk.Full([]string{k.a.server.WALDir()}); filling != "" {
		return 0
	}
	return p.To
}

// backlogWait is how long WAL files may wait in keptWALDir to be archived before the agent reports a problem.
const backlogWait = 45 * time.Second

// publish updates the archive part of the agent's report.
func (k *archiveKeeper) publish(ctx context.Context, v archiveView, primary bool) error {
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
		detail := fmt.Sprintf("files are waiting in %s: %s. Remove a file from there if the archive has an identical one", k.keptWALDir(), k.lastError)
		r.problems = append(r.problems, cluster.LocalProblem{Kind: cluster.ProblemArchiveBacklog.String(), Detail: detail})
	}
	hole, err := k.openHole(ctx, v)
	if hole != nil {
		detail := fmt.Sprintf("%s; after the backup, remove %s if this problem remains", hole.Text, k.a.files.archiveHole())
		r.problems = append(r.problems, cluster.LocalProblem{Kind: cluster.ProblemArchiveHole.String(), Detail: detail})
	}
	if before := k.reported.Swap(&r); before != nil && !reflect.DeepEqual(*before, r) {
		k.a.deps.Nudge()
	}
	return err
}

// report adds the archive position and the archive problems to l.
func (k *archiveKeeper) report(l *cluster.Local) {
	if r := k.reported.Load(); r != nil {
		l.Archived, l.Problems = r.archived, append(slices.Clip(l.Problems), r.problems...)
	}
}

// statusFile returns the path of a file in archive_status; suffix is ".ready" or ".done".
func (k *archiveKeeper) statusFile(name, suffix string) string {
	return filepath.Join(k.a.server.WALDir(), "archive_status", name+suffix)
}
