package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestVerifySenders feeds impostorWatch a series of observations, a quarter of a second apart, and checks its
// conclusions.
func TestVerifySenders(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}}
	onSlot := Sender{Name: "h2", Slot: "pgproxy_h2", Streams: true, Priority: 1, Counts: true, PID: 1}
	async, copying, byName := onSlot, onSlot, onSlot
	async.Priority, async.Counts, copying.Name, byName.Name, byName.Slot, byName.PID = 0, false, backupApplicationName, "H2", "", 2
	potential, byKeptName, kept := onSlot, byName, onSlot
	potential.Counts, byKeptName.Name, kept.Name = false, "site_b", "site_b"
	// Each function returns the status of h2 at the time when the senders have confirmed the given position.
	streaming := func(at cluster.LSN) standbyStatus { return standbyStatus{receiver: true, walEnd: at, streamed: at} }
	lockedOut := func(at cluster.LSN) standbyStatus { return standbyStatus{walEnd: at} }
	deadLink := func(cluster.LSN) standbyStatus { return standbyStatus{receiver: true, walEnd: 100, streamed: 100} }
	stopped := func(cluster.LSN) standbyStatus { return standbyStatus{err: syscall.ECONNREFUSED} }
	silent := func(cluster.LSN) standbyStatus { return standbyStatus{err: context.DeadlineExceeded} }
	probed := func(at cluster.LSN) standbyStatus {
		return standbyStatus{err: context.DeadlineExceeded, walEnd: at - 1, streamed: at - 1}
	}
	restoring := func(at cluster.LSN) standbyStatus {
		return standbyStatus{err: context.DeadlineExceeded, walEnd: at - 1}
	}
	for _, c := range []struct {
		name    string
		senders []Sender
		answer  func(cluster.LSN) standbyStatus
		looks   int
		want    string
		asks    int // maximum number of queries to the backend
	}{
		{"the real standby is asked until it has received something", []Sender{onSlot}, streaming, 40, "[]", 2},
		{"a standby that has just disconnected", []Sender{onSlot}, lockedOut, 1, "[]", 1},
		{"a copy has the slot", []Sender{onSlot}, lockedOut, 2, "[{h2 h2 true true false 0/0}]", 2},
		{"a copy has the slot of an asynchronous standby", []Sender{async}, lockedOut, 2, "[{h2 h2 true false false 0/0}]", 2},
		{"the standby has not noticed that its link is dead", []Sender{onSlot}, deadLink, 3, "[{h2 h2 true true false 0/0}]", 3},
		{"the standby is stopped", []Sender{onSlot}, stopped, 2, "[{h2 h2 false true false 0/0}]", 2},
		{"the standby does not answer for a moment", []Sender{onSlot}, silent, 19, "[{h2 h2 false true true 0/76}]", 5},
		{"a connection without the slot is not verified by WAL alone", []Sender{byName}, silent, 19, "[{h2 H2 false true true 0/0}]", 5},
		{"a connection with a contradiction is not verified by WAL alone", []Sender{onSlot}, stopped, 1, "[{h2 h2 false true true 0/0}]", 1},
		{"the standby does not answer for long", []Sender{onSlot}, silent, 21, "[{h2 h2 false true false 0/0}]", 6},
		{"an asynchronous standby need not answer", []Sender{async}, silent, 40, "[]", 10},
		{"only probes reach the standby", []Sender{onSlot}, probed, 40, "[]", 2},
		{"a second connection has the name", []Sender{onSlot, byName}, streaming, 2, "[{h2 H2 true true false 0/0}]", 2},
		{"a second connection has the name that the standby has kept", []Sender{kept, byKeptName}, streaming, 3, "[{h2 site_b true true false 0/0}]", 2},
		{"the standby gets its WAL from the archive", []Sender{onSlot}, restoring, 21, "[{h2 h2 false true false 0/0}]", 6},
		{"a potential standby need not answer", []Sender{potential}, silent, 40, "[]", 10},
		{"a new copy is made", []Sender{copying}, stopped, 40, "[]", 0},
	} {
		w, now, asks := impostorWatch{claims: map[int]claim{}}, time.Now(), 0
		for look := range c.looks {
			v, at := GuaranteeView{Backend: "h1", State: state, Setting: "h2"}, cluster.LSN(100+look)
			for _, s := range c.senders {
				s.Flush = at
				v.Senders = append(v.Senders, s)
			}
			w.verify(&v, at, now.Add(time.Duration(look)*guaranteeInterval), func(string) standbyStatus {
				asks++
				return c.answer(at)
			})
		}
		var found []cluster.Impostor
		for _, f := range w.found {
			found = append(found, f.Impostor)
		}
		if got := fmt.Sprint(found); got != c.want || asks > c.asks {
			t.Errorf("%s: found %s after %d questions, want %s after at most %d", c.name, got, asks, c.want, c.asks)
		}
	}
}

