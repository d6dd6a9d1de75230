package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

const (
	maxLoss       = 10 * time.Second
	lossStartWait = 8 * time.Second
	// beyondMaxLoss is how long a standby falls behind in these tests.
	beyondMaxLoss = maxLoss + 5*time.Second
)

// lossTest is an asynchronous cluster with the primary h1, the standby h2 and a short failover.max_loss.
type lossTest struct {
	configTest
	h1, h2 *rig.Host
	writer *ledger.TestWriter

	firstLost time.Time // when the first lost row was acknowledged; finish sets it
}

// startLossTest starts the cluster and a writer. The cluster has a witness unless it has fence devices.
func startLossTest(tt *testing.T, o rig.Options) *lossTest {
	pgtest.Long(tt)
	tt.Parallel()
	o.Servers, o.Witness, o.Watchdog = 2, !o.Fence, pairWatchdog+o.Watchdog
	o.Sections = fmt.Sprintf("failover: {synchronous: off, max_loss: %v, start_wait: %v}\n", maxLoss, lossStartWait)
	in := startWithTimers(tt.Context(), tt, o)
	t := &lossTest{configTest: configTest{restartTest{tt, in}}, h1: in.Hosts[0], h2: in.Hosts[1]}
	t.writer = t.startLedger()
	t.awaitAnswer("yes")
	return t
}

// lossStatus is a part of the JSON output of pgproxy status.
type lossStatus struct {
	Trouble       []struct{ Kind, Reason string }
	Watchdog      struct{ Problems []pcp.Problem }
	FailoverCheck pcp.FailoverCheck `json:"failover_check"`
}

// awaitStatus waits until the status on h2 satisfies ok.
func (t *lossTest) awaitStatus(what string, ok func(lossStatus) bool) {
	t.Helper()
	await.Until(t, what, func(ctx context.Context) error {
		var shown lossStatus
		out, failed := t.h2.PCP(ctx, "status", "-o", "json") // the command also fails if there is a problem
		if err := json.Unmarshal([]byte(out), &shown); err != nil {
			return errors.Join(err, failed)
		}
		if !ok(shown) {
			return fmt.Errorf("the status is %+v", shown)
		}
		return nil
	}, await.Every(500*time.Millisecond))
}

func (t *lossTest) awaitAnswer(want string) {
	t.Helper()
	t.awaitStatus("failover_check.answer is "+want, func(s lossStatus) bool { return s.FailoverCheck.Answer == want })
}

// awaitAdvice waits until a problem of the given kind has the text.
func (t *lossTest) awaitAdvice(kind, text string) {
	t.Helper()
	t.awaitStatus(kind+" names "+text, func(s lossStatus) bool {
		return slices.ContainsFunc(s.Watchdog.Problems, func(p pcp.Problem) bool { return p.Kind == kind && !p.Note && strings.Contains(p.Text, text) })
	})
}

// cutReplication keeps h2 from reaching the server of h1. The members stay connected.
func (t *lossTest) cutReplication() *netlab.Block {
	t.Helper()
	block, err := t.h2.Net.BlockRequests(t.h1.Net, rig.ServerPort)
	t.must(err)
	// The WAL sender could otherwise continue to send until its TCP window is full.
	t.must(t.h1.Exec(t.Context(), "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_replication"))
	return block
}

// writeBeyondLimit waits until the rows that are acknowledged from now on span more than the limit.
func (t *lossTest) writeBeyondLimit() {
	t.Helper()
	t.writer.AwaitWrite(time.Now())
	t.writer.AwaitWrite(time.Now().Add(beyondMaxLoss))
}

// leaveStandbyBehind makes h2 lack more commits than the limit allows, and waits until status says so.
func (t *lossTest) leaveStandbyBehind() *netlab.Block {
	t.Helper()
	block := t.cutReplication()
	t.writeBeyondLimit()
	t.awaitAnswer("no")
	return block
}

// throughout fails the test if check fails at any time during the given period.
func (t *lossTest) throughout(period time.Duration, check func() error) {
	t.Helper()
	for began := time.Now(); time.Since(began) < period; time.Sleep(500 * time.Millisecond) {
		t.must(check())
	}
}

// isStandby returns an error if the server of h2 runs as a primary.
func (t *lossTest) isStandby() error {
	if slices.Contains(t.in.Primaries(t.Context()), t.h2) {
		return errors.New("h2 was promoted, want it to stay a standby")
	}
	return nil
}

// awaitWriteOn waits for the next acknowledged row, which must come from the server of h.
func (t *lossTest) awaitWriteOn(h *rig.Host) {
	t.Helper()
	t.writer.AwaitWrite(time.Now())
	if rows := t.writer.Acked(); rows[len(rows)-1].Address() != h.IP {
		t.Fatalf("%s has acknowledged the last row, want %s (%s)", rows[len(rows)-1].Server, h.Name, h.IP)
	}
}

