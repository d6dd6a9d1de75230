package watchdog

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

func TestNewClusterNeedsAllMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		g.start("h1", "h2")
		g.until("both look around", func() bool {
			for _, m := range g.running() {
				n := m.node.Load()
				if n == nil || n.raft == nil || len(m.discoverMembers(t.Context(), helloRequest{})) != 1 {
					return false
				}
			}
			return true
		})
		for _, m := range g.running() {
			if n := m.node.Load(); !n.empty() {
				t.Errorf("%s is in a cluster, and h3 was never asked", m.name)
			}
			g.until(m.name+" says that it waits for h3", func() bool {
				return strings.Contains(m.joinCluster(t.Context(), m.node.Load(), 0), "waiting for h3:")
			})
			for _, other := range m.Status(t.Context()).Members {
				if lost := other.State == StateLost; lost != (other.Name == "h3") {
					t.Errorf("%s says that %s is %s", m.name, other.Name, other.State)
				}
			}
		}
		g.start("h3")
		if got := len(g.leader().Voters()); got != 3 {
			t.Errorf("%d voters", got)
		}
	})
}

func TestFilesThatDifferBeginNoCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2")
		g.members["h2"].tune = func(c *Config) {
			c.Members = append([]Member{{Name: "h0", Address: "h0:9000"}}, c.Members...)
		}
		g.start()
		h1 := g.members["h1"]
		g.until("h1 knows why", func() bool {
			n := h1.node.Load()
			return n != nil && strings.Contains(h1.joinCluster(t.Context(), n, 0), "lists different members")
		})
		if !h1.node.Load().empty() {
			t.Error("a cluster began")
		}
	})
}

func TestWipedMemberRejoinsAsAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		for _, wiped := range []*member{g.followers(leader)[0], leader} {
			old := wiped.node.Load().id
			if err := wiped.stop(); err != nil {
				t.Fatal(err)
			}
			if err := os.RemoveAll(wiped.dir); err != nil {
				t.Fatal(err)
			}
			want := g.leader().propose(adopt("a"))
			wiped.start()
			g.until("it has a vote", func() bool { n := wiped.node.Load(); return n != nil && n.voter() })
			g.until("it has the state", func() bool { return wiped.State().Epoch == want.Epoch })
			wiped.leases("a")
			servers := g.leader().node.Load().servers()
			if len(servers) != 3 {
				t.Errorf("servers %v", servers)
			}
			for _, s := range servers {
				if string(s.ID) == old {
					t.Errorf("%s is still a member", old)
				}
			}
		}
	})
}

// TestWipedMemberWaits checks that a member that loses its data while there is no leader waits for the
// existing cluster and not for a new one.
func TestWipedMemberWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		followers := g.followers(leader)
		wiped, lost := followers[0], followers[1]
		if err := errors.Join(wiped.stop(), lost.stop(), leader.stop(), os.RemoveAll(wiped.dir)); err != nil {
			t.Fatal(err)
		}
		wiped.start()
		g.until("it finds nobody", func() bool {
			n := wiped.node.Load()
			return n != nil && strings.Contains(wiped.joinCluster(t.Context(), n, 0), "a new cluster is created only when")
		})
		leader.start()
		g.until("it knows what it waits for", func() bool {
			n := wiped.node.Load()
			return n != nil && strings.Contains(wiped.joinCluster(t.Context(), n, 0), leader.name+" belongs to a cluster that has no leader")
		})
		for _, other := range wiped.Status(t.Context()).Members {
			if other.State == StateLost {
				t.Errorf("it waits for %s, as if a new cluster were to begin", other.Name)
			}
		}
	})
}

// TestSecondOfOneNameIsNotTakenIn checks that a new host cannot replace an active member with the same name.
func TestSecondOfOneNameIsNotTakenIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		for name := range g.members {
			q := joinRequest{ID: newID(name), Address: "h9:9000"}
			if err := leader.leader.Load().join(name, q); err == nil || !strings.Contains(err.Error(), "an active member") {
				t.Errorf("a second %s: %v", name, err)
			}
		}
		if got := len(leader.node.Load().servers()); got != 3 {
			t.Errorf("%d servers", got)
		}
	})
}

// TestNextLeaderTakesIn checks that the next leader finishes adding a member if the old leader stops between
// the steps.
func TestNextLeaderTakesIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		wiped := g.followers(leader)[0]
		old := wiped.node.Load().id
		if err := wiped.stop(); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(wiped.dir); err != nil {
			t.Fatal(err)
		}
		wiped.tune = func(c *Config) { // configure no reachable peer, so that it cannot send a join request
			c.Members = []Member{*c.member(wiped.name), {Name: "h9", Address: "h0:9000"}}
		}
		wiped.start()
		g.until("it is up", func() bool { return wiped.node.Load() != nil })
		n := wiped.node.Load()
		if err := leader.node.Load().raft.AddNonvoter(raft.ServerID(n.id), n.address, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		g.until("it has a vote", n.voter)
		g.until("its old self is gone", func() bool { return g.leader().node.Load().server(old) == nil })
	})
}