// TestImpostorIsRememberedUntilReplicated checks that an impostor is reported until the real standby has the
// commits that the impostor confirmed, no matter how long ago it disconnected.
func TestImpostorIsRememberedUntilReplicated(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}}
	var w impostorWatch
	now := time.Now()
	look := func(flushed cluster.LSN, senders ...Sender) bool {
		now = now.Add(time.Hour)
		w.claims = map[int]claim{0: {backend: "h2"}}
		w.updateFound(&GuaranteeView{Backend: "h1", State: state, Setting: "h2", Senders: senders}, flushed, now)
		return w.found["h2"].Confirmed
	}
	h2 := func(flush cluster.LSN, identity Identity) Sender {
		return Sender{Name: "h2", Slot: "pgproxy_h2", Priority: 1, Flush: flush, Identity: identity}
	}
	got := []bool{look(100, h2(100, IdentityRefuted)), look(120), look(150, h2(110, IdentityVerified)), look(150, h2(150, IdentityPending)), look(150, h2(120, IdentityVerified))}
	if fmt.Sprint(got) != "[true true true true false]" || len(w.found) > 0 {
		t.Errorf("confirmed after each look: %v; left: %v", got, w.found)
	}
}

// TestUnverifiedSenderIsNotForgotten lets a connection confirm commits while its backend does not respond. It
// checks the report for both outcomes: the backend eventually responds, or the connection closes first.
func TestUnverifiedSenderIsNotForgotten(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}}
	sender := Sender{Name: "h2", Slot: "pgproxy_h2", Streams: true, Priority: 1, Counts: true, PID: 1, Flush: 100}
	for want, then := range map[string][]Sender{"{h2 h2 false true false 0/0}": nil, "{  false false false 0/0}": {sender}} {
		w, now := impostorWatch{claims: map[int]claim{}}, time.Now()
		look := func(senders []Sender, answer standbyStatus) {
			now = now.Add(verifyRetryInterval)
			w.verify(&GuaranteeView{Backend: "h1", State: state, Setting: "h2", Senders: senders}, 100, now, func(string) standbyStatus { return answer })
		}
		look([]Sender{sender}, standbyStatus{err: context.DeadlineExceeded})
		for range 60 {
			look(then, standbyStatus{receiver: true, walEnd: 100})
		}
		if got := fmt.Sprint(w.found["h2"].Impostor); got != want {
			t.Errorf("with the senders %v the impostor is %s, want %s", then, got, want)
		}
	}
}

// TestCopyOfStandbyIsFoundOut switches a synchronous standby to its unique name, and then replaces it with a
// copy of its data directory. It checks that the copy is detected as an impostor.
func TestCopyOfStandbyIsFoundOut(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1})
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	h2.waitStreaming("h1")
	w.do(cluster.Command{Kind: cluster.KindGuarantee, Chosen: &cluster.Chosen{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, Num: 1, Names: []string{"h2"}}})
	h2.stop()
	w.do(cluster.Command{Kind: cluster.KindRenameStandbys, Token: "first"})
	h1.waitTrue("SELECT current_setting('synchronous_standby_names') LIKE '%h2\\_%'")
	// The standby is still synchronous under its plain name, so commits do not block.
	h1.waitTrue("SELECT bool_or(sync_state = 'sync') FROM pg_stat_replication WHERE application_name = 'h2'")
	h2.run()
	h1.wait("the standby has its unique name", func(l *cluster.Local) bool { return l.Renamed })
	g := w.do(cluster.Command{Kind: cluster.KindRenameStandbys}).Guarantee
	h1.waitTrue(fmt.Sprintf(`SELECT current_setting('synchronous_standby_names') = 'FIRST 1 ("%s")'`, g.StandbyName("h2")))
	l := h1.wait("in force", func(l *cluster.Local) bool { return l.Guaranteed == g.ID })
	if len(l.Impostors) > 0 || problem(l, cluster.ProblemSyncChanged) != "" {
		t.Fatalf("the change of names has caused problems: %+v", l.Problems)
	}

	dir := filepath.Join(w.cluster.Dir(), "copy")
	run := func(program string, args ...string) {
		if out, err := h2.server.Command(t.Context(), program, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", program, err, out)
		}
	}
	run("pg_basebackup", "-D", dir, "-d", h2.cfg.Connect, "-c", "fast", "--no-sync")
	t.Cleanup(func() { _ = datadir.KillAll(context.Background(), dir) })
	h2.stop()
	if err := h2.server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(dir+".socket", 0o700); err != nil {
		t.Fatal(err)
	}
	run("pg_ctl", "start", "-w", "-D", dir, "-l", dir+".log", "-o", "-h '' -c wal_retrieve_retry_interval=1s -k "+dir+".socket")
	w.exec("h1", "CREATE TABLE confirmed_by_the_copy ()")
	l = h1.wait("the impostor is reported, and is no follower", func(l *cluster.Local) bool {
		return len(l.Impostors) == 1 && l.Impostors[0].Confirmed && l.Guaranteed == 0 && len(l.Followers) == 0
	})
	if !strings.Contains(problem(l, cluster.ProblemImpostor), "h2") {
		t.Errorf("the report is %+v", *l)
	}

	g = w.do(cluster.Command{Kind: cluster.KindImpostor, Backend: "h2", Token: "second"}).Guarantee
	h2.run()
	h1.wait("in force by the real standby", func(l *cluster.Local) bool {
		return l.Guaranteed == g.ID && (len(l.Impostors) == 0 || !l.Impostors[0].Confirmed)
	})
	h2.waitTrue("SELECT to_regclass('confirmed_by_the_copy') IS NOT NULL")
}
