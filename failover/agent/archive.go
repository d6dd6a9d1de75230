package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// With archive_mode = on only the primary archives, and a standby marks all WAL that it receives as archived. What a primary has
// not archived when it is replaced would therefore be missing from the archive. Two agents prevent that, independently:
//
//  1. A standby's agent follows how far the primary has archived, and keeps the WAL from there on. After a promotion it gives that
//     WAL to the server's archiver, or reports a hole (archive_inherited.go).
//  2. The old primary's agent, if it returns, archives what its server had left (archive_kept.go).
//
// A file is given up only on evidence: another server has archived it, and says so in its report (cluster.Archived). That the archive
// refuses a file proves nothing, because it may be full or have a truncated copy.

// archivePosition is how far the cluster's WAL is archived, as this server knows or the primary has told it. Timeline is 0 on a
// standby that has not been told yet.
type archivePosition struct {
	SystemID uint64 `json:"system_id"`
	cluster.Archived
	Own bool `json:"own,omitempty"` // this server is or was the primary of Timeline
}

// archiveReport is the part of the agent's report that is about the archive.
type archiveReport struct {
	archived *cluster.Archived
	problems []cluster.LocalProblem
}

// archiveKeeper keeps the WAL archive whole across changes of the primary. Only its goroutine uses the fields that are not atomic.
type archiveKeeper struct {
	a *Agent

	position       atomic.Pointer[archivePosition] // nil while archive_mode is off or not known
	formerPosition atomic.Pointer[archivePosition] // of the last term as the primary, once all WAL that it left is in the kept directory
	reported       atomic.Pointer[archiveReport]

	promoted     time.Time            // when the server was first seen as the primary of a timeline for which it has yet to inherit
	handingOver  bool                 // the server has been replaced, and is about to know what it has left
	wasPrimary   time.Time            // when it was last seen as the primary
	switchDue    time.Time            // when a new primary is to finish its first segment; zero if it has
	failedAt     map[string]time.Time // when the archive last refused each kept file
	backlogSince time.Time            // since when kept files wait
	lastError    string               // why they do
}

// load reads the records of pgproxy's previous run. A record that cannot be read counts as missing.
func (k *archiveKeeper) load() {
	position, _ := readJSON[archivePosition](k.a.files.archivePosition())
	left, _ := readJSON[archivePosition](k.a.files.archiveLeft())
	k.position.Store(position)
	k.formerPosition.Store(left)
	k.failedAt = make(map[string]time.Time)
}

