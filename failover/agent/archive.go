package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// With archive_mode = on only the primary archives, and a standby marks all WAL that it receives as archived. What a primary has
// not archived when it is replaced would therefore be missing from the archive. Two agents prevent that, independently:
//
//  1. A standby's agent follows how far the primary has archived, and keeps the WAL from there on. After a promotion it gives that
//     WAL to the server's archiver, or reports a hole (archive_inherited.go).
//  2. The old primary's agent, if it returns, archives what its server had left (archive_kept.go).

// archivePosition says how far the cluster's WAL is archived.
type archivePosition struct {
	SystemID uint64      `json:"system_id"`
	Timeline uint32      `json:"timeline"` // of the primary that it was read from
	To       cluster.LSN `json:"to"`       // every segment before it is archived
}

// archiveKeeper keeps the WAL archive whole across changes of the primary. Only its goroutine uses the fields that are not atomic.
type archiveKeeper struct {
	a *Agent

	enabled  atomic.Bool                            // the server has an archive_mode other than off
	position atomic.Pointer[archivePosition]        // nil if it is not known
	problems atomic.Pointer[[]cluster.LocalProblem] // nil before the first look
	// keptOf is the timeline of which this server was the primary, once all WAL that it had left is in the kept directory.
	keptOf   atomic.Uint32
	archived atomic.Pointer[cluster.Fork] // as cluster.Local.Archived

	timeline      uint32 // the recorded one, as a standby has last seen it
	timelineSince time.Time
	switchDue     time.Time // when a new primary is to finish its first segment; zero if it has
	refusals      refusals
	failures      map[string]int // how often archive_command has failed for a kept file on a standby
	triedAt       time.Time      // of the last run of archive_command on a standby
	backlog       time.Time      // since when kept files wait
	lastError     string         // why they do
}

