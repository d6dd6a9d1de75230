package watchdog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sync/semaphore"
)

// Keys of this program beside raft's own in raft.db.
var (
	keyID      = []byte("pgproxy/id")
	keyCluster = []byte("pgproxy/cluster")
)

const (
	// openTimeout is how long another process may hold raft.db.
	openTimeout = 3 * time.Second
	// commitTimeout is how often the leader repeats what is committed. Nobody waits
	// for it: an entry that matters is followed by a barrier.
	commitTimeout = 250 * time.Millisecond
	// closeTimeout bounds the wait for raft at the end: a disk that hangs must not
	// hold the process.
	closeTimeout = time.Second
)

// node is raft and its files.
type node struct {
	id                 string
	raft               *raft.Raft
	store              *raftboltdb.BoltStore
	network            *raft.NetworkTransport // nil: alone
	leadershipCh       chan bool              // raft waits until it is read
	leaderObservations chan raft.Observation  // of leaders; filled without waiting
	address            raft.ServerAddress
	started            chan struct{}       // closed when raft is there
	pendingWrites      *semaphore.Weighted // each write holds one until raft has answered it, close has all in the end
}

// open opens the files and starts raft.
func (w *Watchdog) open(in *listener) (n *node, err error) {
	defer func() {
		// bbolt panics on pages that make no sense.
		if r := recover(); r != nil {
			err = dataDirError(w.deps.DataDir, fmt.Errorf("%v", r))
		}
		if err != nil && n != nil {
			n.closeConnections()
		}
	}()
	if err := os.MkdirAll(w.deps.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("make data_dir: %w", err)
	}
	store, err := raftboltdb.New(raftboltdb.Options{
		Path:        filepath.Join(w.deps.DataDir, "raft.db"),
		BoltOptions: &bbolt.Options{Timeout: openTimeout},
	})
	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		return nil, fmt.Errorf("open data_dir %s: another process uses it", w.deps.DataDir)
	case errors.Is(err, os.ErrPermission):
		return nil, fmt.Errorf("open data_dir: %w", err)
	case err != nil:
		return nil, dataDirError(w.deps.DataDir, err)
	}
	n = &node{
		store: store, leadershipCh: make(chan bool, 1), leaderObservations: make(chan raft.Observation, 16),
		started: make(chan struct{}), pendingWrites: semaphore.NewWeighted(math.MaxInt64),
	}
	if err := w.start(n, in); err != nil {
		return n, errors.Join(err, store.Close())
	}
	return n, nil
}

// damaged says what an operator can do: nothing is lost while the others have it. What the system refuses says nothing about the
// files: the disk may be full.
func dataDirError(dir string, err error) error {
	if _, refused := errors.AsType[syscall.Errno](err); refused {
		return fmt.Errorf("open data_dir %s: %w", dir, err)
	}
	return fmt.Errorf("data_dir %s is damaged: %w (remove raft.db and snapshots in it, and this member joins the others anew)", dir, err)
}

