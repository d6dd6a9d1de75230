package watchdog

import (
	"context"
	"encoding/json"
	"errors"
	"hash/crc64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func isReady(m *member) bool {
	select {
	case <-m.Ready():
		return true
	default:
		return false
	}
}

func TestMembersAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		for _, m := range g.running() {
			g.until(m.name+" knows the state", func() bool { return isReady(m) })
		}
		follower := g.followers(leader)[0]
		s := follower.propose(configure("a", "b"))
		if got := follower.State(); got.Epoch < s.Epoch || s.Epoch == 0 {
			t.Errorf("Propose returned epoch %d, in force is %d", s.Epoch, got.Epoch)
		}
		leader.propose(adopt("a"))
		for _, m := range g.running() {
			g.until(m.name+" has the primary", func() bool { return m.State().Primary == "a" })
			m.leases("a")
			g.until(m.name+" may hold addresses", func() bool { return time.Now().Before(m.LeaseEnd()) })
			if m.Left("b") > 0 {
				t.Errorf("%s: b for %v", m.name, m.Left("b"))
			}
		}
		stale := adopt("b")
		stale.Expect = s.Epoch
		if _, err := follower.Propose(t.Context(), stale); !errors.Is(err, cluster.ErrEpoch) {
			t.Errorf("a command with an old epoch: %v", err)
		}
		if got := strings.Join(follower.Voters(), " "); got != "h1 h2 h3" {
			t.Errorf("voters %s", got)
		}
	})
}

func TestProposeRefusesWhatWouldStopTheMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1")
		g.start()
		leader := g.leader()
		leader.propose(configure("a"))
		c := cluster.Command{Kind: cluster.KindSetStatus, Backend: "a", Status: 99}
		if _, err := leader.Propose(t.Context(), c); err == nil {
			t.Error("a status that does not exist is accepted")
		}
		leader.propose(cluster.Command{Kind: cluster.KindSetStatus, Backend: "a", Status: cluster.StatusUp})
	})
}

func TestDecisionOfALeaderIsNotHandedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		leader.propose(configure("a"))
		follower := g.followers(leader)[0]
		before := leader.State().Epoch
		if _, err := follower.ProposeLeading(t.Context(), adopt("a")); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a follower decides: %v", err)
		}
		if got := leader.State().Epoch; got != before {
			t.Errorf("epoch is %d, was %d", got, before)
		}
		s, err := leader.ProposeLeading(t.Context(), adopt("a"))
		if err != nil || s.Primary != "a" || leader.State().Epoch != s.Epoch {
			t.Errorf("the leader decides: primary %q, epoch %d of %d, %v", s.Primary, leader.State().Epoch, s.Epoch, err)
		}
	})
}

func TestLoneMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1")
		g.cfg.Members = nil
		g.start()
		h1 := g.leader()
		h1.propose(configure("a"))
		h1.propose(adopt("a"))
		h1.leases("a")
		if err := h1.ProbeAll(t.Context(), "a"); err != nil || h1.probes.Load() != 1 {
			t.Errorf("ask: %v, %d probes", err, h1.probes.Load())
		}
		if err := h1.Confirm(t.Context(), Check{Primary: "a"}); err != nil {
			t.Error(err)
		}
		if err := h1.stop(); err != nil {
			t.Errorf("stop: %v", err)
		}

		// A standalone member is named after its host, and the host name may change.
		other := g.members["h1"]
		other.name = "h9"
		g.start()
		g.until("the state is back", func() bool { return isReady(other) && other.State().Primary == "a" })
		if got := strings.Join(other.Voters(), " "); got != "h9" {
			t.Errorf("voters %s", got)
		}
		other.leases("a")
	})
}

func TestStateOutlivesARestartOfAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		leader.propose(configure("a", "b"))
		want := leader.propose(adopt("b"))
		for _, m := range g.running() {
			if err := m.stop(); err != nil {
				t.Errorf("stop %s: %v", m.name, err)
			}
		}
		g.start("h1", "h3") // a majority is enough
		g.leader()
		for _, m := range g.running() {
			g.until(m.name+" has the state", func() bool { return m.State().Epoch == want.Epoch && m.State().Primary == "b" })
			m.leases("b")
		}
	})
}

func TestStateComesBySnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		want := leader.propose(configure("a", "b"))
		away := g.followers(leader)[0]
		g.until(away.name+" has the state", func() bool { return away.State().Epoch == want.Epoch })
		if err := away.stop(); err != nil {
			t.Fatal(err)
		}
		want = leader.propose(adopt("b"))
		for _, m := range g.running() {
			g.until(m.name+" has applied it", func() bool { return m.State().Epoch == want.Epoch })
			// Without trailing log entries, the stopped member can catch up only from the snapshot.
			none := m.node.Load().raft.ReloadableConfig()
			none.TrailingLogs = 0
			if err := m.node.Load().raft.ReloadConfig(none); err != nil {
				t.Fatal(err)
			}
			if err := m.node.Load().raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
		away.start()
		g.until("the snapshot came", func() bool { return away.State().Epoch == want.Epoch && away.State().Primary == "b" })

		for _, m := range g.running() {
			if err := m.stop(); err != nil {
				t.Errorf("stop %s: %v", m.name, err)
			}
		}
		g.start()
		for _, m := range g.running() {
			g.until(m.name+" has it after a restart", func() bool { return m.State().Epoch == want.Epoch })
		}
	})
}

func TestUnknownEntryEndsEveryMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		leader := g.leader()
		before := leader.propose(configure("a"))
		leader.node.Load().raft.Apply([]byte(`{"kind": "dance", "at": "2026-01-01T00:00:00Z"}`), time.Second)
		// Only two members stop for certain. The last one may be left without a majority to commit the entry.
		twoEnd := func() {
			t.Helper()
			ended := 0
			g.until("two have ended", func() bool {
				for _, m := range g.running() {
					if len(m.ended) == 0 {
						continue
					}
					if err := m.ends(); !errors.Is(err, cluster.ErrUnknown) {
						t.Errorf("%s ended with %v", m.name, err)
					}
					if got := m.State().Epoch; got > before.Epoch {
						t.Errorf("%s: epoch %d after the entry, %d before", m.name, got, before.Epoch)
					}
					ended++
				}
				return ended >= 2
			})
		}
		twoEnd()
		for _, m := range g.members {
			m.stop()
		}
		g.start() // the unknown entry is still in the Raft log
		twoEnd()
	})
}

func TestUnknownSnapshotIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h1 := stoppedWithSnapshot(t)
		states, err := filepath.Glob(filepath.Join(h1.dir, "snapshots", "*", "state.bin"))
		if err != nil || len(states) != 1 {
			t.Fatalf("snapshots %v, %v", states, err)
		}
		// Write the snapshot as a newer version would, with a valid checksum.
		state := []byte(`{"epoch": 5, "format": 99, "backends": []}`)
		meta := filepath.Join(filepath.Dir(states[0]), "meta.json")
		data, err := os.ReadFile(meta)
		if err != nil {
			t.Fatal(err)
		}
		var m map[string]any
		if err := json.Unmarshal(data, &m); err != nil {
			t.Fatal(err)
		}
		sum := crc64.New(crc64.MakeTable(crc64.ECMA))
		sum.Write(state)
		m["Size"], m["CRC"] = len(state), sum.Sum(nil)
		if data, err = json.Marshal(m); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(os.WriteFile(states[0], state, 0o600), os.WriteFile(meta, data, 0o600)); err != nil {
			t.Fatal(err)
		}
		h1.start()
		if err := h1.ends(); !errors.Is(err, cluster.ErrUnknown) {
			t.Errorf("ended with %v", err)
		}
	})
}

func TestLeaderWhoseDiskHangsEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		disks := g.slowDisks()
		g.start()
		leader := g.leader()
		leader.propose(configure("a"))
		disks[leader.name].hangs.Store(true)
		defer close(disks[leader.name].release)
		hangs := time.Now()
		if err := leader.ends(); err == nil || !strings.Contains(err.Error(), "could not write") {
			t.Errorf("ended with %v", err)
		}
		if took := time.Since(hangs); took > writeInterval+g.cfg.timers().DiskStall()+2*stallCheck+closeTimeout {
			t.Errorf("ended after %v", took)
		}
		g.leader().propose(adopt("a"))
	})
}

// TestLeaderStopsBesideALostHost checks that the leader shuts down cleanly although Raft is waiting for a
// response from an unreachable host.
func TestLeaderStopsBesideALostHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		g.followers(leader)[0].cutOff()
		time.Sleep(time.Minute)
		began := time.Now()
		if err := leader.stop(); err != nil || time.Since(began) > raftTimeout/2 {
			t.Errorf("ended after %v with %v", time.Since(began), err)
		}
	})
}

