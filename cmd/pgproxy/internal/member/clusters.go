package member

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/proxy"
)

// restartDelay is how long a cluster whose stack has failed waits before it starts a new one.
const restartDelay = 5 * time.Second

// clusterSet runs a stack for each entry of the clusters section. If one of them fails, only its own clients
// lose their connections, and the stack is started again.
type clusterSet struct {
	member  *member
	secret  string                          // the members' secret at startup; empty without a watchdog section
	entries atomic.Pointer[[]*clusterEntry] // in the order of the configuration file
	changed notify.Notifier                 // notified when entries changes
	// reconfiguring is held during a reload and while a failed stack is replaced, so that the new stack cannot
	// miss a reload.
	reconfiguring sync.Mutex
}

// clusterEntry exists from the time that a cluster is added until it is removed.
type clusterEntry struct {
	name     string
	stack    atomic.Pointer[stack]
	listed   context.Context // canceled by remove, when a reload has removed the cluster
	remove   context.CancelFunc
	failures logthrottle.Throttle
	stopped  chan struct{} // closed when the last stack has released the cluster's data directory
}

func (c *clusterSet) list() []*clusterEntry {
	if entries := c.entries.Load(); entries != nil {
		return *entries
	}
	return nil
}

// stacks returns the current stack of each entry.
func (c *clusterSet) stacks() (all []*stack) {
	for _, e := range c.list() {
		all = append(all, e.stack.Load())
	}
	return all
}

// clusterChange is a prepared change of a clusterSet. Its methods cannot fail.
type clusterChange struct {
	set                     *clusterSet
	entries, added, removed []*clusterEntry
	namesMain               bool     // new value of member.namesMain
	reloads                 []func() // each function activates the new configuration of a remaining cluster
}

// prepare prepares the switch to the clusters of cfg. A witness serves no clients, and so runs none of them.
func (c *clusterSet) prepare(cfg *configs.Config) (*clusterChange, error) {
	change := &clusterChange{set: c, removed: slices.Clone(c.list())}
	if cfg.Witness() {
		return change, nil
	}
	change.namesMain = cfg.HasMain() && len(cfg.Clusters) > 0
	for i := range cfg.Clusters {
		section := &cfg.Clusters[i]
		now := newClusterConfig(cfg.ForCluster(section))
		now.maxClients = section.MaxClients
		if err := change.include(section.Name, now); err != nil {
			return nil, fmt.Errorf("cluster %s: %w", section.Name, err)
		}
	}
	return change, nil
}

// include prepares a new cluster, or the reload of an existing one.
func (c *clusterChange) include(name string, now *activeConfig) error {
	if i := slices.IndexFunc(c.removed, func(e *clusterEntry) bool { return e.name == name }); i >= 0 {
		e := c.removed[i]
		use, err := e.stack.Load().prepareReload(now)
		c.entries, c.reloads, c.removed = append(c.entries, e), append(c.reloads, use), slices.Delete(c.removed, i, i+1)
		return err
	}
	s, err := c.set.newStack(now, stackDeps{name: name, began: time.Now(), byReload: c.set.entries.Load() != nil})
	e := &clusterEntry{name: name, stopped: make(chan struct{})}
	e.listed, e.remove = context.WithCancel(context.Background())
	e.stack.Store(s)
	c.entries, c.added = append(c.entries, e), append(c.added, e)
	return err
}

// begin reloads the remaining clusters and lets Run start the new ones. Call it before the new routes take
// effect.
func (c *clusterChange) begin() {
	for _, use := range c.reloads {
		use()
	}
	c.set.member.namesMain.Store(c.namesMain)
	c.set.entries.Store(&c.entries)
	c.set.changed.Notify()
}

// awaitAdded waits until each new cluster has found its primary or knows that its servers are down. Otherwise the
// first clients after a reload would be refused.
func (c *clusterChange) awaitAdded() {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for _, e := range c.added {
		s := e.stack.Load()
		s.awaitStart(ctx)
		s.awaitState(ctx, probed)
	}
}

// probed reports whether a cluster has a primary, or all its servers are down.
func probed(s *cluster.State) bool {
	mayBeUp := func(b cluster.Backend) bool { return b.Status != cluster.StatusDown }
	return s.Primary != "" || len(s.Backends) > 0 && !slices.ContainsFunc(s.Backends, mayBeUp)
}

// finish stops the removed clusters. Call it when no route leads to them any more.
func (c *clusterChange) finish() {
	for _, e := range c.removed {
		e.remove()
	}
}

// newStack constructs a stack for an entry. The caller sets name, began and byReload in deps.
func (c *clusterSet) newStack(cfg *activeConfig, deps stackDeps) (*stack, error) {
	m, name := c.member, deps.name
	deps.log, deps.host = m.log.With("cluster", name), noHost{}
	deps.newUpstream = func(cfg proxy.Config, deps proxy.Deps) (*proxy.Upstream, error) {
		return m.proxyServer.AddCluster(name, cfg, deps)
	}
	if c.secret != "" {
		// Clusters must not share a secret. Equal challenges from two clusters would show that a user exists in
		// neither.
		deps.secret = []byte(c.secret + "\x00" + name)
	}
	s, err := newStack(m, cfg, deps)
	if err != nil {
		return nil, err
	}
	if s.operator, err = s.newClusterOperator(); err != nil {
		return nil, err
	}
	return s, s.newPage()
}

// Run runs the clusters until ctx is canceled and their sessions have ended.
func (c *clusterSet) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	started := make(map[string]*clusterEntry)
	for {
		changed := c.changed.Next()
		entries := c.list()
		maps.DeleteFunc(started, func(_ string, e *clusterEntry) bool { return isClosed(e.stopped) })
		for _, e := range entries {
			previous := started[e.name]
			if previous == e || isClosed(e.stopped) {
				continue
			}
			started[e.name] = e
			running.Go(func() {
				defer close(e.stopped)
				if previous != nil { // a removed cluster of the same name is still ending its sessions
					<-previous.stopped
				}
				c.supervise(ctx, e)
			})
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// supervise runs the stack of e, and a new one after each failure, until ctx is canceled or e is removed.
func (c *clusterSet) supervise(ctx context.Context, e *clusterEntry) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.listed, cancel)()
	for ctx.Err() == nil {
		c.runUntilReplaced(ctx, e)
	}
}

// runUntilReplaced runs the current stack of e. If the stack fails, it remains in e and shows the error until
// a new one has been constructed.
func (c *clusterSet) runUntilReplaced(ctx context.Context, e *clusterEntry) {
	s := e.stack.Load()
	defer close(s.retired)
	var page sync.WaitGroup
	defer page.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.page != nil {
		page.Go(func() { _ = s.page.Run(ctx) }) // Run never fails
	}
	for err := s.run(ctx); err != nil && ctx.Err() == nil; err = c.replace(e) {
		s.fail(err)
		if n := e.failures.Count(err.Error()); n > 0 {
			s.log.Error("the cluster has stopped because of an error, retrying", "error", err, "times", n)
		}
		if !sleep.For(ctx, restartDelay) {
			return
		}
	}
}

// replace gives e a new stack instead of its failed one. The failure remains visible until the new stack works.
func (c *clusterSet) replace(e *clusterEntry) error {
	c.reconfiguring.Lock()
	defer c.reconfiguring.Unlock()
	failed := e.stack.Load()
	s, err := c.newStack(failed.running.Load(), stackDeps{name: e.name, began: failed.leaseEnd()})
	if err != nil {
		return err
	}
	s.failure.Store(failed.failure.Load())
	e.stack.Store(s)
	return nil
}
