package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

const (
	// primarySample reads the primary's position. The statement takes its snapshot first, so the position covers every
	// commit that the snapshot shows.
	primarySample = `SELECT pg_current_wal_insert_lsn(), pg_walfile_name(pg_current_wal_insert_lsn()),
		pg_size_bytes(current_setting('wal_segment_size')), current_setting('wal_block_size'),
		pg_current_snapshot(), pg_snapshot_xmax(pg_current_snapshot())`

	// standbySample reads a standby's replay position, and its column order matters. The timeline is read
	// after the position, so the position is in that timeline's history. pg_is_in_recovery comes last: if it
	// is still true, the earlier columns were also read during recovery.
	standbySample = `SELECT pg_last_wal_replay_lsn(), pg_snapshot_xmin(pg_current_snapshot()), ` + standbyTimeline + `, pg_is_in_recovery()`
)

// errReconnectBackoff means that a sample was skipped because an attempt to connect failed less than
// reconnectDelay ago.
var errReconnectBackoff = errors.New("the WAL position was not read, because the last connection attempt failed a moment ago")

// errNotStandby means that a backend other than the cluster's primary leads to a server that is not in recovery.
var errNotStandby = errors.New("the server has no replay position, because it is a primary")

// positionReader keeps a connection to one backend and reads its WAL position: the insert position if the
// backend is currently the cluster's primary, and the replay position otherwise. The fields from conn onward
// belong to the reader's own goroutine.
type positionReader struct {
	s      *Sampler
	target Target
	name   string        // same as target.Name
	wake   chan struct{} // requests a sample; capacity 1
	hasten notify.Signal // requests a sample without the usual pause

	// generation is incremented whenever the reader's connection and published position become invalid. It is
	// guarded by Sampler.mu.
	generation uint64
	connected  atomic.Bool   // true while conn is not nil
	probed     atomic.Uint64 // ID of the server that the prober last reached, or 0 (see moves.go)
	skipped    atomic.Bool   // true if that server provides no WAL positions

	sent         atomic.Uint64 // last round whose query was sent to this backend; 0 if that round has failed
	hurriedUntil atomic.Int64  // end of the hurryWindow, in nanoseconds since Sampler.begin

	conn           *pgconn.PgConn // nil while disconnected
	connGeneration uint64         // value of generation when conn was opened
	server         uint64         // ID of the server behind conn
	missed         uint64         // ID of the server that a new connection failed to reach at missedAt
	missedAt       time.Time
	// timeline is the highest timeline seen on conn. It is remembered because a later sample may get an
	// outdated one from the control file.
	timeline uint32
	started  time.Time // start of the last sample
	failed   time.Time // time of the last failed attempt to connect; zero after a success

	snapshot  string        // the primary's snapshot in the last sample on conn, or ""
	commitLSN cluster.LSN   // see primaryPosition
	fastest   time.Duration // shortest time of a sample of the primary on conn, or 0
}

// notify wakes the reader. If the reader is busy, it takes another sample afterward, because the running
// query may have been sent too early for the caller.
func (a *positionReader) notify() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// run reads the WAL position whenever the reader is woken, until ctx ends.
func (a *positionReader) run(ctx context.Context) {
	defer a.close()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for again := false; ; again = a.readOnce(ctx) {
		gap := minSampleGap
		if a.urgent() {
			gap = hurriedSampleGap
		}
		pause.Reset(time.Until(a.started.Add(gap)))
		select {
		case <-ctx.Done():
		case <-a.hasten:
		case <-pause.C:
			if !again {
				a.waitIdle(ctx)
			}
		}
		if ctx.Err() != nil {
			return
		}
		// Consume the pending wake-ups, which the coming sample serves. Any request that arrives later triggers another sample.
		for _, pending := range []chan struct{}{a.wake, a.hasten} {
			select {
			case <-pending:
			default:
			}
		}
	}
}

// urgent reports whether reads are waiting for this standby, and it may lack a commit of the latest round.
func (a *positionReader) urgent() bool {
	samples := a.s.Samples()
	return time.Since(a.s.begin) < time.Duration(a.hurriedUntil.Load()) && !samples.HasCommits(a.name, samples.Round)
}

// readOnce takes one sample, unless none was requested recently. It returns true if the sample succeeded and
// the backend is a standby that has not caught up, so that it should be sampled again.
func (a *positionReader) readOnce(ctx context.Context) bool {
	if a.connGeneration != a.s.generationOf(a) {
		a.close()
	}
	if !a.s.recentlyRequested() || a.skipped.Load() {
		return false // nobody needs a sample, as when the reader was woken only to close its connection
	}
	a.started = time.Now()
	ctx, cancel := context.WithTimeout(ctx, time.Duration(a.s.timeout.Load()))
	defer cancel()
	primary, _ := a.s.primary()
	connected := a.conn != nil
	if a.name == primary {
		a.s.stallsAt.CompareAndSwap(0, int64(time.Since(a.s.begin)+stalledAfter))
	}
	if err := a.read(ctx, a.name == primary); err != nil {
		if a.name == primary {
			a.sent.Store(0)
			a.s.stallsAt.Store(-1)
		}
		if errors.Is(err, errReconnectBackoff) || errors.Is(err, errNotStandby) || errors.Is(ctx.Err(), context.Canceled) {
			return false
		}
		if a.conn == nil || a.conn.IsClosed() {
			a.dropConn()
		}
		if connected {
			// A sample failed on an established connection, so ask for an immediate health check. Failures to
			// connect need no such request, because the regular probes detect them.
			a.s.requestProbe(a.name)
		}
		return false
	}
	return a.name != primary && behind(a.s.Samples(), a.name)
}