// run looks after the archive until ctx ends.
func (k *archiveKeeper) run(ctx context.Context) {
	position, _ := readJSON[archivePosition](k.a.files.archivePosition()) // one that cannot be read is asked for again
	k.position.Store(position)
	for said := ""; ; {
		changed := k.a.deps.Changed()
		busy, err := k.look(ctx)
		if text := fmt.Sprint(err); text != said && ctx.Err() == nil {
			if said = text; err != nil {
				k.a.log.Warn("keep the WAL archive whole", "err", err)
			}
		}
		wait := upkeepEvery
		if busy {
			wait = lookEvery
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// look does what is due. It reports whether the next look should come soon.
func (k *archiveKeeper) look(ctx context.Context) (busy bool, err error) {
	l, state := k.a.local.Load().Local, k.a.deps.State()
	primary := l.Server == cluster.ServerPrimary && state.Primary == l.Backend && l.Timeline == state.Timeline
	if !primary && (l.Server != cluster.ServerStandby || l.Task != "" || state.Primary == "" || state.Primary == l.Backend) {
		return true, nil
	}
	bounded, cancel := context.WithTimeout(ctx, 2*upkeepEvery)
	defer cancel()
	row, err := query(bounded, &k.a.session, "SELECT current_setting('archive_mode'), pg_size_bytes(current_setting('wal_segment_size'))")
	if err != nil {
		return false, err
	}
	r := reader{row: row}
	mode, segment := r.text(), r.number()
	k.enabled.Store(mode != "off")
	kept, err := k.sortKept(state, segment, primary)
	switch {
	case err != nil:
	case mode == "off" || !k.a.deps.Managed || k.a.deps.Disk != nil:
		err = k.setPosition(nil)
		k.lastError = "archive_mode is off"
	case primary:
		busy, err = k.asPrimary(bounded, &l, state, segment, mode == "on", kept)
	default:
		err = errors.Join(k.followPrimary(bounded, &l, state, segment), k.archiveKept(ctx, state, segment, kept))
	}
	return busy, errors.Join(err, k.findProblems(ctx, kept))
}

// followPrimary asks the primary how far it has archived, if that may have changed.
func (k *archiveKeeper) followPrimary(ctx context.Context, l *cluster.Local, state *cluster.State, segment uint64) error {
	known := k.position.Load()
	current := known != nil && known.SystemID == state.SystemID && known.Timeline == state.Timeline && uint64(known.To) >= uint64(l.End)/segment*segment
	source := state.Backend(state.Primary)
	if k.timeline != state.Timeline {
		k.timeline, k.timelineSince = state.Timeline, time.Now()
	}
	settled := known == nil || time.Since(k.timelineSince) >= switchWait // a new primary marks the WAL that it inherits first
	if current || !settled || source.Status != cluster.StatusUp || state.Operation != nil || l.SystemID != state.SystemID {
		return nil
	}
	conn, err := k.a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	results, err := conn.exec(ctx, `SELECT pg_current_wal_flush_lsn(), last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_stat_archiver;
		SELECT left(f, 24) FROM pg_ls_dir('pg_wal/archive_status', false, false) f WHERE f ~ '^[0-9A-F]{24}\.ready$' ORDER BY substr(f, 9) COLLATE "C" LIMIT 1`)
	if pg, ok := asPgError(err); ok && pg.Code == pgerrcode.InsufficientPrivilege { // it would keep WAL for ever
		err = errors.Join(err, k.setPosition(nil))
	}
	if err != nil {
		return fmt.Errorf("ask %s how far it has archived: %w", source.Name, err)
	}
	r := reader{row: textRows(results[0])[0]}
	to := firstUnarchived(r.lsn(), slices.Concat(textRows(results[1])...), segment)
	if failing := r.text() == "t"; failing && known != nil && known.SystemID == state.SystemID && known.To < forkOf(state) {
		to = known.To // its agent may have set older files aside
	}
	return errors.Join(r.err, k.advance(state, to, segment))
}

// advance records a position on the recorded timeline. WAL that is known to be archived stays so, even if a server marks it as
// ready again.
func (k *archiveKeeper) advance(state *cluster.State, to cluster.LSN, segment uint64) error {
	if known := k.position.Load(); known != nil && known.SystemID == state.SystemID {
		if left, earlier := cluster.LeftAt(state.History, known.Timeline); earlier {
			to = max(to, min(known.To, left-left%cluster.LSN(segment)))
		} else if known.Timeline == state.Timeline {
			to = max(to, known.To)
		}
	}
	return k.setPosition(&archivePosition{SystemID: state.SystemID, Timeline: state.Timeline, To: to})
}

// forkOf returns where the recorded timeline begins, or 0 if that is not known.
func forkOf(state *cluster.State) cluster.LSN {
	if len(state.History) == 0 {
		return 0
	}
	return state.History[len(state.History)-1].End
}

// firstUnarchived returns the start of the oldest segment among the files that wait for the archive, or else of the one that is
// being written.
func firstUnarchived(flushed cluster.LSN, waiting []string, segment uint64) cluster.LSN {
	first := flushed - flushed%cluster.LSN(segment)
	for _, name := range waiting {
		if f := parseWALFile(name, segment); f.segment {
			first = min(first, f.start)
		}
	}
	return first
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

// findProblems updates the problems in the agent's report.
func (k *archiveKeeper) findProblems(ctx context.Context, kept []string) error {
	var all []cluster.LocalProblem
	switch {
	case len(kept) == 0:
		k.backlog = time.Time{}
	case k.backlog.IsZero():
		k.backlog = time.Now()
	case time.Since(k.backlog) >= backlogWait:
		detail := fmt.Sprintf("files wait in %s: %s", k.a.unarchived(), k.lastError)
		all = append(all, cluster.LocalProblem{Kind: cluster.ProblemArchiveBacklog.String(), Detail: detail})
	}
	hole, err := k.openHole(ctx)
	if hole != nil {
		detail := fmt.Sprintf("this server did not have %s to %s when it had to archive them; after the backup, remove %s if this problem remains",
			hole.First, hole.Last, k.a.files.archiveHole())
		all = append(all, cluster.LocalProblem{Kind: cluster.ProblemArchiveHole.String(), Detail: detail})
	}
	k.problems.Store(&all)
	return err
}

// report adds what the leader and other agents are to know.
func (k *archiveKeeper) report(l *cluster.Local) {
	if found := k.problems.Load(); found != nil {
		l.Problems = append(slices.Clip(l.Problems), *found...)
	}
	l.Archived = k.archived.Load()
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