// run looks after the archive until ctx ends.
func (k *archiveKeeper) run(ctx context.Context) {
	for lastLogged := ""; ; {
		changed := k.a.deps.Changed()
		err := k.check(ctx)
		if text := fmt.Sprint(err); text != lastLogged && ctx.Err() == nil {
			if lastLogged = text; err != nil {
				k.a.log.Warn("keep the WAL archive whole", "err", err)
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

// look does what is due, and updates the report.
func (k *archiveKeeper) check(ctx context.Context) error {
	l, state, known := k.a.local.Load().Local, k.a.deps.State(), k.a.savedLayout.Load()
	if state.Primary == "" || known.Segment == 0 || l.Server == cluster.ServerHung || l.DiskSlow || state.Passive(l.Backend) { // a read may not return
		return nil
	}
	primary := l.Server == cluster.ServerPrimary && state.Primary == l.Backend && l.Timeline == state.Timeline
	if !primary && state.Primary == l.Backend { // a fenced primary does not know yet whether there is a fork
		return nil
	}
	v := archiveView{state: state, segmentSize: known.Segment, history: state.History}
	var err error
	if len(v.history) == 0 {
		v.history, err = historyOf(k.a.dataDir(), state.Timeline)
	}
	if err == nil {
		v.kept, err = k.pruneKept(v, primary)
	}
	running := primary || l.Server == cluster.ServerStandby && l.Task == ""
	if err == nil && running {
		err = k.a.resumeArchiving(ctx)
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

// archiveView is what one look at the archive goes by.
type archiveView struct {
	state       *cluster.State
	history     []cluster.Fork // of the recorded timeline
	segmentSize uint64         // the size of one
	kept        []string       // the files that wait in the kept directory, oldest first
}

// floor returns the start of the segment that has a position.
func (v archiveView) segmentStart(at cluster.LSN) cluster.LSN {
	return at - at%cluster.LSN(v.segmentSize)
}

// firstUnarchived returns the start of the oldest segment among the files that wait for the archive, or else of the one with end.
func (v archiveView) firstUnarchived(end cluster.LSN, waiting []string) cluster.LSN {
	first := v.segmentStart(end)
	for _, name := range waiting {
		if f := parseWALFile(name, v.segmentSize); f.segment {
			first = min(first, f.start)
		}
	}
	return first
}

// covers reports whether a server's record shows that the archive has a file. A history file is archived before the first segment
// of its timeline. No restore needs a partial segment or a backup history file, so they count once a later primary has got past them.
func (v archiveView) covers(a *cluster.Archived, name string) bool {
	f := parseWALFile(name, v.segmentSize)
	if a == nil || a.Timeline < f.timeline {
		return false
	}
	if strings.HasSuffix(name, ".history") {
		for _, fork := range v.history {
			if fork.Timeline < f.timeline {
				f.start = v.segmentStart(fork.End)
			}
		}
	} else if !f.segment {
		return a.Timeline > f.timeline && a.To > f.start
	}
	return a.To > f.start && (a.Timeline == f.timeline || a.From <= f.start)
}

// dropArchived removes the kept files that the archive has refused and that another server has archived. It returns the others.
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
		k.a.log.Info("another server has archived a kept file", "file", name)
		err = errors.Join(err, remove(filepath.Join(k.a.keptWALDir(), name)))
	}
	return kept, err
}

// followPrimary takes over how far the primary has archived, if that may have changed.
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
		return remove(k.a.files.archivePosition())
	}
	return writeJSON(k.a.files.archivePosition(), p)
}

// keepFrom returns the position from which a standby has to keep WAL for the archive, or 0 if it need not or its disk is filling.
func (k *archiveKeeper) keepFrom() cluster.LSN {
	p := k.position.Load()
	if p == nil {
		return 0
	}
	if _, filling := fullDisks([]string{k.a.walDir()}); filling != "" {
		return 0
	}
	return p.To
}

// backlogWait is how long kept WAL may wait before that is a problem.
const backlogWait = 45 * time.Second

// publish updates the agent's report.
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
		// The directory is read again, because the record may be newer than the view.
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
		detail := fmt.Sprintf("files wait in %s: %s. Remove a file there if the archive has an identical one", k.a.keptWALDir(), k.lastError)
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

// report adds what the leader and the other agents are to know.
func (k *archiveKeeper) report(l *cluster.Local) {
	if r := k.reported.Load(); r != nil {
		l.Archived, l.Problems = r.archived, append(slices.Clip(l.Problems), r.problems...)
	}
}

func (a *Agent) walDir() string { return filepath.Join(a.dataDir(), "pg_wal") }

// statusFile returns the path of a file in archive_status; suffix is ".ready" or ".done".
func (a *Agent) statusFile(name, suffix string) string {
	return filepath.Join(a.walDir(), "archive_status", name+suffix)
}

// readyFiles returns the files that wait for the archiver of a server, oldest first.
func readyFiles(dataDir string) []string {
	paths, _ := filepath.Glob(filepath.Join(dataDir, "pg_wal", "archive_status", "*.ready"))
	for i, path := range paths {
		paths[i] = strings.TrimSuffix(filepath.Base(path), ".ready")
	}
	return paths
}

// walFile is what the name of a file in pg_wal says.
type walFile struct {
	timeline uint32      // 0 if the name is not one of PostgreSQL's
	segment  bool        // it is a complete segment, and not a history, backup history or partial file
	start    cluster.LSN // of a segment
}

func parseWALFile(name string, segment uint64) walFile {
	part := func(i int) uint64 {
		n, _ := strconv.ParseUint(name[min(len(name), 8*i):min(len(name), 8*i+8)], 16, 32)
		return n
	}
	return walFile{timeline: uint32(part(0)), segment: len(name) == 24, start: cluster.LSN(part(1)<<32 + part(2)*segment)}
}