// awaitStreaming waits until the server of h streams from the primary, and status has no problem.
func (t *lossTest) awaitStreaming(h *rig.Host) {
	t.Helper()
	await.Until(t, h.Name+" streams", func(ctx context.Context) error {
		state, err := h.Query(ctx, "SELECT status FROM pg_stat_wal_receiver")
		return errors.Join(err, await.Equal(state, "streaming"))
	})
	t.awaitStatus("there is no problem", func(s lossStatus) bool { return len(s.Trouble) == 0 })
}

// finish stops the writer, and returns the span of its lost rows.
func (t *lossTest) finish() time.Duration {
	t.Helper()
	lost := t.writer.Finish(len(t.writer.Attempts())).Lost
	if len(lost) == 0 {
		return 0
	}
	t.firstLost = lost[0].Done
	return lost[len(lost)-1].Sent.Sub(lost[0].Done)
}

// finishBeyondLimit stops the writer, and checks that the test has really given up more than the limit.
func (t *lossTest) finishBeyondLimit() {
	t.Helper()
	if span := t.finish(); span <= maxLoss {
		t.Errorf("the lost rows span %v, want more than %v", span, maxLoss)
	}
}

func TestMaxLossRestartsCrashedPrimary(tt *testing.T) {
	t := startLossTest(tt, rig.Options{})
	block := t.leaveStandbyBehind()
	t.must(t.h1.KillServer())
	t.awaitWriteOn(t.h1)
	t.must(block.Remove())
	t.awaitStreaming(t.h2)
	t.awaitAnswer("yes")
	t.writer.Finish(0)
}

// TestMaxLossWaitsForOperator loses the primary's host, and then the power of the other hosts.
func TestMaxLossWaitsForOperator(tt *testing.T) {
	const acceptAdvice = "pgproxy promote h2 --accept-loss"
	t := startLossTest(tt, rig.Options{Disk: 1 << 30, SplitDisks: true})
	block := t.leaveStandbyBehind()
	t.must(errors.Join(t.h1.SwitchOff(), block.Remove()))
	t.awaitAdvice("not_replaced", acceptAdvice)
	t.throughout(2*lossStartWait, t.isStandby)

	witness := t.in.Host("w1")
	t.must(errors.Join(rig.SwitchOffTogether([]*rig.Host{t.h2, witness}), t.h2.SwitchOn(), witness.SwitchOn()))
	await.Until(t, "the server of h2 runs", func(ctx context.Context) error { return t.h2.Exec(ctx, "SELECT 1") })
	t.throughout(3*lossStartWait, t.isStandby)
	t.awaitAdvice("not_replaced", acceptAdvice)

	if out, err := t.h2.PCP(t.Context(), "promote", "h2", "--yes"); err == nil || !strings.Contains(out+err.Error(), acceptAdvice) {
		t.Fatalf("promote gives %q and %v, want a refusal that names %s", out, err, acceptAdvice)
	}
	t.await(t.h2, "status", "What to do: bring h1 back, or give up the commits that h2 lacks: run "+acceptAdvice)
	t.run(t.h2, strings.TrimPrefix(acceptAdvice, "pgproxy ")+" --yes", true, "To keep them, run pgproxy detach h1")
	t.awaitWriteOn(t.h2)
	t.run(t.h2, "history", true, "(promote --accept-loss)", "may have lost the commits after")
	t.run(t.h2, "detach h1", true)
	t.must(t.h1.SwitchOn())
	t.await(t.h1, "nodes", "detached")
	t.throughout(lossStartWait, t.staysStopped)
	t.run(t.h2, "attach h1", true)
	t.awaitStreaming(t.h1)
	t.finishBeyondLimit()
	t.checkMissingAfter()
}

// staysStopped returns an error if the server of h1 runs, as it would after a rewind.
func (t *lossTest) staysStopped() error {
	if t.h1.ServerRuns() {
		return errors.New("the server of h1 runs, want it to stay stopped")
	}
	return nil
}

// checkMissingAfter compares the time in the history with the first lost row. The writer must have finished.
func (t *lossTest) checkMissingAfter() {
	t.Helper()
	var history []pcp.Change
	t.must(json.Unmarshal([]byte(t.run(t.h2, "history -o json", true)), &history))
	i := slices.IndexFunc(history, func(c pcp.Change) bool { return c.To == "h2" })
	if i < 0 || history[i].MissingAfter.IsZero() || !history[i].MissingAfter.Before(t.firstLost) {
		t.Errorf("the history is %+v, want a failover that has lost commits after a time before %v", history, t.firstLost)
	}
	t.Logf("the first lost row is of %v:\n%s", t.firstLost, t.run(t.h2, "history", true)+t.run(t.h2, "events", true))
}

