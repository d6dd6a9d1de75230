package watchdog

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sync/semaphore"
)

// pgproxy stores these keys in raft.db in addition to Raft's own.
var (
	keyID      = []byte("pgproxy/id")
	keyCluster = []byte("pgproxy/cluster")
)

const (
	// openTimeout is how long to wait for another process to release its lock on raft.db.
	openTimeout = 3 * time.Second
	// commitTimeout is how often an idle leader resends its commit index. Followers do not wait that long to
	// apply a command, because propose follows each command with a raft.Barrier entry that carries the new
	// commit index.
	commitTimeout = 250 * time.Millisecond
	// closeTimeout limits the wait for Raft to shut down, so that a hung disk cannot keep the process from
	// exiting.
	closeTimeout = time.Second
)

// node holds the Raft instance of this member, with its store and transport.
type node struct {
	id        string
	raft      *raft.Raft
	store     *raftboltdb.BoltStore
	log       *stampedLog
	snapshots raft.SnapshotStore
	voting    <-chan struct{}        // closed when the member may vote
	network   *raft.NetworkTransport // nil for a standalone member
	// leadershipCh reports when this member gains or loses leadership. Raft blocks if the channel is not
	// read.
	leadershipCh chan bool
	// leaderObservations reports changes of the leader. Raft drops observations if the channel is full.
	leaderObservations chan raft.Observation
	address            raft.ServerAddress
	started            chan struct{} // closed when the raft field is set
	// pendingWrites lets the close method wait for Raft writes in progress. Each write holds one unit of the
	// semaphore until Raft completes it, and close acquires all units.
	pendingWrites *semaphore.Weighted
	strictness    atomic.Pointer[strictness] // last result of Watchdog.prescribesStrict
	resigned      atomic.Pointer[resignation]
	lastClusterID atomic.Pointer[string] // last ID that clusterID has read from the store
}

// open opens the files in data_dir and starts Raft.
func (w *Watchdog) open(in *listener) (n *node, err error) {
	// bbolt maps raft.db into memory, so a truncated file causes SIGBUS.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		// bbolt panics on corrupt pages, so report a panic as an error in data_dir.
		if r := recover(); r != nil {
			err = dataDirError(w.deps.DataDir, fmt.Errorf("%v", r))
		}
		if err != nil && n != nil {
			n.closeConnections()
		}
	}()
	if err := os.MkdirAll(w.deps.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("create data_dir: %w", err)
	}
	if err := finishSettingAside(w.deps.DataDir); err != nil {
		return nil, err
	}
	store, err := raftboltdb.New(raftboltdb.Options{
		Path:        filepath.Join(w.deps.DataDir, "raft.db"),
		BoltOptions: &bbolt.Options{Timeout: openTimeout},
	})
	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		return nil, fmt.Errorf("open data_dir %s: another process is using it", w.deps.DataDir)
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

// dataDirError wraps an error from opening data_dir. It normally advises the operator to remove the Raft
// files, which loses nothing as long as the other members have the data. It omits that advice for a system
// call error, such as a full disk, which does not indicate damaged files.
func dataDirError(dir string, err error) error {
	if _, refused := errors.AsType[syscall.Errno](err); refused {
		return fmt.Errorf("open data_dir %s: %w", dir, err)
	}
	return fmt.Errorf("data_dir %s is damaged: %w (remove raft.db and snapshots from it, and this member will rejoin the cluster)", dir, err)
}

