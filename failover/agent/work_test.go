package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/slowdisk"
)

// runSlowly has the host's agent start the server with a disk whose delays the returned function sets. Its start and stop
// commands give up after a second, and agent.stop_timeout is 3 s.
func (h *host) runSlowly() (delay func(write, replay time.Duration)) {
	t := h.w.t
	library, file := filepath.Join(t.TempDir(), "slow.so"), filepath.Join(t.TempDir(), "delays")
	if err := slowdisk.Compile(library); err != nil {
		t.Fatal(err)
	}
	if err := h.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	pgCtl := fmt.Sprintf("%s/pg_ctl -t 1 -D %s -l %s ", h.cfg.BinDirectory, h.cfg.DataDirectory, h.cfg.LogFile)
	h.cfg.StartCommand, h.cfg.StopCommand = strings.Join(slowdisk.Environment(library, file), " ")+" "+pgCtl+"start", pgCtl+"stop"
	h.cfg.StopTimeout = 3 * time.Second
	h.run()
	h.wait("started", func(l *cluster.Local) bool {
		return l.Task == "" && (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby)
	})
	return func(write, replay time.Duration) {
		if err := os.WriteFile(file, []byte(slowdisk.Delays(write, replay)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// signal sends sig to one process of the server with the given backend_type.
func (h *host) signal(backendType string, sig syscall.Signal) {
	pid, err := strconv.Atoi(h.w.value(h.name, "SELECT min(pid) FROM pg_stat_activity WHERE backend_type = '"+backendType+"'"))
	if err == nil {
		err = syscall.Kill(pid, sig)
	}
	if err != nil {
		h.w.t.Fatal(err)
	}
}

// fillPages changes about 300 pages, and writes as many pages of WAL.
const fillPages = "CREATE TABLE bulk AS SELECT repeat('x', 950) FROM generate_series(1, 2400)"

// TestSlowShutdown checks that a shutdown may outlast agent.stop_timeout and the stop command, but only while it advances.
func TestSlowShutdown(t *testing.T) {
	for name, stalls := range map[string]bool{"advances": false, "stalls": true} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, pgtest.Options{Standbys: 1}, "h2")
			h1 := w.hosts["h1"]
			delay := h1.runSlowly()
			w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Switchover, Backend: "h1", Target: "h2"})
			h1.wait("checkpoint written", func(l *cluster.Local) bool { return l.Flushed })
			w.exec("h1", fillPages)
			if delay(200*time.Millisecond, 0); stalls {
				h1.signal("checkpointer", syscall.SIGSTOP)
			}
			for _, phase := range []cluster.Phase{cluster.PhaseDrain, cluster.PhaseBarrier, cluster.PhaseStop} {
				w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: phase})
			}
			h1.wait("it has failed, or still advances after 5 s", func(l *cluster.Local) bool {
				return l.Failed != "" || l.Work.Kind == cluster.WorkShutdown && l.Work.For-l.Work.Idle > 5*time.Second
			})
			delay(0, 0)
			if l := h1.wait("the shutdown has ended", func(l *cluster.Local) bool { return l.Stopped || l.Failed != "" }); l.Stopped == stalls {
				t.Errorf("Stopped = %t with the error %q, want %t", l.Stopped, l.Failed, !stalls)
			}
			if n := h1.stepsOf(t, plan.ActionKill); n != 0 || strings.Contains(h1.logTail(), "immediate shutdown") {
				t.Errorf("the server was killed %d times or shut down in immediate mode, want neither:\n%s", n, h1.logTail())
			}
		})
	}
}

// TestCrashRecoveryIsReported checks the report on a slow crash recovery, and that a failover ends it.
func TestCrashRecoveryIsReported(t *testing.T) {
	w := newWorld(t, pgtest.Options{Settings: map[string]string{"restart_after_crash": "on"}}, "none")
	h1 := w.hosts["h1"]
	delay := h1.runSlowly()
	w.exec("h1", fillPages)
	delay(0, 300*time.Millisecond)
	h1.signal("background writer", syscall.SIGKILL)
	h1.wait("the recovery advances", func(l *cluster.Local) bool {
		return l.Server == cluster.ServerStarting && l.Work.Kind == cluster.WorkCrashRecovery && l.Work.Bytes > 0 && l.Work.For-l.Work.Idle > time.Second
	})
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	h1.wait("stopped", func(l *cluster.Local) bool { return l.Server == cluster.ServerStopped && l.Work.Kind == "" })
}

// TestReplayIsEstimated checks the estimate for a backlog of a few megabytes, and the progress of its promotion.
func TestReplayIsEstimated(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h2 := w.hosts["h2"]
	delay := h2.runSlowly()
	h2.waitStreaming("h1")
	delay(0, 300*time.Millisecond)
	w.exec("h1", fillPages)
	h2.wait("a long replay", func(l *cluster.Local) bool { return l.Work.Kind == cluster.WorkReplay && l.ReplayTime > 30*time.Second })
	w.stopFor("h2")
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	h2.wait("the promotion advances", func(l *cluster.Local) bool {
		return l.Work.Kind == cluster.WorkPromotion && l.Work.For-l.Work.Idle > time.Second
	})
	delay(0, 0)
	h2.wait("promoted", func(l *cluster.Local) bool { return l.Promoted && l.ReplayTime == 0 })
}

// TestDetachWithBacklog checks that a failover need not wait until a standby has replayed the WAL that it has received.
func TestDetachWithBacklog(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h2 := w.hosts["h2"]
	delay := h2.runSlowly()
	h2.waitStreaming("h1")
	w.hosts["h1"].stop() // Its server keeps the connection open, as a lost host does.
	delay(0, 300*time.Millisecond)
	defer delay(0, 0)
	w.exec("h1", fillPages)
	h2.wait("a long replay", func(l *cluster.Local) bool { return l.ReplayTime > 30*time.Second })
	w.do(cluster.Command{Kind: cluster.KindBegin, Operation: cluster.Failover, Backend: "h1"})
	w.do(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	if l := h2.wait("detached", func(l *cluster.Local) bool { return l.Detached }); l.End < l.Replayed+1<<20 {
		t.Errorf("the standby was detached at replay position %v of %v, want a backlog of more than 1 MB", l.Replayed, l.End)
	}
}

func TestRepeatCheckpoint(t *testing.T) {
	for _, want := range [][]time.Duration{{100}, {20000, 6000, 2000, 400}, {22000, 21000}, {9000, 3000, 4000}} {
		synctest.Test(t, func(t *testing.T) {
			runs := 0
			last, err := repeatCheckpoint(func() error {
				time.Sleep(want[min(runs, len(want)-1)] * time.Millisecond)
				runs++
				return nil
			})
			if runs != len(want) || last != want[len(want)-1]*time.Millisecond || err != nil {
				t.Errorf("got %d checkpoints, the last of %v, and the error %v; want the milliseconds %d", runs, last, err, want)
			}
		})
	}
}