func (a *positionReader) read(ctx context.Context, primary bool) error {
	if err := a.open(ctx); err != nil {
		return err
	}
	if primary {
		return a.readPrimary(ctx)
	}
	return a.readStandby(ctx)
}

func (a *positionReader) readPrimary(ctx context.Context) error {
	// Assign the round number before sending the query. Sampler.Mark promises that any round with a higher
	// number than its result queries the primary after the call to Mark.
	round := a.s.round.Add(1)
	a.sent.Store(round)
	began := time.Now()
	r, err := a.query(ctx, primarySample)
	if err != nil {
		return err
	}
	lsn, timeline := r.lsn(), r.fileTimeline(r.text())
	lsn = trimHeader(lsn, r.uint(64), r.uint(64))
	snapshot, xmax := r.text(), r.uint(64)
	if r.err != nil {
		return fmt.Errorf("sample primary: %w", r.err)
	}
	if a.connGeneration != a.s.generationOf(a) {
		a.hasten.Set() // writes may already go to another server, so take the sample again on a new connection
		return nil
	}
	if snapshot != a.snapshot {
		a.snapshot, a.commitLSN = snapshot, lsn
	}
	took := time.Since(began)
	a.fastest = min(cmp.Or(a.fastest, took), took)
	a.s.publishPrimary(a.name, round, timeline, primaryPosition{lsn: lsn, commitLSN: a.commitLSN, xmax: xmax}, took-a.fastest)
	return nil
}

func (a *positionReader) readStandby(ctx context.Context) error {
	r, err := a.query(ctx, standbySample)
	if err != nil {
		return err
	}
	lsn, xmin, timeline, recovery := r.lsn(), r.uint(64), uint32(r.uint(32)), r.text()
	if r.err != nil {
		return fmt.Errorf("sample standby: %w", r.err)
	}
	if recovery != "t" {
		a.s.withdraw(a.name) // the standby was promoted, so its replay position no longer applies
		return errNotStandby
	}
	a.timeline = max(a.timeline, timeline)
	a.s.publishReplayed(a, a.connGeneration, cluster.Replayed{Backend: a.name, Server: a.server, Timeline: a.timeline, LSN: lsn, Xmin: xmin})
	return nil
}

// query runs one of the prepared statements and returns its only row.
func (a *positionReader) query(ctx context.Context, sql string) (*row, error) {
	result := a.conn.ExecPrepared(ctx, statementName(sql), nil, nil, nil).Read()
	if result.Err != nil {
		return nil, fmt.Errorf("sample: %w", result.Err)
	}
	if len(result.Rows) != 1 {
		return nil, fmt.Errorf("a query that samples the WAL position returned %d rows instead of 1", len(result.Rows))
	}
	return &row{values: result.Rows[0]}, nil
}

func statementName(sql string) string {
	if sql == primarySample {
		return "primary"
	}
	return "standby"
}

// open connects to the backend if the reader has no connection.
func (a *positionReader) open(ctx context.Context) error {
	if a.conn != nil {
		return nil
	}
	if !a.failed.IsZero() && time.Since(a.failed) < reconnectDelay {
		return errReconnectBackoff
	}
	// Read the generation before connecting. If the reader is invalidated during the attempt, the new
	// connection then counts as stale too.
	generation := a.s.generationOf(a)
	conn, server, err := a.connectToProbed(ctx)
	if err != nil {
		a.failed = time.Now()
		return err
	}
	a.conn, a.connGeneration, a.timeline, a.failed = conn, generation, 0, time.Time{}
	a.snapshot, a.fastest = "", 0
	a.connected.Store(true)
	a.server = server
	return nil
}

func (a *positionReader) connect(ctx context.Context) (*pgconn.PgConn, error) {
	conn, _, err := a.s.connector.connect(ctx, a.s.conn, a.name, time.Duration(a.s.timeout.Load()))
	if err != nil {
		return nil, fmt.Errorf("sample: %w", err)
	}
	for _, sql := range []string{primarySample, standbySample} {
		if _, err := conn.Prepare(ctx, statementName(sql), sql, nil); err != nil {
			pgprobe.Disconnect(conn)
			return nil, fmt.Errorf("sample: %w", err)
		}
	}
	return conn, nil
}

// dropConn closes the connection and discards the replay position that was read on it.
func (a *positionReader) dropConn() {
	a.close()
	a.s.drop(a)
}

func (a *positionReader) close() {
	if a.conn == nil {
		return
	}
	pgprobe.Disconnect(a.conn)
	a.conn = nil
	a.connected.Store(false)
}

// waitIdle waits until the reader is woken, ctx ends or the connection closes. Watching the idle connection
// detects a server shutdown immediately instead of at the next sample.
func (a *positionReader) waitIdle(ctx context.Context) {
	if a.conn == nil {
		select {
		case <-ctx.Done():
		case <-a.wake:
		case <-a.hasten:
		}
		return
	}
	watch, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for watch.Err() == nil && !a.conn.IsClosed() {
			// The session listens on no channel, so in practice this returns only on an error or
			// cancellation.
			_ = a.conn.WaitForNotification(watch)
		}
	}()
	select {
	case <-ctx.Done():
	case <-a.wake:
	case <-a.hasten:
	case <-ended:
	}
	stop()
	<-ended
	if ctx.Err() == nil && a.conn.IsClosed() {
		a.dropConn()
		a.s.requestProbe(a.name)
	}
}
