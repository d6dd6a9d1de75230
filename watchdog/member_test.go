package watchdog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

var secret = []byte("n0JSmWv3oXzPzMqzZ9nHqmEwIuN9V0b7V0aDq0xLw1k=")

// group is a set of members that run in one testing/synctest bubble on an in-memory network.
type group struct {
	t       *testing.T
	cfg     Config
	network *network
	members map[string]*member
}

// member is one member of a group. It may be running or stopped.
type member struct {
	*Watchdog
	g      *group
	name   string
	dir    string
	deps   Deps
	tune   func(*Config)   // adjusts the group's configuration for this member; may be nil
	before func(*Watchdog) // called between New and Run
	report atomic.Pointer[cluster.Report]
	cancel context.CancelFunc
	ended  chan error // receives the result of Run; nil while stopped
	probes atomic.Int32
}

// newGroup creates members with the given names but does not start them.
func newGroup(t *testing.T, names ...string) *group {
	t.Helper()
	g := &group{t: t, cfg: Default(), network: newNetwork(), members: map[string]*member{}}
	root := memoryDir(t)
	for _, name := range names {
		g.cfg.Members = append(g.cfg.Members, Member{Name: name, Address: name + ":9000"})
		g.members[name] = &member{g: g, name: name, dir: filepath.Join(root, name)}
	}
	t.Cleanup(func() {
		g.network.heal()
		for _, m := range g.running() {
			m.stop()
		}
		// net/http sleeps before it closes a connection, and synctest panics if a goroutine is left over.
		// This sleep uses the bubble's fake clock, so it takes no real time.
		time.Sleep(time.Second)
	})
	return g
}

// memoryDir returns a directory on an in-memory file system, because the members sync every Raft log entry to
// disk.
func memoryDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "watchdog-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func testLogger(name string) *slog.Logger {
	out := io.Discard
	level := slog.LevelInfo
	if os.Getenv("WATCHDOG_LOG") != "" { // set it to debug a failing test
		out, level = os.Stderr, slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: level})).With("member", name)
}

// start starts the named members, or all members if no name is given.
func (g *group) start(names ...string) {
	g.t.Helper()
	if len(names) == 0 {
		for name := range g.members {
			names = append(names, name)
		}
	}
	for _, name := range names {
		g.members[name].start()
	}
}