// failOverWithoutLimit lifts the limit, and loses the primary's host while h2 lacks more than that.
func (t *lossTest) failOverWithoutLimit() {
	t.Helper()
	block := t.leaveStandbyBehind()
	t.run(t.h2, "config set failover.max_loss=unlimited", true)
	t.must(errors.Join(t.h1.SwitchOff(), block.Remove()))
	t.awaitWriteOn(t.h2)
}

func TestMaxLossUnlimited(tt *testing.T) {
	t := startLossTest(tt, rig.Options{})
	t.failOverWithoutLimit()
	t.must(t.h1.SwitchOn())
	t.awaitStreaming(t.h1)
	t.finishBeyondLimit()
}

// TestMaxLossKeepsCommits restores the limit before the former primary returns with the lost rows.
func TestMaxLossKeepsCommits(tt *testing.T) {
	t := startLossTest(tt, rig.Options{})
	t.failOverWithoutLimit()
	t.run(t.h2, fmt.Sprint("config set failover.max_loss=", maxLoss), true)
	t.must(t.h1.SwitchOn())
	t.awaitAdvice("commits_kept", "pgproxy recover")
	t.await(t.h2, "nodes", "quarantine")
	t.throughout(lossStartWait, t.staysStopped)
	t.run(t.h2, "recover h1 --yes", true)
	t.awaitStreaming(t.h1)
	t.finishBeyondLimit()
}

// TestMaxLossIgnoresIdlePrimary cuts the standby off while the primary writes WAL without a commit of an application.
func TestMaxLossIgnoresIdlePrimary(tt *testing.T) {
	t := startLossTest(tt, rig.Options{Settings: map[string]string{"autovacuum": "off", "autovacuum_naptime": "1s"}})
	t.writeBeyondLimit() // enough rows for an ANALYZE
	rows := fmt.Sprint(t.writer.Finish(0).Kept)
	awaitValue := func(h *rig.Host, sql, want string) {
		t.Helper()
		await.Until(t, sql+" on "+h.Name, func(ctx context.Context) error {
			got, err := h.QueryApp(ctx, sql)
			return errors.Join(err, await.Equal(got, want))
		})
	}
	hasRows := "SELECT count(*) >= " + rows + " FROM rows"
	awaitValue(t.h2, hasRows, "t")
	t.throughout(lossStartWait, t.isStandby) // the leader records the standby's position meanwhile

	block := t.cutReplication()
	t.must(errors.Join(t.h1.Exec(t.Context(), "ALTER SYSTEM SET autovacuum = on"), t.h1.Exec(t.Context(), "SELECT pg_reload_conf()")))
	awaitValue(t.h1, "SELECT autoanalyze_count > 0 FROM pg_stat_user_tables WHERE relname = 'rows'", "t")
	t.throughout(beyondMaxLoss, func() error { return t.h1.Exec(t.Context(), "CHECKPOINT") })
	t.must(errors.Join(t.h1.SwitchOff(), block.Remove()))
	awaitValue(t.h2, "SELECT pg_is_in_recovery()", "f")
	awaitValue(t.h2, hasRows, "t")
	t.must(t.h1.SwitchOn())
	t.awaitStreaming(t.h1)
}

func TestMaxLossIgnoresUnreplayedWAL(tt *testing.T) {
	t := startLossTest(tt, rig.Options{})
	t.must(t.h2.Exec(t.Context(), "SELECT pg_wal_replay_pause()"))
	t.writeBeyondLimit()
	behind, err := t.h2.Query(t.Context(), fmt.Sprintf("SELECT now() - pg_last_xact_replay_timestamp() > '%v'", maxLoss))
	if behind != "t" {
		t.Fatalf("the replay is behind by more than the limit: %q (%v), want t", behind, err)
	}
	t.must(t.h1.SwitchOff())
	t.awaitWriteOn(t.h2)
	if span := t.finish(); span > time.Second {
		t.Errorf("the lost rows span %v, want at most the last second", span)
	}
}

// TestMaxLossBeforeFence silences the primary's host twice. The standby may switch it off only when it has caught up.
func TestMaxLossBeforeFence(tt *testing.T) {
	const fencesWithin = 30 * time.Second
	t := startLossTest(tt, rig.Options{Fence: true, Watchdog: "two_hosts: fence\n"})
	silence := func() { t.must(errors.Join(t.h1.Net.Cut(), t.h1.KillMember())) }
	block := t.leaveStandbyBehind()
	silence()
	t.throughout(fencesWithin, func() error {
		if t.h1.IsOff() {
			return errors.New("h1 was switched off, want it to stay on")
		}
		return t.isStandby()
	})
	t.must(errors.Join(block.Remove(), t.h1.Net.Heal(), t.h1.StartMember()))
	t.awaitWriteOn(t.h1)
	t.awaitStreaming(t.h2)
	t.awaitAnswer("yes")
	t.writer.Finish(0)

	silence()
	await.True(t, "h1 is switched off", t.h1.IsOff, await.Limit(fencesWithin))
	await.True(t, "h2 is promoted", func() bool { return t.isStandby() != nil })
}
