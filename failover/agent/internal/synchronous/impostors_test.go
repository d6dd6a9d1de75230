package synchronous

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestVerifySenders feeds impostorWatch a series of observations, a quarter of a second apart, and checks its
// conclusions.
func TestVerifySenders(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}}
	onSlot := plan.Sender{Name: "h2", Slot: "pgproxy_h2", Streams: true, Priority: 1, Counts: true, PID: 1}
	async, copying, byName := onSlot, onSlot, onSlot
	async.Priority, async.Counts, copying.Name, byName.Name, byName.Slot, byName.PID = 0, false, BackupApplicationName, "H2", "", 2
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
		senders []plan.Sender
		answer  func(cluster.LSN) standbyStatus
		looks   int
		want    string
		asks    int // maximum number of queries to the backend
	}{
		{"the real standby is asked until it has received something", []plan.Sender{onSlot}, streaming, 40, "[]", 2},
		{"a standby that has just disconnected", []plan.Sender{onSlot}, lockedOut, 1, "[]", 1},
		{"a copy has the slot", []plan.Sender{onSlot}, lockedOut, 2, "[{h2 h2 true true false 0/0}]", 2},
		{"a copy has the slot of an asynchronous standby", []plan.Sender{async}, lockedOut, 2, "[{h2 h2 true false false 0/0}]", 2},
		{"the standby has not noticed that its link is dead", []plan.Sender{onSlot}, deadLink, 3, "[{h2 h2 true true false 0/0}]", 3},
		{"the standby is stopped", []plan.Sender{onSlot}, stopped, 2, "[{h2 h2 false true false 0/0}]", 2},
		{"the standby does not answer for a moment", []plan.Sender{onSlot}, silent, 19, "[{h2 h2 false true true 0/76}]", 5},
		{"a connection without the slot is not verified by WAL alone", []plan.Sender{byName}, silent, 19, "[{h2 H2 false true true 0/0}]", 5},
		{"a connection with a contradiction is not verified by WAL alone", []plan.Sender{onSlot}, stopped, 1, "[{h2 h2 false true true 0/0}]", 1},
		{"the standby does not answer for long", []plan.Sender{onSlot}, silent, 21, "[{h2 h2 false true false 0/0}]", 6},
		{"an asynchronous standby need not answer", []plan.Sender{async}, silent, 40, "[]", 10},
		{"only probes reach the standby", []plan.Sender{onSlot}, probed, 40, "[]", 2},
		{"a second connection has the name", []plan.Sender{onSlot, byName}, streaming, 2, "[{h2 H2 true true false 0/0}]", 2},
		{"a second connection has the name that the standby has kept", []plan.Sender{kept, byKeptName}, streaming, 3, "[{h2 site_b true true false 0/0}]", 2},
		{"the standby gets its WAL from the archive", []plan.Sender{onSlot}, restoring, 21, "[{h2 h2 false true false 0/0}]", 6},
		{"a potential standby need not answer", []plan.Sender{potential}, silent, 40, "[]", 10},
		{"a new copy is made", []plan.Sender{copying}, stopped, 40, "[]", 0},
	} {
		w, now, asks := impostorWatch{claims: map[int]claim{}}, time.Now(), 0
		for look := range c.looks {
			v, at := plan.GuaranteeView{Backend: "h1", State: state, Setting: "h2"}, cluster.LSN(100+look)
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
	look := func(flushed cluster.LSN, senders ...plan.Sender) bool {
		now = now.Add(time.Hour)
		w.claims = map[int]claim{0: {backend: "h2"}}
		w.updateFound(&plan.GuaranteeView{Backend: "h1", State: state, Setting: "h2", Senders: senders}, flushed, now)
		return w.found["h2"].Confirmed
	}
	h2 := func(flush cluster.LSN, identity plan.Identity) plan.Sender {
		return plan.Sender{Name: "h2", Slot: "pgproxy_h2", Priority: 1, Flush: flush, Identity: identity}
	}
	got := []bool{look(100, h2(100, plan.IdentityRefuted)), look(120), look(150, h2(110, plan.IdentityVerified)), look(150, h2(150, plan.IdentityPending)), look(150, h2(120, plan.IdentityVerified))}
	if fmt.Sprint(got) != "[true true true true false]" || len(w.found) > 0 {
		t.Errorf("confirmed after each look: %v; left: %v", got, w.found)
	}
}

// TestUnverifiedSenderIsNotForgotten lets a connection confirm commits while its backend does not respond. It
// checks the report for both outcomes: the backend eventually responds, or the connection closes first.
func TestUnverifiedSenderIsNotForgotten(t *testing.T) {
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2"}}}
	sender := plan.Sender{Name: "h2", Slot: "pgproxy_h2", Streams: true, Priority: 1, Counts: true, PID: 1, Flush: 100}
	for want, then := range map[string][]plan.Sender{"{h2 h2 false true false 0/0}": nil, "{  false false false 0/0}": {sender}} {
		w, now := impostorWatch{claims: map[int]claim{}}, time.Now()
		look := func(senders []plan.Sender, answer standbyStatus) {
			now = now.Add(verifyRetryInterval)
			w.verify(&plan.GuaranteeView{Backend: "h1", State: state, Setting: "h2", Senders: senders}, 100, now, func(string) standbyStatus { return answer })
		}
		look([]plan.Sender{sender}, standbyStatus{err: context.DeadlineExceeded})
		for range 60 {
			look(then, standbyStatus{receiver: true, walEnd: 100})
		}
		if got := fmt.Sprint(w.found["h2"].Impostor); got != want {
			t.Errorf("with the senders %v the impostor is %s, want %s", then, got, want)
		}
	}
}
