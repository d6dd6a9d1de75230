package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

const (
	// guaranteeEvery is how often the Guarantee of a running primary is looked after.
	guaranteeInterval = 250 * time.Millisecond
	// testWait bounds a test write.
	testWriteTimeout = 3 * time.Second
	// changedShown is for how long it is reported that somebody else has changed synchronous_standby_names.
	changeReportTime = 10 * time.Second
)

// guaranteed is what the leader is told of a primary's synchronous replication.
type syncReport struct {
	id                 uint64 // as cluster.Local has it
	followers, stalled []string
	renamed            bool
	changed            string    // the value that somebody else has set
	changedAt          time.Time // when that was last seen
}

// replicationWatch is what keepGuarantee remembers between two looks.
type replicationWatch struct {
	tested    TestWrite
	wanted    string // the synchronous_standby_names of the Guarantee at the last look
	setting   string // that of a primary at the last look
	senders   senderWatch
	impostors impostorWatch
}

// keepGuarantee keeps synchronous_standby_names as the State has it, and watches the WAL senders of a primary, until ctx ends.
func (a *Agent) keepGuarantee(ctx context.Context) {
	var watch replicationWatch
	var before, lastLogged string
	for {
		changed := a.deps.Changed() // taken before State is read
		managing := a.deps.State().Guarantee != nil || a.deps.Bounds().Synchronous || a.files.ownsSyncNames()
		bounded, cancel := context.WithTimeout(ctx, 3*testWriteTimeout)
		err := a.reconcileGuarantee(bounded, &watch, managing)
		cancel()
		text := ""
		if err != nil && ctx.Err() == nil {
			text = err.Error()
		}
		if text != "" && !errors.Is(err, errCommandLine) {
			a.reportGuarantee(syncReport{})
		}
		if text != "" && text == before && text != lastLogged { // else the server may have been stopped just then
			a.log.Warn("keep synchronous_standby_names", "err", err)
			lastLogged = text
		}
		before = text
		wait := housekeepingInterval
		if managing || watch.setting != "" || watch.impostors.hasSuspects() {
			wait = guaranteeInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// lookAfterGuarantee looks at the server once, and does the next step. Unless pgproxy manages synchronous_standby_names, it only
// looks for impostors.
func (a *Agent) reconcileGuarantee(ctx context.Context, watch *replicationWatch, managing bool) error {
	v := GuaranteeView{Backend: a.deps.Backend, State: a.deps.State(), Own: a.files.ownsSyncNames()}
	if g := v.State.Guarantee; g != nil && g.Setting() != watch.wanted { // the names may change without a new ID
		watch.wanted, watch.tested = g.Setting(), TestWrite{}
	}
	tested := &watch.tested
	l := a.local.Load()
	v.Tested, v.Standby = *tested, l.Server == cluster.ServerStandby
	v.Primary = l.Server == cluster.ServerPrimary && v.State.Primary == v.Backend && l.Timeline == v.State.Timeline
	if v.State.LastPrimary() != v.Backend {
		watch.setting, watch.impostors = "", impostorWatch{}
		a.reportImpostors(&watch.impostors)
	}
	if !v.Standby && l.Server != cluster.ServerPrimary || !a.deps.Managed || !managing && !v.Primary {
		a.reportGuarantee(syncReport{})
		return nil
	}
	flushed, err := a.readSenders(ctx, &v)
	if err != nil {
		return err
	}
	if v.Primary {
		watch.setting = v.Setting
		if err := a.watchImpostors(ctx, &watch.impostors, &v, flushed); err != nil {
			return err
		}
	}
	if !managing {
		a.reportGuarantee(syncReport{})
		return nil
	}
	if err := a.watchSenders(ctx, &watch.senders, &v, flushed); err != nil {
		return err
	}
	step := NextGuarantee(v)
	now := syncReport{id: step.InForce}
	if v.Primary {
		now.followers, now.stalled, now.renamed = v.Followers(), v.stalled(), v.Renamed()
	}
	if step.Changed {
		a.log.Warn("synchronous_standby_names was changed, and is put back", "to", v.Setting, "back", *step.Set)
		now.changed, now.changedAt, *tested = v.Setting, time.Now(), TestWrite{}
	}
	a.reportGuarantee(now)
	switch {
	case step.HandBack:
		return a.resetSyncNames(ctx, v.State)
	case step.Set != nil:
		if v.Primary {
			if err := a.confirmGuarantee(ctx, v.State); err != nil {
				return err
			}
		}
		return a.setSyncNames(ctx, *step.Set)
	case step.Test:
		end, err := a.writeTest(ctx)
		if err == nil {
			*tested = TestWrite{ID: v.State.Guarantee.ID, End: end}
		}
		return err
	}
	return nil
}

// reportGuarantee has the leader told. A change by somebody else is seen once, so it stays in the report whatever fails next.
func (a *Agent) reportGuarantee(now syncReport) {
	before := cmp.Or(a.syncReport.Load(), &syncReport{})
	if now.changedAt.IsZero() {
		now.changed, now.changedAt = before.changed, before.changedAt
	}
	a.syncReport.Store(&now)
	if before.id != now.id || before.renamed != now.renamed || !slices.Equal(before.followers, now.followers) || !slices.Equal(before.stalled, now.stalled) {
		a.deps.Nudge()
	}
}

// addGuarantee adds what the leader is to know to a report.
func (a *Agent) addGuarantee(l *cluster.Local) {
	g := a.syncReport.Load()
	if g == nil || l.Server != cluster.ServerPrimary {
		return
	}
	l.Guaranteed, l.Followers, l.Stalled, l.Renamed = g.id, g.followers, g.stalled, g.renamed
	if !g.changedAt.IsZero() && time.Since(g.changedAt) < changeReportTime {
		p := cluster.LocalProblem{Kind: cluster.ProblemSyncChanged.String(), Detail: sqlquote.Literal(g.changed)}
		l.Problems = append(slices.Clip(l.Problems), p)
	}
}

// confirmGuarantee asks the leader whether the State that this member has applied is in force: one from before a restart could end
// the wait of commits that others rely on.
func (a *Agent) confirmGuarantee(ctx context.Context, seen *cluster.State) error {
	ctx, cancel := context.WithTimeout(ctx, leaseLength)
	defer cancel()
	if err := a.deps.Confirm(ctx, "set synchronous_standby_names"); err != nil {
		return &unconfirmedError{err}
	}
	now := a.deps.State()
	if now.Primary != seen.Primary || now.Timeline != seen.Timeline || now.Operation.BarrierBegun() || (now.Guarantee == nil) != (seen.Guarantee == nil) ||
		now.Guarantee != nil && (now.Guarantee.ID != seen.Guarantee.ID || now.Guarantee.Setting() != seen.Guarantee.Setting()) {
		return &unconfirmedError{errStateChanged}
	}
	return nil
}

// readSenders reads the setting and the WAL senders. It returns the end of a primary's flushed WAL.
func (a *Agent) readSenders(ctx context.Context, v *GuaranteeView) (flushed cluster.LSN, err error) {
	results, err := a.localConn.exec(ctx, `SELECT current_setting('synchronous_standby_names'), CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END;
		SELECT application_name, slot_name, state = 'streaming', sync_priority, flush_lsn, replay_lsn, pid,
			sync_state IN ('sync', 'quorum'), coalesce(host(client_addr), 'a local socket')
		FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid`)
	if err != nil {
		return 0, fmt.Errorf("look at the synchronous standbys: %w", err)
	}
	r := rowReader{row: textRows(results[0])[0]}
	v.Setting, flushed = r.text(), r.lsn()
	for _, r.row = range textRows(results[1]) {
		v.Senders = append(v.Senders, Sender{
			Name: r.text(), Slot: r.text(), Streams: r.text() == "t", Priority: int(r.number()), Flush: r.lsn(), Replay: r.lsn(), PID: int(r.number()),
			Counts: r.text() == "t", Address: r.text(),
		})
	}
	if r.err != nil {
		return 0, fmt.Errorf("look at the synchronous standbys: %w", r.err)
	}
	return flushed, nil
}

// errCommandLine: nobody can change synchronous_standby_names while the server runs.
var errCommandLine = errors.New("synchronous_standby_names stays as it is: it is set on the server's command line")

// setSyncNames sets synchronous_standby_names and waits until new sessions have it.
func (a *Agent) setSyncNames(ctx context.Context, value string) error {
	row, err := query(ctx, &a.localConn, "SELECT source = 'command line', setting FROM pg_settings WHERE name = 'synchronous_standby_names'")
	switch {
	case err != nil:
		return fmt.Errorf("set synchronous_standby_names: %w", err)
	case row[0] == "t" && row[1] == value:
		return nil
	case row[0] == "t":
		return errCommandLine
	}
	if !a.files.ownsSyncNames() {
		if err := writeFile(a.files.syncNames(), nil); err != nil {
			return fmt.Errorf("note that synchronous_standby_names is pgproxy's: %w", err)
		}
	}
	if err := a.alterSystem(ctx, []setting{{"synchronous_standby_names", value}}); err != nil {
		return fmt.Errorf("set synchronous_standby_names: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	err = pollUntil(ctx, func() (bool, error) {
		row, err := query(ctx, &a.localConn, "SHOW synchronous_standby_names")
		return err == nil && row[0] == value, err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("synchronous_standby_names stays as it was: the server has not read its files again")
	}
	return err
}

// handBackSyncNames has the operator's value of synchronous_standby_names in force again.
func (a *Agent) resetSyncNames(ctx context.Context, seen *cluster.State) error {
	if err := a.confirmGuarantee(ctx, seen); err != nil {
		return err
	}
	if err := a.alterSystem(ctx, nil, "synchronous_standby_names"); err != nil {
		return fmt.Errorf("hand synchronous_standby_names back: %w", err)
	}
	a.log.Info("synchronous_standby_names is as postgresql.conf has it again")
	return remove(a.files.syncNames())
}

// writeTest commits something that changes nothing, sees that the commit waits for a standby, and returns where the log ended
// after it. The wait may last for less than a millisecond, so the server itself looks for it in a loop.
func (a *Agent) writeTest(ctx context.Context) (cluster.LSN, error) {
	ctx, cancel := context.WithTimeout(ctx, testWriteTimeout)
	defer cancel()
	writer, err := a.connect(ctx)
	if err != nil {
		return 0, err
	}
	defer closeConn(writer)
	watcher, err := a.connect(ctx)
	if err != nil {
		return 0, err
	}
	defer closeConn(watcher)
	if _, err := queryRows(ctx, writer, "SET synchronous_commit = on"); err != nil {
		return 0, err
	}
	ended := false
	defer func() { // it would wait on if its standby has been lost
		if ended {
			return
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.cfg.Timeout)
		defer cancel()
		_, _ = queryRows(ctx, &a.localConn, fmt.Sprintf("SELECT pg_terminate_backend(%d)", writer.PID()))
	}()
	watch := fmt.Sprintf(`SELECT EXISTS (SELECT FROM generate_series(1, 2000) n, pg_stat_get_activity(%d + 0 * n) WHERE wait_event = 'SyncRep')`, writer.PID())
	for {
		written := make(chan error, 1)
		a.background.Go(func() {
			_, err := queryRows(ctx, writer, "SELECT pg_logical_emit_message(true, 'pgproxy', '')")
			written <- err
		})
		row, err := query(ctx, watcher, watch)
		if err == nil && row[0] == "t" {
			if row, err = query(ctx, watcher, "SELECT pg_current_wal_flush_lsn()"); err != nil {
				return 0, err
			}
			select {
			case <-written:
				ended = true
			case <-ctx.Done():
			}
			r := rowReader{row: row}
			return r.lsn(), r.err
		}
		if err = errors.Join(err, <-written); err != nil {
			return 0, fmt.Errorf("see a commit wait for a synchronous standby: %w", err)
		}
	}
}