// TestMemberThatIsAloneWaitsForItsDisk checks that a standalone member keeps running while its disk hangs,
// because no other member could serve its clients.
func TestMemberThatIsAloneWaitsForItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1")
		h1, disk := g.members["h1"], &slowDisk{release: make(chan struct{})}
		h1.before = func(w *Watchdog) {
			w.logStore = func(s raft.LogStore) raft.LogStore { disk.LogStore = s; return disk }
		}
		g.start()
		g.leader().propose(configure("a"))
		disk.hangs.Store(true)
		select {
		case err := <-h1.ended:
			h1.ended = nil
			t.Fatalf("ended with %v", err)
		case <-time.After(2 * time.Minute):
		}
		disk.hangs.Store(false)
		close(disk.release)
		g.leader().propose(adopt("a"))
	})
}

// TestNewLeaderWithSlowDisks checks that members do not count as silent for the time in which a new leader
// could not yet accept reports.
func TestNewLeaderWithSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		disks := g.slowDisks()
		g.start()
		old := g.leader()
		term, _, _ := old.Leading()
		for _, d := range disks {
			d.after.Store(term)
			d.hangs.Store(true)
		}
		if err := old.Transfer(t.Context()); err != nil {
			t.Fatal(err)
		}
		g.until("another one is elected", func() bool {
			return slices.ContainsFunc(g.followers(old), func(m *member) bool { return m.node.Load().raft.State() == raft.Leader })
		})
		elected := time.Now()
		for _, d := range disks {
			close(d.release)
		}
		if _, since, leads := g.next(old).Leading(); leads && since.Before(elected) {
			t.Errorf("it leads since %v before it could hear anybody", elected.Sub(since))
		}
	})
}

func TestTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start()
		old := g.leader()
		if err := old.Transfer(t.Context()); err != nil {
			t.Fatal(err)
		}
		g.next(old)
		if err := g.followers(old)[0].Transfer(context.Background()); err != nil && !errors.Is(err, ErrNotLeader) {
			t.Errorf("transfer: %v", err)
		}
	})
}

func TestStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.cfg.Members[2].Witness = true
		g.members["h3"].deps.Witness = true
		g.start()
		leader := g.leader()
		want := func(at *member, states map[string]MemberState) {
			t.Helper()
			g.until("the status is right", func() bool {
				s := at.Status(t.Context())
				for _, m := range s.Members {
					if m.State != states[m.Name] || m.Witness != (m.Name == "h3") || m.Address != g.cfg.member(m.Name).Address {
						return false
					}
				}
				return len(s.Members) == len(states) && s.Quorum == (s.Leader != "")
			})
		}
		states := map[string]MemberState{"h1": StateFollower, "h2": StateFollower, "h3": StateFollower}
		states[leader.name] = StateLeader
		others := g.followers(leader)
		for _, m := range g.running() {
			want(m, states)
		}
		if err := others[0].stop(); err != nil {
			t.Fatal(err)
		}
		states[others[0].name] = StateLost
		want(others[1], states)
		if err := leader.stop(); err != nil {
			t.Fatal(err)
		}
		want(others[1], map[string]MemberState{"h1": StateUnknown, "h2": StateUnknown, "h3": StateUnknown})
	})
}

// TestWritesEndBeforeRaft checks that pending writes finish before Raft shuts down. Raft never completes a
// write that is committed but unapplied at shutdown, so its caller would block forever and could keep the
// member from stopping. The test does not use synctest, because time in a bubble stops while a goroutine
// waits for a mutex.
func TestWritesEndBeforeRaft(t *testing.T) {
	g := newGroup(t, "h1")
	g.cfg.Members = nil
	g.start()
	h1 := g.leader()
	h1.propose(configure("a"))

	n := h1.node.Load()
	h1.mu.Lock() // block the applying of entries
	var writers sync.WaitGroup
	for range 8 {
		committed := n.raft.CommitIndex()
		writers.Go(func() {
			h1.Propose(t.Context(), cluster.Command{Kind: cluster.KindSetStatus, Backend: "a", Status: cluster.StatusUp})
		})
		g.until("it is committed", func() bool { return n.raft.CommitIndex() > committed })
	}
	h1.cancel()
	for end := time.Now().Add(100 * time.Millisecond); time.Now().Before(end) && n.raft.State() != raft.Shutdown; {
		time.Sleep(time.Millisecond)
	}
	h1.mu.Unlock()
	if err := h1.stop(); err != nil {
		t.Error(err)
	}
	writers.Wait()
	goleak.VerifyNone(t)
}
