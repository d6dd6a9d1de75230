package proxy

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// shownRounds finds out whether the primary shows all that a standby has shown to sessions which go on on the primary.
//
// A standby shows a commit as soon as it has replayed its record. The primary shows it later, when the
// committing process has left the list of running transactions: after the flush and, with synchronous
// replication, after the answers of the standbys. That can take hours. So the primary may lack what a
// standby has shown. Two rules keep standbys from showing such commits:
//
//  1. Where commits wait for standbys, no standby answers a read of a table to which a commit that is
//     under way through this pgproxy writes. It does not matter whether that standby is synchronous,
//     nor how many there are: the commit may wait for another one.
//  2. The health checks find commits of others that wait. Until these have ended no standby gets reads,
//     since each may have replayed them.
//
// A standby can still show a commit that is about to end, and one that the health checks have not found yet. So both
// servers are asked, in rounds. A round answers all sessions that asked before it began:
//
//  3. The standby returns X = pg_snapshot_xmax. Everything that it has shown is below X.
//  4. The primary returns its snapshot at the same time. The standby may have shown what runs there
//     below X. Mostly nothing does, and the round is over.
//  5. Otherwise the standby returns which of these transactions have committed there.
//  6. The primary returns which of those it does not show yet, and for how long they have been ending. Those that rule 1
//     has kept from the standbys do not count, nor do those that began to end after a standby had answered the session.
//
// The primary's list is complete: a transaction that is not on it has ended there and is visible. Its answers count only
// while this member holds the lease: each connection to it is of its present term.
//
// A standby that is gone cannot be asked. What it has shown may be gone, too.
type visibilityChecker struct {
	cluster        Cluster
	query          func(context.Context, cluster.Backend, string) ([]string, error) // backend.Connector.Ask
	committingPIDs func() []uint32                                                  // see sessions.committing
	running        sync.WaitGroup

	mu struct {
		sync.Mutex
		pending map[string][]visibilityRequest // by standby; it has an entry while there are rounds for it
	}
}

// shownQuestion is what a session wants to know of a standby.
type visibilityRequest struct {
	since int64 // when that has answered the session last, in monotonic's time
	done  func(shows bool)
}

const (
	standbyXmaxQuery     = "SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())"
	primarySnapshotQuery = "SELECT pg_catalog.pg_current_snapshot()"
	// askCommitted is rule 5.
	committedXIDsQuery = "SELECT x FROM pg_catalog.unnest('{%s}'::pg_catalog.xid8[]) x WHERE pg_catalog.pg_xact_status(x) = 'committed'"
	// askEnding is rule 6. It returns microseconds; a commit of which nothing is known counts as an old one.
	commitAgeQuery = "SELECT coalesce((extract(epoch FROM pg_catalog.clock_timestamp() - a.query_start) * 1000000)::pg_catalog.int8, 1000000000000000)" +
		" FROM pg_catalog.unnest('{%s}'::pg_catalog.xid8[]) x LEFT JOIN pg_catalog.pg_locks l ON l.locktype = 'transactionid'" +
		" AND l.mode = 'ExclusiveLock' AND l.granted AND l.transactionid = pg_catalog.xid(x) LEFT JOIN pg_catalog.pg_stat_activity a USING (pid)" +
		" WHERE NOT pg_catalog.pg_visible_in_snapshot(x, pg_catalog.pg_current_snapshot()) AND NOT coalesce(l.pid = ANY ('{%s}'), false)"
	// maxChecked bounds the transactions that are looked for. If there are more, the two servers do not belong together.
	maxCheckedXIDs = 10000
	// roundTimeout bounds a round. A busy server may take long for a login, but then it has the connection for the next ones.
	visibilityRoundTimeout = 5 * time.Second
	// unseenMargin is what the measuring of a time may be off by.
	visibilityMargin = 2 * time.Millisecond
)

func newVisibilityChecker(c Cluster, to *backend.Connector, committing func() []uint32) *visibilityChecker {
	r := &visibilityChecker{cluster: c, query: to.Ask, committingPIDs: committing}
	r.mu.pending = make(map[string][]visibilityRequest)
	return r
}