func (w *Watchdog) start(n *node, in *listener) error {
	logger := newRaftLogger(w.log)
	// Raft makes its snapshots readable by all, and the events in them may name clients.
	private := filepath.Join(w.deps.DataDir, "snapshots")
	if err := errors.Join(os.MkdirAll(private, 0o700), os.Chmod(private, 0o700)); err != nil {
		return fmt.Errorf("open snapshots in data_dir: %w", err)
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(w.deps.DataDir, 2, logger)
	if err != nil {
		return fmt.Errorf("open snapshots in data_dir: %w", err)
	}
	if err := w.loadOrCreateID(n, snapshots); err != nil {
		return err
	}
	var transport raft.Transport
	if in == nil {
		n.address = serverAddress(n.id, "")
		_, transport = raft.NewInmemTransport(n.address)
	} else {
		n.address = serverAddress(n.id, w.cfg.member(w.deps.Name).Address)
		dialing, stop := context.WithCancel(context.Background())
		network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: &streamLayer{
				in: in.raft, address: n.address, dial: w.raftDial, dialing: dialing, stopDialing: stop,
				clusterID: n.clusterID, checkHandshake: n.checkHandshake,
			},
			// With more in flight raft may stop to replicate to a member, and never end (hashicorp/raft#612).
			MaxPool: 3, MaxRPCsInFlight: 1, Timeout: raftTimeout, Logger: logger,
		})
		transport, n.network = candidateTransport{network, w.disk}, network
	}
	f := &fsm{publish: w.publish, state: w.State, fail: w.fail}
	cfg := w.raftConfig(n)
	cfg.Logger = logger
	if n.raft, err = raft.NewRaft(cfg, f, watchedLog{w.logStore(n.store), w.disk}, termStore{n.store, w.fail, w.deps.DataDir, n.started}, snapshots, transport); err != nil || f.halted.Load() {
		if n.raft != nil {
			err = errors.Join(err, n.raft.Shutdown().Error())
		}
		select {
		case stuck := <-w.failed:
			return fmt.Errorf("open data_dir %s: %w", w.deps.DataDir, stuck)
		default:
			return dataDirError(w.deps.DataDir, err)
		}
	}
	close(n.started)
	n.raft.RegisterObserver(raft.NewObserver(n.leaderObservations, false, func(o *raft.Observation) bool {
		_, leader := o.Data.(raft.LeaderObservation)
		return leader
	}))
	if in == nil {
		return w.startStandalone(n)
	}
	return nil
}

// raftConfig returns raft's settings. Entries are few and small: what is kept of
// them after a snapshot is enough for a member that was away for an hour.
func (w *Watchdog) raftConfig(n *node) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.id)
	c.HeartbeatTimeout, c.ElectionTimeout = w.cfg.Heartbeat, w.cfg.Heartbeat
	c.LeaderLeaseTimeout = cmp.Or(w.cfg.LeaderLease, w.cfg.Heartbeat)
	c.NotifyCh = n.leadershipCh
	c.CommitTimeout = commitTimeout
	c.ShutdownOnRemove = false // a leader that was removed is a member without a vote, as others are
	c.SnapshotThreshold, c.TrailingLogs = 2048, 1024
	c.NoLegacyTelemetry = true
	return c
}

// identify reads the id of this incarnation, or begins one in an empty directory.
// What is there must fit together: if the log begins after the end of the last
// snapshot, what was between them is lost.
func (w *Watchdog) loadOrCreateID(n *node, snapshots raft.SnapshotStore) error {
	list, err := snapshots.List()
	if err != nil {
		return dataDirError(w.deps.DataDir, err)
	}
	first, err := n.store.FirstIndex()
	if err != nil {
		return dataDirError(w.deps.DataDir, err)
	}
	id, err := n.store.Get(keyID)
	switch {
	case errors.Is(err, raftboltdb.ErrKeyNotFound):
		if len(list) > 0 || first > 0 {
			return dataDirError(w.deps.DataDir, errors.New("there are snapshots or a log, and raft.db does not say whose"))
		}
		n.id = newID(w.deps.Name)
		if err := n.store.Set(keyID, []byte(n.id)); err != nil {
			return fmt.Errorf("write data_dir: %w", err)
		}
		return nil
	case err != nil:
		return dataDirError(w.deps.DataDir, err)
	}
	if first > 1 && (len(list) == 0 || list[0].Index+1 < first) {
		return dataDirError(w.deps.DataDir, fmt.Errorf("the log begins at entry %d, and no snapshot holds what was before", first))
	}
	n.id = string(id)
	if name := nameOf(n.id); name != w.deps.Name && !w.cfg.standalone() {
		return fmt.Errorf("data_dir %s belongs to member %s, this is %s", w.deps.DataDir, name, w.deps.Name)
	}
	return nil
}

// startAlone makes a member without others lead itself.
func (w *Watchdog) startStandalone(n *node) error {
	servers := n.servers()
	if len(servers) > 1 {
		return errors.Join(
			fmt.Errorf("data_dir %s is that of a watchdog of %d members, and the file has no section watchdog", w.deps.DataDir, len(servers)),
			n.raft.Shutdown().Error())
	}
	if len(servers) == 1 {
		return nil
	}
	return n.bootstrap(raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(n.id), Address: n.address}}})
}

