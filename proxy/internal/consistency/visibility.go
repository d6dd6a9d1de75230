package consistency

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// VisibilityChecker provides monotonic reads for sessions that move from a standby to the primary. It checks
// that every commit that the session may have seen on the standby is also visible on the primary.
//
// A commit is visible on a standby as soon as its WAL record is replayed. On the primary it becomes visible
// later, when the committing process leaves the list of running transactions. That happens after the WAL
// flush and, with synchronous replication, after the standbys have confirmed the commit, which can take
// hours. Two rules keep sessions from seeing such commits on a standby:
//
//  1. With synchronous replication, no standby serves a read of a table while a commit to that table is in
//     progress through this member. This applies to every standby, synchronous or not, because the commit may
//     be waiting for a different one. With balance.consistency "cluster", a table that is written steadily is exempt.
//  2. The health checks detect waiting commits from other sources. No standby gets reads until those commits
//     have finished, because any standby may have replayed them.
//
// A standby can still expose a commit that is about to finish, or one that the health checks have not
// detected yet. The checker therefore queries both servers, in rounds. One round serves all requests that
// were submitted before it began:
//
//  3. The standby returns X = pg_snapshot_xmax. All transactions that were visible there are below X.
//  4. The primary returns its snapshot concurrently. Only transactions below X that are still running in that
//     snapshot can be a problem. Usually there are none, and the round ends.
//  5. Otherwise the standby returns which of those transactions have committed there.
//  6. The primary returns, for each of those that is still invisible there, how long ago its last statement
//     started. Commits that rule 1 has hidden from the session are ignored. So are commits that started after the standby last
//     responded to the session.
//
// The primary's snapshot is complete: a transaction that is not running in it has ended and is visible.
// Results from the primary are accepted only while this member holds the lease, because every connection to
// it belongs to its current term.
//
// If the standby is unreachable, the check passes. Commits that were visible only there may have been lost
// with it.
type VisibilityChecker struct {
	state func() *cluster.State
	// runs a query on a server; replaced in tests
	query          func(context.Context, cluster.Backend, string) ([]string, error)
	committingPIDs func() []uint32 // returns the server processes that may be committing for this member's sessions
	running        sync.WaitGroup

	mu struct {
		sync.Mutex
		// pending holds the requests for the next round of checks, by standby name. A key exists as long as
		// that standby's goroutine is running.
		pending map[string][]VisibilityRequest
	}
}

// VisibilityRequest is one session's request for a visibility check against a standby.
type VisibilityRequest struct {
	Since int64 // monotonic time of the standby's last response to the session
	// CountsOwn is true if the session may have seen a commit through this member, in spite of rule 1.
	CountsOwn bool
	Done      func(shows bool)
}

const (
	standbyXmaxQuery     = "SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())"
	primarySnapshotQuery = "SELECT pg_catalog.pg_current_snapshot()"
	// committedXIDsQuery returns those of the given transaction IDs that have committed. It runs on the
	// standby (step 5 of VisibilityChecker).
	committedXIDsQuery = "SELECT x FROM pg_catalog.unnest('{%s}'::pg_catalog.xid8[]) x WHERE pg_catalog.pg_xact_status(x) = 'committed'"
	// commitAgeQuery returns, in microseconds, how long each of the given commits has been in progress on the
	// primary without becoming visible (step 6 of VisibilityChecker). A commit with an unknown start time
	// counts as very old. The word "own" follows for a commit by one of the given processes.
	commitAgeQuery = "SELECT pg_catalog.concat_ws(' ', coalesce((extract(epoch FROM pg_catalog.clock_timestamp() - a.query_start) * 1000000)::pg_catalog.int8," +
		" 1000000000000000), CASE WHEN l.pid = ANY ('{%[2]s}') THEN 'own' END)" +
		" FROM pg_catalog.unnest('{%[1]s}'::pg_catalog.xid8[]) x LEFT JOIN pg_catalog.pg_locks l ON l.locktype = 'transactionid'" +
		" AND l.mode = 'ExclusiveLock' AND l.granted AND l.transactionid = pg_catalog.xid(x) LEFT JOIN pg_catalog.pg_stat_activity a USING (pid)" +
		" WHERE NOT pg_catalog.pg_visible_in_snapshot(x, pg_catalog.pg_current_snapshot())"
	// maxCheckedXIDs limits the number of transaction IDs that one visibility check examines. If more lie
	// between the two servers' snapshots, the servers are assumed not to be a primary and its standby, and
	// the check passes.
	maxCheckedXIDs = 10000
	// visibilityRoundTimeout is the timeout for one round of queries to the standby and the primary. It
	// allows for a slow login on a busy server; later rounds reuse the connection.
	visibilityRoundTimeout = 5 * time.Second
	// visibilityMargin is the tolerance for measurement error when the start of a commit is compared with a
	// standby's last response.
	visibilityMargin = 2 * time.Millisecond
)

// NewVisibilityChecker returns a checker that queries the servers through to.
func NewVisibilityChecker(state func() *cluster.State, to *backend.Connector, committing func() []uint32) *VisibilityChecker {
	r := &VisibilityChecker{state: state, query: to.Ask, committingPIDs: committing}
	r.mu.pending = make(map[string][]VisibilityRequest)
	return r
}