// ask has the next round for that standby answer a question.
func (r *visibilityChecker) submit(standby string, q visibilityRequest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pending, running := r.mu.pending[standby]
	r.mu.pending[standby] = append(pending, q)
	if !running {
		r.running.Go(func() { r.run(standby) })
	}
}

// run makes rounds for a standby as long as there are questions.
func (r *visibilityChecker) run(standby string) {
	for {
		r.mu.Lock()
		pending := r.mu.pending[standby]
		if r.mu.pending[standby] = nil; len(pending) == 0 {
			delete(r.mu.pending, standby)
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		invisibleSince, err := r.round(standby)
		for _, q := range pending {
			q.done(err == nil && q.since+int64(visibilityMargin) < invisibleSince)
		}
	}
}

// showsAll is later than any time.
const allVisible = math.MaxInt64

// round asks both servers. It returns since when the oldest commit has been ending that the standby shows and the
// primary does not; showsAll: there is none.
func (r *visibilityChecker) round(standby string) (invisibleSince int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), visibilityRoundTimeout)
	defer cancel()
	state := r.cluster.State()
	s, p := upStandby(state, standby), state.Backend(state.Primary)
	switch {
	case s == nil:
		return allVisible, nil
	case p == nil:
		return 0, pool.ErrRetryable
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
		return 0, errors.Join(err, primaryErr)
	}
	xids, err := runningBelow(snapshot, xmax)
	if err != nil || len(xids) == 0 || len(xids) > maxCheckedXIDs {
		return allVisible, err
	}
	committed, err := r.query(ctx, *s, fmt.Sprintf(committedXIDsQuery, strings.Join(xids, ",")))
	if isUnreachable(err) || err == nil && len(committed) == 0 {
		return allVisible, nil
	} else if err != nil {
		return 0, err
	}
	var own []string
	for _, pid := range r.committingPIDs() {
		own = append(own, strconv.FormatUint(uint64(pid), 10))
	}
	now := monotonic()
	ending, err := r.query(ctx, *p, fmt.Sprintf(commitAgeQuery, strings.Join(committed, ","), strings.Join(own, ",")))
	if err != nil {
		return 0, err
	}
	invisibleSince = allVisible
	for _, text := range ending {
		micros, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("read for how long a commit has been ending: %w", err)
		}
		invisibleSince = min(invisibleSince, now-micros*int64(time.Microsecond))
	}
	return invisibleSince, nil
}

// isGone reports an error of a server that cannot be asked. One that is only too busy can be asked again.
func isUnreachable(err error) bool {
	var refused *pgconn.PgError
	busy := errors.Is(err, context.DeadlineExceeded) || errors.As(err, &refused) && pgerrcode.IsInsufficientResources(refused.Code)
	return err != nil && !busy
}

// runningBelow returns the transactions below xmax that the primary's snapshot ("xmin:xmax:xip,...") does not show:
// those on its list, and those that began after it. Each argument is the only row of an answer.
func runningBelow(snapshot, xmax []string) (xids []string, err error) {
	if len(snapshot) != 1 || len(xmax) != 1 {
		return nil, fmt.Errorf("compare snapshots: %d rows of the primary, %d of the standby", len(snapshot), len(xmax))
	}
	end, err := strconv.ParseUint(xmax[0], 10, 64)
	if err != nil {
		return nil, fmt.Errorf("compare snapshots: %w", err)
	}
	parts := strings.Split(snapshot[0], ":")
	if len(parts) != 3 {
		return nil, fmt.Errorf("compare snapshots: %q is none", snapshot[0])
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

// askShown has the question of the core answered, if there is a new one. The lock is held.
func (s *clientSession) checkVisibility(question session.ShownQuestion) {
	if question.Number == s.mu.visibilityRequest || s.over() {
		return
	}
	s.mu.visibilityRequest = question.Number
	s.shared.visibility.submit(question.Standby, visibilityRequest{since: s.env.lastStandbyResponse, done: func(shows bool) {
		s.callCore(func(core *session.Core) { core.ShownChecked(question.Number, shows) })
	}})
}