// bootstrap begins a cluster of those servers.
func (n *node) bootstrap(c raft.Configuration) error {
	if err := n.store.Set(keyCluster, []byte(newNonce())); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	if err := n.raft.BootstrapCluster(c).Error(); err != nil {
		return fmt.Errorf("begin cluster: %w", err)
	}
	return nil
}

// cluster returns what tells the cluster of this data_dir from all others; "" none.
func (n *node) clusterID() string {
	id, err := n.store.Get(keyCluster)
	if err != nil {
		return ""
	}
	return string(id)
}

// checkHandshake decides about an incoming connection of raft. An empty member belongs to
// the cluster that addresses it first.
func (n *node) checkHandshake(g raftHandshake) error {
	select {
	case <-n.started:
	case <-time.After(handshakeTimeout):
		return errors.New("this member is not up yet")
	}
	if g.To != n.id {
		return fmt.Errorf("the connection is for %s, this is %s", g.To, n.id)
	}
	switch ours := n.clusterID(); {
	case g.Cluster == "":
		return errors.New("the connection is from no cluster")
	case ours == g.Cluster:
		return nil
	case !n.empty():
		return fmt.Errorf("the connection is from cluster %s, this is one of %s", g.Cluster, ours)
	}
	return n.store.Set(keyCluster, []byte(g.Cluster))
}

// servers returns raft's latest configuration, which is this member's view of it.
func (n *node) servers() []raft.Server { return n.raft.GetConfiguration().Configuration().Servers }

// server returns the entry of that id, or nil.
func (n *node) server(id string) *raft.Server {
	servers := n.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
	if i < 0 {
		return nil
	}
	return &servers[i]
}

// voter reports whether this server has a vote, as far as it knows.
func (n *node) voter() bool {
	s := n.server(n.id)
	return s != nil && s.Suffrage == raft.Voter
}

// empty reports whether this incarnation has promised nothing to any cluster.
func (n *node) empty() bool {
	return n.raft.CurrentTerm() == 0 && n.raft.LastIndex() == 0 && len(n.servers()) == 0
}

// leads reports whether raft leads in that term now.
func (n *node) leads(term uint64) bool {
	return n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term
}

// write returns when raft has committed what begin asks of it and applied it here, or
// will not. All writes but the first configuration go through it.
func (n *node) write(begin func() raft.Future) error {
	_ = n.pendingWrites.Acquire(context.Background(), 1) // never fails
	defer n.pendingWrites.Release(1)
	return begin().Error()
}

// closeConnections ends all of raft's connections and lets it make no new ones. A leader whose
// disk hangs would go on to send heartbeats otherwise.
func (n *node) closeConnections() {
	if n.network == nil {
		return
	}
	n.network.Close() // never fails
}

// errHung is returned by close when the disk does not answer.
var errDiskHung = errors.New("close data_dir: the disk does not answer")

// close stops raft and closes the files, unless the disk hangs.
func (n *node) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	done := make(chan error, 1)
	drain := make(chan struct{})
	go func() { // raft's last word about its leadership may come before it sees the end
		for {
			select {
			case <-n.leadershipCh:
			case <-drain:
				return
			}
		}
	}()
	go func() {
		defer close(drain)
		// Raft answers every write, but forgets those that it has still to apply when it
		// is shut down. A leader that hears nobody gives up what it cannot commit.
		giveUp := time.AfterFunc(closeTimeout/4, n.closeConnections)
		_ = n.pendingWrites.Acquire(context.Background(), math.MaxInt64)
		giveUp.Stop()
		ended := n.raft.Shutdown()
		n.closeConnections() // else it waits for answers of a host that is lost
		err := ended.Error()
		n.pendingWrites.Release(math.MaxInt64)
		done <- errors.Join(err, n.store.Close())
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return errDiskHung
	}
}
