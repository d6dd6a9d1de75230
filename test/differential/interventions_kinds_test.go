package differential

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// An intervention makes pgproxy refuse, repeat or reroute statements.
type intervention struct {
	name    string
	share   int  // number of rounds in the short run, and weight in the long one
	endless bool // the script needs an endlessRead
	// run begins the intervention, lets the session continue, and restores the cluster. It reports whether it had an effect.
	run func(*round) bool
}

var interventions = []intervention{
	{"full pool", 6, false, (*round).fillPool},
	{"pause", 3, false, (*round).pause},
	{"cancel request", 2, false, (*round).cancel},
	{"limit", 2, true, (*round).exceedLimit},
	{"switchover", 1, false, (*round).switchOver},
	{"killed process", 1, true, (*round).killProcess},
	{"lost standby", 1, false, (*round).loseStandby},
}

// fails continues the script until its first failure, and reports whether that has the given SQLSTATE.
func (r *round) fails(code string) bool {
	r.session.send(r.until)
	r.session.receiveUntilFailure()
	return slices.Contains(r.session.codes, code)
}

// during calls step repeatedly in another goroutine while main runs.
func (r *round) during(main func(), step func()) {
	var steps sync.WaitGroup
	defer steps.Wait()
	ctx, stop := context.WithCancel(r.t.Context())
	defer stop()
	steps.Go(func() {
		_ = await.Poll(ctx, "the intervention ends", func(context.Context) error { // It ends with ctx.
			step()
			return errors.New("it continues")
		}, await.Every(20*time.Millisecond))
	})
	main()
}

func (r *round) fillPool() bool {
	other := r.connectProxy(r.route)
	defer other.Close(r.t.Context())
	return query(r.t.Context(), other, "BEGIN; SELECT txid_current()").code == "" && r.fails("53300")
}

// paused pauses the cluster, and returns the function that resumes it.
func (r *round) paused() (resume func()) {
	running := false
	_, err := r.operator.Pause(r.t.Context(), time.Millisecond, 0, func([]pcp.Session) error {
		running = true
		return nil
	})
	if !running { // The pause also holds if the script's transaction is still open.
		must(r.t, err)
	}
	return func() {
		_, err := r.operator.Resume(r.t.Context())
		must(r.t, err)
	}
}

func (r *round) pause() bool {
	defer r.paused()()
	return r.fails("57P03")
}

// cancel cancels a statement that waits in pgproxy. On a server, a cancel request has PostgreSQL's own consequences,
// which do not keep the rules.
func (r *round) cancel() (hit bool) {
	defer r.paused()()
	r.during(func() { hit = r.fails("57014") }, func() {
		all, err := r.operator.Sessions(r.t.Context())
		if slices.ContainsFunc(all, func(s pcp.Session) bool { return s.State == "held" }) {
			err = r.session.conn.CancelRequest(r.t.Context())
		}
		if err != nil {
			r.t.Errorf("cancel the waiting statement: %v", err)
		}
	})
	return hit
}

func (r *round) exceedLimit() bool { return r.fails("57014") }

// killProcess kills each process that runs endlessRead, as the kernel does with a statement that needs too much memory.
func (r *round) killProcess() bool {
	s := r.session
	var killed []int
	r.during(func() {
		s.send(len(s.script.messages))
		s.receiveAll()
	}, func() {
		for _, h := range r.cluster.Hosts {
			// The query fails while the server restarts.
			text, _ := h.Query(r.t.Context(), "SELECT pid FROM pg_stat_activity WHERE usename = 'app' AND state = 'active' AND query LIKE '%endless%'")
			if pid, err := strconv.Atoi(text); err == nil && !slices.Contains(killed, pid) && syscall.Kill(pid, syscall.SIGKILL) == nil {
				killed = append(killed, pid)
			}
		}
	})
	// If the server restarts slowly, a repetition shows only in the error.
	blamed := slices.Contains(s.codes, "57P02") || slices.Contains(s.codes, "08007") || slices.Contains(s.codes, "57014")
	// A process that has just sent rows gets no blame (see compatibility.md), and its batch cannot have been repeated.
	sentRows := slices.ContainsFunc(s.responses, func(b batchResponse) bool { return b.code == "40001" && len(b.rows) > 0 })
	if len(killed) > 1 || len(killed) == 1 && !blamed && !sentRows {
		r.t.Errorf("the statement has crashed %d processes and has the errors %v, want one process and 57P02 or 08007", len(killed), s.codes)
	}
	r.awaitHealthy()
	return slices.Contains(s.codes, "57P02")
}

// standbys returns the two standbys in a random order.
func (r *round) standbys() (one, other *rig.Host) {
	all := slices.DeleteFunc(slices.Clone(r.cluster.Hosts), func(h *rig.Host) bool { return h == r.primary })
	i := r.IntN(2)
	return all[i], all[1-i]
}

// loseStandby kills a standby, which its agent starts again.
func (r *round) loseStandby() bool {
	lost, _ := r.standbys()
	must(r.t, lost.FreezeServer()) // Reads that reach the standby are then in flight when it dies.
	r.session.send(r.until)
	_, err := r.operator.Sessions(r.t.Context())
	must(r.t, errors.Join(err, pgserver.Signal(lost.ServerProcesses(), syscall.SIGKILL)))
	r.session.receiveAll()
	await.Until(r.t, lost.Name+" runs again", func(ctx context.Context) error { return lost.Exec(ctx, "SELECT") })
	r.awaitHealthy()
	return true
}

// switchOver promotes one standby while the other lacks a commit. New sessions of the application keep reading that commit.
func (r *round) switchOver() bool {
	t, ctx := r.t, r.t.Context()
	next, late := r.standbys()
	must(t, late.Exec(ctx, "SELECT pg_wal_replay_pause()"))
	writer := r.connectProxy(pgtest.AppDatabase)
	defer writer.Close(ctx)
	marker := strconv.Itoa(-r.lastID)
	await.Until(t, "a row is committed", func(ctx context.Context) error {
		return writer.Exec(ctx, "INSERT INTO entries VALUES ("+marker+")").Close()
	})
	var others sync.WaitGroup
	defer others.Wait()
	others.Go(func() {
		if _, err := r.operator.Promote(ctx, next.Name, 0, func(pcp.Event) error { return nil }); err != nil {
			t.Errorf("promote %s: %v", next.Name, err)
		}
	})
	r.during(func() {
		await.Until(t, next.Name+" is promoted", func(ctx context.Context) error {
			r.session.send(min(r.session.sent+1, r.until))
			got, _ := next.Query(ctx, "SELECT pg_is_in_recovery()")
			return await.Equal(got, "f")
		}, await.Every(50*time.Millisecond))
	}, func() { others.Go(func() { r.checkVisible(marker) }) })
	must(t, late.Exec(ctx, "SELECT pg_wal_replay_resume()"))
	r.awaitHealthy()
	return true
}

// checkVisible checks that a new session either finds a committed row or is refused.
func (r *round) checkVisible(id string) {
	ctx := r.t.Context()
	conn, err := pgconn.ConnectConfig(ctx, &r.cluster.ClientConfig(r.cluster.Hosts[0].IP, rig.ProxyPort, time.Minute).Config)
	if err != nil {
		return
	}
	defer conn.Close(ctx)
	if got := query(ctx, conn, readLedger); got.code == "" && !strings.Contains(got.text, "("+id+")") {
		r.t.Errorf("a read during the switchover returns %s, want row %s among them", got, id)
	}
}