func (w *Watchdog) start(n *node, in *listener) error {
	logger := newRaftLogger(w.log)
	// Raft creates world-readable snapshots, and the events in them may name clients, so restrict the
	// directory.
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
	if err := w.peers.loadRivals(n.store); err != nil {
		return dataDirError(w.deps.DataDir, err)
	}
	n.snapshots, n.log, n.voting = snapshots, newStampedLog(w.logStore(n.store)), w.peers.voting
	if in == nil || w.deps.StartWait == 0 || n.clusterID() == "" {
		w.peers.beginVoting()
	}
	var transport raft.Transport
	if in == nil {
		n.address = serverAddress(n.id, "")
		_, transport = raft.NewInmemTransport(n.address)
	} else {
		n.address = serverAddress(n.id, w.config().member(w.deps.Name).Address)
		dialing, stop := context.WithCancel(context.Background())
		network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: &streamLayer{
				in: in.raft, address: n.address, dial: w.raftDial, dialing: dialing, stopDialing: stop,
				clusterID: n.clusterID, checkHandshake: n.checkHandshake,
			},
			// With more than one RPC in flight, Raft may stop replicating to a member and hang at shutdown
			// (hashicorp/raft#612).
			MaxPool: raftPoolSize, MaxRPCsInFlight: 1, Timeout: raftTimeout, Logger: logger,
		})
		n.network = network
		transport = advertisingTransport{
			candidateTransport{repeatingTransport{network, n.replicates}, w.disk, n}, raft.ServerID(n.id), func() raft.ServerAddress { return w.ownAddress(n) },
		}
	}
	f := &fsm{publish: w.publish, skips: w.revoke, state: w.State, fail: w.fail}
	cfg := w.raftConfig(n)
	cfg.Logger = logger
	if n.raft, err = raft.NewRaft(cfg, f, watchedLog{n.log, w.disk}, termStore{n.store, w.fail, w.deps.DataDir, n.started}, snapshots, transport); err != nil || f.halted.Load() {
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
	// After a takeover, the snapshot is the authority on the cluster ID.
	if id := w.lastTakeover(); id != "" && id != n.clusterID() {
		if err := n.store.Set(keyCluster, []byte(id)); err != nil {
			return errors.Join(fmt.Errorf("write data_dir: %w", err), n.raft.Shutdown().Error())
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

// replicates is like leads, for Raft's own goroutines, which can run before n.raft is set.
func (n *node) replicates(term uint64) bool {
	select {
	case <-n.started:
		r := n.resigned.Load()
		return n.leads(term) && (r == nil || r.term != term)
	default:
		return false
	}
}

// raftConfig returns the settings for Raft. Log entries are few and small, and enough of them are kept after
// a snapshot for a member that was offline for most of an hour to catch up from the log.
func (w *Watchdog) raftConfig(n *node) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.id)
	c.HeartbeatTimeout, c.ElectionTimeout = w.timers.Heartbeat(), w.timers.Heartbeat()
	if !w.peers.mayVote() {
		c.HeartbeatTimeout, c.ElectionTimeout = noElections, noElections
	}
	c.LeaderLeaseTimeout = w.timers.LeaderLease()
	c.NotifyCh = n.leadershipCh
	c.CommitTimeout = commitTimeout
	// A leader that is removed keeps running without a vote, like any other removed member.
	c.ShutdownOnRemove = false
	c.SnapshotThreshold, c.TrailingLogs = 2048, 1024
	c.NoLegacyTelemetry = true
	return c
}

// loadOrCreateID reads the Raft server ID from raft.db, or creates one if data_dir is empty. It also checks
// that the files are consistent: a gap between the last snapshot and the start of the Raft log means that
// entries were lost.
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
			return dataDirError(w.deps.DataDir, errors.New("the directory contains snapshots or a Raft log, but raft.db has no member ID"))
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
		return dataDirError(w.deps.DataDir, fmt.Errorf("the Raft log begins at entry %d, and no snapshot covers the earlier entries", first))
	}
	n.id = string(id)
	if name := nameOf(n.id); name != w.deps.Name && !w.cfg.standalone() {
		return fmt.Errorf("data_dir %s belongs to member %s, but this member is %s; a member keeps its name even if its host is renamed, "+
			"so set \"name: %[2]s\" in pgproxy.yaml and keep %[2]s in watchdog.members and as the agent in backends. "+
			"If the directory is a copy from another host, move it aside instead", w.deps.DataDir, name, w.deps.Name)
	}
	return nil
}

// startStandalone bootstraps a single-server cluster, unless data_dir already holds one. It fails if data_dir
// belongs to a cluster with several members.
func (w *Watchdog) startStandalone(n *node) error {
	servers := n.servers()
	if len(servers) > 1 {
		return errors.Join(
			fmt.Errorf("data_dir %s belongs to a cluster of %d members, but the configuration has no watchdog section", w.deps.DataDir, len(servers)),
			n.raft.Shutdown().Error())
	}
	if len(servers) == 1 {
		return nil
	}
	return n.bootstrap(raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(n.id), Address: n.address}}})
}