func (m *member) start() {
	t := m.g.t
	t.Helper()
	id, err := identity.New(secret, m.name)
	if err != nil {
		t.Fatal(err)
	}
	cfg := m.g.cfg
	if m.tune != nil {
		m.tune(&cfg)
	}
	if own := cfg.member(m.name); own != nil {
		cfg.Listen = own.Address
	}
	deps := m.deps
	deps.Name, deps.DataDir, deps.Identity = m.name, m.dir, id
	if cfg.standalone() {
		deps.Identity = nil
	}
	deps.Logger, deps.Registerer = testLogger(m.name), prometheus.NewRegistry()
	if deps.Report == nil {
		deps.Report = func() cluster.Report {
			if r := m.report.Load(); r != nil {
				return *r
			}
			return cluster.Report{}
		}
	}
	if deps.Probe == nil {
		deps.Probe = func(context.Context, string, bool) { m.probes.Add(1) }
	}
	if m.Watchdog, err = New(cfg, deps); err != nil {
		t.Fatal(err)
	}
	m.dialer = m.g.network.dialer(m.name)
	m.listenPort = m.g.network.listener(m.name)
	if m.before != nil {
		m.before(m.Watchdog)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	m.cancel, m.ended = cancel, ended
	go func() { ended <- m.Run(ctx) }()
}

// stop stops the member and returns the result of Run.
func (m *member) stop() error {
	if m.ended == nil {
		return nil
	}
	m.cancel()
	return m.ends()
}

// ends waits for Run to return and returns its error.
func (m *member) ends() error {
	m.g.t.Helper()
	m.g.until(m.name+" has ended", func() bool { return len(m.ended) > 0 })
	err := <-m.ended
	m.ended = nil
	return err
}

// cutOff disconnects the member from all other members.
func (m *member) cutOff() {
	for name := range m.g.members {
		if name != m.name {
			m.g.network.cut(m.name, name)
		}
	}
}

// leader waits until a running member is the leader and returns it.
func (g *group) leader() *member {
	g.t.Helper()
	return g.next(nil)
}

// next waits until a member other than old is the leader and returns it.
func (g *group) next(old *member) (leader *member) {
	g.t.Helper()
	g.until("another leads", func() bool {
		for _, m := range g.followers(old) {
			if _, _, ok := m.Leading(); ok {
				leader = m
			}
		}
		return leader != nil
	})
	return leader
}

func (g *group) running() []*member { return g.followers(nil) }

// followers returns all running members except leader.
func (g *group) followers(leader *member) []*member {
	var all []*member
	for _, m := range g.members {
		if m.ended != nil && m != leader {
			all = append(all, m)
		}
	}
	return all
}

// stoppedWithSnapshot returns a stopped standalone member that has a snapshot in its data_dir.
func stoppedWithSnapshot(t *testing.T) *member {
	t.Helper()
	g := newGroup(t, "h1")
	g.start()
	h1 := g.leader()
	h1.propose(configure("a"))
	if err := errors.Join(h1.node.Load().raft.Snapshot().Error(), h1.stop()); err != nil {
		t.Fatal(err)
	}
	return h1
}

// until waits for a condition in simulated time, and notices it within a millisecond. A busy machine cannot cause a
// missed limit there, so the test gets no second try.
func (g *group) until(what string, is func() bool) {
	g.t.Helper()
	check := func(context.Context) error { return await.Equal(is(), true) }
	if err := await.Poll(context.Background(), what, check, await.Every(time.Millisecond), await.Limit(time.Minute)); err != nil {
		g.t.Fatal(err)
	}
}

// configure returns a command that sets the cluster's backends.
func configure(names ...string) cluster.Command {
	c := cluster.Command{Kind: cluster.KindConfigure, At: time.Now()}
	for i, n := range names {
		c.Backends = append(c.Backends, cluster.Spec{Name: n, Address: fmt.Sprintf("10.0.0.%d:5432", i+1)})
	}
	return c
}

func adopt(backend string) cluster.Command {
	return cluster.Command{Kind: cluster.KindAdoptPrimary, At: time.Now(), Backend: backend, Timeline: 1, SystemID: 7}
}

// propose proposes c and fails the test on an error.
func (m *member) propose(c cluster.Command) cluster.State {
	m.g.t.Helper()
	s, err := m.Propose(m.g.t.Context(), c)
	if err != nil {
		m.g.t.Fatalf("%s: %v", m.name, err)
	}
	return s
}

// leases waits until the member may use the backend as the primary.
func (m *member) leases(backend string) {
	m.g.t.Helper()
	m.g.until(m.name+" has a lease on "+backend, func() bool { return m.Left(backend) > 0 })
}

// slowDisk is a raft.LogStore whose writes can be made to fail or hang. Only entries with a term greater than
// after hang.
type slowDisk struct {
	raft.LogStore
	hangs   atomic.Bool
	full    atomic.Bool // if true, writes fail with ENOSPC
	after   atomic.Uint64
	release chan struct{}
}

// slowDisks gives each member a slowDisk. Call it before starting the members.
func (g *group) slowDisks() map[string]*slowDisk {
	disks := map[string]*slowDisk{}
	for name, m := range g.members {
		d := &slowDisk{release: make(chan struct{})}
		disks[name] = d
		m.before = func(w *Watchdog) {
			w.logStore = func(s raft.LogStore) raft.LogStore { d.LogStore = s; return d }
		}
	}
	return disks
}

func (d *slowDisk) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

func (d *slowDisk) StoreLogs(l []*raft.Log) error {
	if d.full.Load() {
		return syscall.ENOSPC
	}
	if d.hangs.Load() && l[0].Term > d.after.Load() {
		<-d.release
	}
	return d.LogStore.StoreLogs(l)
}