// TestWipedMajorityWaits checks that two members that lost their disks do not form a majority that discards
// the third member's state.
func TestWipedMajorityWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		wiped := g.followers(leader)
		for _, m := range wiped {
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
			if err := os.RemoveAll(m.dir); err != nil {
				t.Fatal(err)
			}
		}
		// a remaining leader would accept the wiped members
		g.until("nobody leads", func() bool { return leader.leaderAddress() == "" })
		for _, m := range wiped {
			m.start()
		}
		for _, m := range wiped {
			g.until(m.name+" waits", func() bool {
				n := m.node.Load()
				return n != nil && strings.Contains(m.joinCluster(t.Context(), n, 0), leader.name+" belongs to a cluster that has no leader")
			})
			if n := m.node.Load(); !n.empty() {
				t.Errorf("%s is in a cluster", m.name)
			}
		}
		if _, err := leader.Propose(t.Context(), configure("x")); !errors.Is(err, ErrNoLeader) {
			t.Errorf("without a majority: %v", err)
		}
	})
}

func TestAddAndRemove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3", "h4")
		four := g.cfg
		g.cfg.Members = four.Members[:3]
		g.start("h1", "h2", "h3")
		leader := g.leader()
		want := leader.propose(configure("a"))
		follower := g.followers(leader)[0]

		h4 := g.members["h4"]
		h4.tune = func(c *Config) { c.Members = four.Members }
		address := four.member("h4").Address
		if err := follower.Add(t.Context(), "h4", address, false); err == nil {
			t.Error("a member that does not answer is added")
		}
		h4.start()
		g.until("h4 is told that it is not known", func() bool {
			n := h4.node.Load()
			return n != nil && strings.Contains(h4.joinCluster(t.Context(), n, 0), "watchdog add")
		})
		if err := follower.Add(t.Context(), "h5", address, false); err == nil {
			t.Error("a member is added under another's name")
		}
		if err := follower.Add(t.Context(), "h4", address, false); err != nil {
			t.Fatal(err)
		}
		g.until("h4 has the state", func() bool { return h4.State().Epoch == want.Epoch && isReady(h4) })
		g.until("h4 has a vote", func() bool { return strings.Join(h4.Voters(), " ") == "h1 h2 h3 h4" })
		if err := follower.Add(t.Context(), "h4", address, false); err == nil {
			t.Error("a member is added again")
		}

		if err := h4.Remove(t.Context(), follower.name); err != nil {
			t.Fatal(err)
		}
		g.until("the removed one holds no lease", func() bool { return !time.Now().Before(follower.LeaseEnd()) })
		g.until("the removed one can say why", func() bool {
			return strings.Contains(follower.compareMembers(t.Context(), follower.node.Load()), "this member was removed")
		})
		if err := h4.Remove(t.Context(), follower.name); !errors.Is(err, ErrNotMember) {
			t.Errorf("removed twice: %v", err)
		}
		if err := h4.Add(t.Context(), follower.name, g.cfg.member(follower.name).Address, false); err == nil || !strings.Contains(err.Error(), "data_dir is not empty") {
			t.Errorf("one with old data is added: %v", err)
		}

		if err := leader.Remove(t.Context(), leader.name); err != nil {
			t.Fatal(err)
		}
		if s := g.next(leader).Status(t.Context()); len(s.Members) < 2 {
			t.Errorf("status %+v", s)
		}
	})
}

func TestLoneMemberGetsCompany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2")
		two := g.cfg
		g.cfg.Members = nil
		g.start("h1")
		h1 := g.leader()
		want := h1.propose(configure("a"))
		if err := h1.stop(); err != nil {
			t.Fatal(err)
		}
		g.cfg = two
		g.start()
		if g.leader() != h1 {
			t.Fatal("another leads")
		}
		h2 := g.members["h2"]
		if err := h1.Add(t.Context(), "h2", two.member("h2").Address, false); err != nil {
			t.Fatal(err)
		}
		g.until("h2 has the state", func() bool { return h2.State().Epoch == want.Epoch })
		g.until("the address of h1 is known", func() bool {
			s := h2.node.Load().server(h1.node.Load().id)
			return s != nil && s.Address == h1.node.Load().address
		})

		for _, m := range g.running() {
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
		}
		g.cfg.Members = nil
		h1.start()
		if err := h1.ends(); err == nil || !strings.Contains(err.Error(), "cluster of 2 members") {
			t.Errorf("alone with the data of two: %v", err)
		}
	})
}