// Submit queues a request for the next round against standby, and starts that standby's goroutine if
// necessary.
func (r *VisibilityChecker) Submit(standby string, q VisibilityRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pending, running := r.mu.pending[standby]
	r.mu.pending[standby] = append(pending, q)
	if !running {
		r.running.Go(func() { r.run(standby) })
	}
}

// Wait blocks until all submitted requests have their results.
func (r *VisibilityChecker) Wait() { r.running.Wait() }

// run serves the queued visibility checks for one standby, in rounds, until none are left.
func (r *VisibilityChecker) run(standby string) {
	for {
		r.mu.Lock()
		pending := r.mu.pending[standby]
		if r.mu.pending[standby] = nil; len(pending) == 0 {
			delete(r.mu.pending, standby)
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		oldest, err := r.round(standby)
		for _, q := range pending {
			invisibleSince := oldest.ofOthers
			if q.CountsOwn {
				invisibleSince = oldest.ofAll
			}
			q.Done(err == nil && q.Since+int64(visibilityMargin) < invisibleSince)
		}
	}
}

// oldestCommits holds the monotonic start time of the oldest commit that is visible on the standby but not on the primary.
// ofOthers ignores the commits by the processes that committingPIDs lists.
type oldestCommits struct{ ofAll, ofOthers int64 }

// allVisible is the result of a visibility check that found no such commit.
var allVisible = oldestCommits{never, never}

// round queries the standby and the primary. It also returns allVisible if the standby is down or unreachable, or if
// more than maxCheckedXIDs transactions would have to be examined.
func (r *VisibilityChecker) round(standby string) (oldest oldestCommits, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), visibilityRoundTimeout)
	defer cancel()
	state := r.state()
	s, p := state.UpStandby(standby), state.Backend(state.Primary)
	switch {
	case s == nil:
		return allVisible, nil
	case p == nil:
		return oldest, pool.ErrRetryable
	}
	var snapshot []string
	var primaryErr error
	var both sync.WaitGroup
	both.Go(func() { snapshot, primaryErr = r.query(ctx, *p, primarySnapshotQuery) })
	xmax, err := r.query(ctx, *s, standbyXmaxQuery)
	both.Wait()
	switch {
	case isUnreachable(err):
		return allVisible, nil
	case err != nil || primaryErr != nil:
		return oldest, errors.Join(err, primaryErr)
	}
	xids, err := runningBelow(snapshot, xmax)
	if err != nil || len(xids) == 0 || len(xids) > maxCheckedXIDs {
		return allVisible, err
	}
	committed, err := r.query(ctx, *s, fmt.Sprintf(committedXIDsQuery, strings.Join(xids, ",")))
	if isUnreachable(err) || err == nil && len(committed) == 0 {
		return allVisible, nil
	} else if err != nil {
		return oldest, err
	}
	var own []string
	for _, pid := range r.committingPIDs() {
		own = append(own, strconv.FormatUint(uint64(pid), 10))
	}
	now := monotonic.Now()
	ending, err := r.query(ctx, *p, fmt.Sprintf(commitAgeQuery, strings.Join(committed, ","), strings.Join(own, ",")))
	if err != nil {
		return oldest, err
	}
	oldest = allVisible
	for _, row := range ending {
		text, _, isOwn := strings.Cut(row, " ")
		micros, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return oldest, fmt.Errorf("parse the age of a commit in progress: %w", err)
		}
		began := now - micros*int64(time.Microsecond)
		if oldest.ofAll = min(oldest.ofAll, began); !isOwn {
			oldest.ofOthers = min(oldest.ofOthers, began)
		}
	}
	return oldest, nil
}

// isUnreachable reports whether err counts as meaning that the server cannot be queried at all. Every error
// does, except timeouts and resource errors, because a busy server can be tried again.
func isUnreachable(err error) bool {
	var refused *pgconn.PgError
	busy := errors.Is(err, context.DeadlineExceeded) || errors.As(err, &refused) && pgerrcode.IsInsufficientResources(refused.Code)
	return err != nil && !busy
}

// runningBelow returns the transaction IDs below xmax that are invisible in the primary's snapshot
// ("xmin:xmax:xip,..."). These are the IDs in the snapshot's xip list and the IDs from the snapshot's own
// xmax upward. Each argument is a query result with exactly one row.
func runningBelow(snapshot, xmax []string) (xids []string, err error) {
	if len(snapshot) != 1 || len(xmax) != 1 {
		return nil, fmt.Errorf("compare snapshots: got %d rows from the primary and %d from the standby, want 1 each", len(snapshot), len(xmax))
	}
	end, err := strconv.ParseUint(xmax[0], 10, 64)
	if err != nil {
		return nil, fmt.Errorf("compare snapshots: %w", err)
	}
	parts := strings.Split(snapshot[0], ":")
	if len(parts) != 3 {
		return nil, fmt.Errorf("compare snapshots: invalid snapshot %q", snapshot[0])
	}
	next, err := strconv.ParseUint(parts[1], 10, 64)
	if err != nil {
		return nil, fmt.Errorf("compare snapshots: %w", err)
	}
	for x := range strings.SplitSeq(parts[2], ",") {
		if n, err := strconv.ParseUint(x, 10, 64); err == nil && n < end {
			xids = append(xids, x)
		}
	}
	for x := next; x < end && len(xids) <= maxCheckedXIDs; x++ {
		xids = append(xids, strconv.FormatUint(x, 10))
	}
	return xids, nil
}