// bootstrap creates a new cluster with a random cluster ID and the given servers.
func (n *node) bootstrap(c raft.Configuration) error {
	if err := n.store.Set(keyCluster, []byte(newNonce())); err != nil {
		return fmt.Errorf("write data_dir: %w", err)
	}
	if err := n.raft.BootstrapCluster(c).Error(); err != nil {
		return fmt.Errorf("bootstrap cluster: %w", err)
	}
	return nil
}

// clusterID returns the ID of the cluster that this data_dir belongs to, or "" if there is none. It also
// works after the store is closed, because a stopping member still responds to the others, and they would take
// a missing ID for that of another cluster.
func (n *node) clusterID() string {
	id, err := n.store.Get(keyCluster)
	if err != nil {
		return valueOf(&n.lastClusterID)
	}
	n.lastClusterID.Store(new(string(id)))
	return string(id)
}

// checkHandshake returns an error if an incoming Raft connection is meant for another server or comes from
// another cluster. A member that has never been in a cluster adopts the ID of the first cluster that contacts
// it.
func (n *node) checkHandshake(g raftHandshake) error {
	select {
	case <-n.started:
	case <-time.After(handshakeTimeout):
		return errors.New("this member is not up yet")
	}
	select {
	case <-n.voting:
	case <-time.After(raftTimeout):
		return errNotVoting
	}
	if g.To != n.id {
		return fmt.Errorf("the connection is meant for %s, but this member is %s", g.To, n.id)
	}
	switch ours := n.clusterID(); {
	case g.Cluster == "":
		return errors.New("the connection has no cluster ID")
	case ours == g.Cluster:
		return nil
	case !n.empty():
		return fmt.Errorf("the connection is from cluster %s, but this member belongs to cluster %s", g.Cluster, ours)
	}
	return n.store.Set(keyCluster, []byte(g.Cluster))
}

// servers returns the servers in the latest Raft configuration that this member knows.
func (n *node) servers() []raft.Server { return n.raft.GetConfiguration().Configuration().Servers }

// server returns the Raft server with the given ID, or nil.
func (n *node) server(id string) *raft.Server {
	servers := n.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
	if i < 0 {
		return nil
	}
	return &servers[i]
}

// voter reports whether this member has a vote in the latest Raft configuration that it knows.
func (n *node) voter() bool { return n.votes(n.id) }

// empty reports whether this Raft server has never been part of a cluster: it has no term, no log entries and
// no configuration.
func (n *node) empty() bool {
	return n.raft.CurrentTerm() == 0 && n.raft.LastIndex() == 0 && len(n.servers()) == 0
}

// leads reports whether this member is currently the Raft leader in the given term.
func (n *node) leads(term uint64) bool {
	return n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term
}

// write calls begin to start a Raft write, and waits until the entry is committed and applied locally or has
// failed. All Raft writes except bootstrapping use this method.
func (n *node) write(begin func() raft.Future) error {
	_ = n.pendingWrites.Acquire(context.Background(), 1) // cannot fail with a background context
	defer n.pendingWrites.Release(1)
	return begin().Error()
}

// closeConnections closes all Raft connections and prevents new ones. Without this, a leader whose disk hangs
// would keep sending heartbeats.
func (n *node) closeConnections() {
	if n.network == nil {
		return
	}
	n.network.Close() // never returns an error
}

// errDiskHung is returned by close if Raft and its store do not shut down in time.
var errDiskHung = errors.New("close data_dir: the disk does not respond")

// close stops Raft and closes its files. It returns errDiskHung if that takes longer than limit.
func (n *node) close(limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	done := make(chan error, 1)
	drain := make(chan struct{})
	// Drain leadershipCh during shutdown. Raft may report a last leadership change, and blocks until it is
	// read.
	go func() {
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
		// Wait for pending writes first, because Raft never completes a write that is still unapplied at
		// shutdown. If they take too long, close the connections: a leader without contact to its followers
		// fails the writes that it cannot commit.
		giveUp := time.AfterFunc(closeTimeout/4, n.closeConnections)
		_ = n.pendingWrites.Acquire(context.Background(), math.MaxInt64)
		giveUp.Stop()
		ended := n.raft.Shutdown()
		// Close the connections, or Raft's shutdown would wait for responses from unreachable hosts.
		n.closeConnections()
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