func TestTwoClustersDoNotMix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2")
		two := g.cfg
		g.cfg.Members = nil
		for _, m := range g.members { // each member creates its own cluster
			m.start()
			g.until(m.name+" leads itself", func() bool { _, _, ok := m.Leading(); return ok })
			m.propose(configure(m.name))
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
		}
		g.cfg = two
		g.start()
		ended := 0
		g.until("one of them gives up", func() bool {
			for _, m := range g.running() {
				if len(m.ended) > 0 {
					if err := m.ends(); err == nil || !strings.Contains(err.Error(), "another cluster") {
						t.Errorf("%s ended with %v", m.name, err)
					}
					ended++
				}
			}
			return ended > 0
		})
	})
}

func TestDamagedDataDirIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h1 := stoppedWithSnapshot(t)
		g := h1.g
		db := filepath.Join(h1.dir, "raft.db")
		whole, err := os.ReadFile(db)
		if err != nil {
			t.Fatal(err)
		}
		garbled := append([]byte(nil), whole...)
		for i := range garbled {
			garbled[i] ^= 0x5a
		}
		pages := append([]byte(nil), whole...)
		for i := 2 * os.Getpagesize(); i < len(pages); i++ { // skip the two meta pages
			pages[i] = 0xff
		}
		for name, content := range map[string][]byte{
			"garbage": garbled, "damaged pages": pages, "cut short": whole[:len(whole)/8], "gone, snapshots there": nil,
		} {
			copied := &member{g: g, name: "h1", dir: memoryDir(t)}
			if err := os.CopyFS(copied.dir, os.DirFS(h1.dir)); err != nil {
				t.Fatal(err)
			}
			db := filepath.Join(copied.dir, "raft.db")
			if err := os.Remove(db); err != nil {
				t.Fatal(err)
			}
			if content != nil {
				if err := os.WriteFile(db, content, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			copied.start()
			if err := copied.ends(); err == nil || !strings.Contains(err.Error(), "is damaged") {
				t.Errorf("%s: ended with %v", name, err)
			}
		}
		if err := os.RemoveAll(filepath.Join(h1.dir, "snapshots")); err != nil {
			t.Fatal(err)
		}
		h1.start() // the Raft log is complete, so the snapshot is not needed
		g.until("it has its state", func() bool { return isReady(h1) && h1.State().Epoch > 0 })

		refused := func(name, want string) {
			t.Helper()
			other := &member{g: g, name: name, dir: h1.dir}
			other.tune = func(c *Config) { c.Members = []Member{{Name: name, Address: "h9:9000"}} }
			other.start()
			if err := other.ends(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s ended with %v", name, err)
			}
		}
		refused("h1", "another process") // the running h1 holds the file lock, as another process would
		if err := h1.stop(); err != nil {
			t.Fatal(err)
		}
		refused("h2", "belongs to member h1")
		refused("h2", `set "name: h1" in pgproxy.yaml`)
	})
}

func TestConfig(t *testing.T) {
	t.Parallel()
	good := Default()
	good.Listen = "10.0.0.1:9000"
	good.Members = []Member{{Name: "h1", Address: "10.0.0.1:9000"}, {Name: "h2", Address: "10.0.0.2:9000"}}
	for name, c := range map[string]struct {
		change func(*Config)
		want   string // expected error; empty for success
	}{
		"good":         {func(*Config) {}, ""},
		"alone":        {func(c *Config) { c.Listen, c.Members = "", nil }, ""},
		"heartbeat":    {func(c *Config) { c.Heartbeat = time.Millisecond }, "heartbeat: 1ms"},
		"leader lease": {func(c *Config) { c.LeaderLease = time.Second }, "leader_lease: 1s"},
		"lease":        {func(c *Config) { c.Lease = time.Hour }, "lease: 1h"},
		"listen":       {func(c *Config) { c.Listen = "" }, "listen: missing"},
		"self":         {func(c *Config) { c.Members = c.Members[1:] }, "not in the list"},
		"twice":        {func(c *Config) { c.Members = append(c.Members, c.Members[0]) }, "duplicate name or address"},
		"name":         {func(c *Config) { c.Members = append(c.Members, Member{Name: "a/b", Address: "x:1"}) }, "must not contain whitespace"},
		"address":      {func(c *Config) { c.Members = append(c.Members, Member{Name: "h3", Address: ":1"}) }, "want host:port"},
	} {
		cfg := good
		cfg.Members = append([]Member(nil), good.Members...)
		c.change(&cfg)
		err := cfg.Validate("h1")
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	deps := Deps{Name: "h1", DataDir: t.TempDir(), Logger: testLogger("h1"), Registerer: prometheus.NewRegistry()}
	if _, err := New(good, deps); err == nil {
		t.Error("a watchdog without an identity")
	}
}

// TestFullDiskIsNoDamage checks that the error for a full disk does not advise the operator to remove the
// Raft files.
func TestFullDiskIsNoDamage(t *testing.T) {
	full := &os.PathError{Op: "write", Path: "raft.db", Err: syscall.ENOSPC}
	if err := dataDirError("/data", full); !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), "remove") {
		t.Error(err)
	}
	if err := dataDirError("/data", errors.New("invalid database")); !strings.Contains(err.Error(), "remove raft.db") {
		t.Error(err)
	}
}
