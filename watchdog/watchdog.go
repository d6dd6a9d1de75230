package watchdog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/host/suspend"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// Deps holds the dependencies of a Watchdog.
type Deps struct {
	Name     string             // name of this member
	DataDir  string             // directory for raft.db and the snapshots
	Identity *identity.Identity // TLS identity; nil for a standalone member
	Witness  bool
	// StartWait is how long a starting member waits for members that may have taken over, before it votes
	// (S11). If it is zero, the member votes immediately.
	StartWait time.Duration
	// DiskWait returns the current failover.disk_wait. If it is nil, the default applies.
	DiskWait func() time.Duration
	// Names has the last known addresses of the members' host names. If it is nil, each connection needs the name server.
	Names *hostnames.Cache

	// Report builds this member's current report for the leader. It must return a new value on each call. The
	// watchdog fills in Member, Witness, Format and Epoch. Report may be nil.
	Report func() cluster.Report
	// Probe probes the given backend and inspects the local server. It returns when both are done or ctx
	// ends. If login is true, the probe must open a new session. Probe may be nil.
	Probe func(ctx context.Context, backend string, login bool)
	// ProbeAll probes all backends, so that a takeover can compare them. It omits a backend that it could not
	// probe. ProbeAll is nil if pgproxy promotes no server.
	ProbeAll func(ctx context.Context) map[string]cluster.Observation
	// Cancel cancels the running query of the client session with the given cancel key, if that session is on
	// this member. A result of true means that the cancel request was sent to the server. Cancel is nil if
	// the member serves no clients.
	Cancel func(ctx context.Context, pid uint32, secret []byte) bool
	// Operate handles an operator's request that another member has forwarded. If it is nil, such requests
	// are refused.
	Operate func(ctx context.Context, verb string, order json.RawMessage) (json.RawMessage, error)
	// Offer adds the configuration files, and what follows from them, to the offer for a host that has a join
	// token. For a preview, the watchdog sends only o.Preview. Offer may be nil.
	Offer func(ctx context.Context, h invite.Host, o *invite.Offer) error
	// CheckFounder returns an error if the local server may belong to a cluster with members that the file does not
	// list. It is nil without an agent.
	CheckFounder func() error

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// ErrNoLeader is returned if no leader is known, or none was elected in time.
var ErrNoLeader = errors.New("no leader: a majority of the members is not connected")

// ErrNotLeader is returned if a request that only the leader can handle reaches a member that is not the
// leader.
var ErrNotLeader = errors.New("this member is not the leader")

// ErrNotMember is returned if the caller or the named member is not in the Raft configuration.
var ErrNotMember = errors.New("not a member of the watchdog")

// Watchdog is this process's member of the cluster.
type Watchdog struct {
	cfg       Config // as it was at the start; config returns it with the current members
	timers    timing.Timers
	deps      Deps
	log       *slog.Logger
	metrics   *metrics
	caller    *caller
	links     *links
	current   atomic.Pointer[Config]
	directory directory
	// bootID is a random ID of this process. It lets the leader distinguish this process's requests from
	// those sent before a restart.
	bootID string

	// Tests replace the following hooks to simulate a network and to inject disk errors.
	dialer       func(ctx context.Context, network, address string) (net.Conn, error)
	listenPort   func(ctx context.Context, network, address string) (net.Listener, error)
	raftDial     dialFunc
	logStore     func(raft.LogStore) raft.LogStore
	suspendClock suspend.Clock
	fenceAgent   func(ctx context.Context, member, action string) error

	node   atomic.Pointer[node]       // nil until Run has started Raft
	leader atomic.Pointer[leadership] // nil unless this member is the leader and ready to act
	state  atomic.Pointer[cluster.State]
	stored atomic.Pointer[cluster.State] // result of the whole Raft log when Raft was started
	holder atomic.Pointer[lease.Holder]
	// grantRequestedAt is when this member sent the request for the last grant that it accepted.
	grantRequestedAt atomic.Pointer[suspend.Instant]
	hardwareAddrs    atomic.Pointer[[]string]
	// absentMembers lists the members that a new cluster is still waiting for. It is nil before the first
	// attempt to join.
	absentMembers atomic.Pointer[[]string]
	writesFail    atomic.Bool  // true if some member's test writes on the primary fail
	leaderLease   atomic.Int64 // the last leaseResponse.Lease
	disk          *diskWatch
	silences      silences
	// removed is true while the leader rejects this member's lease requests with ErrNotMember.
	removed atomic.Bool
	// confirmedByPeer is when the leader, or a member that has a leader, last confirmed that this member's
	// primary is still current, without this member getting a usable lease. It is nil if that has never
	// happened.
	confirmedByPeer atomic.Pointer[time.Time]
	// strandedAt maps a member's name to the time.Time at which it last told this member that it has lost
	// contact with the leader.
	strandedAt sync.Map
	ready      chan struct{}
	readyOnce  sync.Once
	readyAt    atomic.Pointer[time.Time] // when ready was closed
	failed     chan error                // first fatal error, which ends Run
	nudged     chan struct{}             // wakes requestLeases; capacity 1
	seq        atomic.Uint64             // sequence number of the last report from this process
	// cancelSlots maps a member's name to a chan struct{} that limits the concurrent cancel calls to that
	// member.
	cancelSlots sync.Map

	guestSlots    chan struct{} // limits the concurrent requests with join tokens
	guestWarnings logthrottle.Throttle

	peers   peers
	partner partner
	// paired is true if the leader's last lease response has confirmed this member's vote.
	paired   atomic.Bool
	restarts chan *restart

	// primaryProbe is the latest probe of the primary that the leader has sent, or nil if it has sent none.
	primaryProbe atomic.Pointer[cluster.Observation]

	changed, leaseChanged, leaderChanged, reportsChanged notify.Notifier

	// mu serializes applying a cluster state and accepting a lease grant. This ensures that a concurrent
	// grant cannot restore this member's lease on the primary after the member has applied a state that
	// revokes it.
	mu struct {
		sync.Mutex
		pending *pendingGrant // grant based on a cluster state that is not applied yet, or nil
	}
}

// pendingGrant is a lease grant that cannot be used until this member has applied the cluster state that it
// is based on. It includes the time at which the grant was requested.
type pendingGrant struct {
	grant       lease.Grant
	requestedAt time.Time
}

// New validates the configuration and returns a Watchdog. It opens no files or ports.
func New(cfg Config, deps Deps) (*Watchdog, error) {
	if err := checkName(deps.Name); err != nil {
		return nil, err
	}
	if err := cfg.Validate(deps.Name); err != nil {
		return nil, fmt.Errorf("watchdog: %w", err)
	}
	if cfg.standalone() != (deps.Identity == nil) {
		return nil, errors.New("watchdog: a cluster with members needs a TLS identity, and a standalone member must not have one")
	}
	w := &Watchdog{
		cfg: cfg, timers: cfg.timers(), deps: deps, log: deps.Logger, bootID: newNonce(),
		ready: make(chan struct{}), failed: make(chan error, 1), nudged: make(chan struct{}, 1),
		logStore: func(s raft.LogStore) raft.LogStore { return s },
	}
	w.disk = newDiskWatch(deps.DataDir, deps.Logger, w.Nudge)
	w.disk.wrote = w.noteWrite
	w.restarts, w.peers.voting = make(chan *restart), make(chan struct{})
	w.guestSlots = make(chan struct{}, maxGuests)
	w.raftDial, w.fenceAgent = w.dial, w.cfg.Fence.run
	w.dialer = (&net.Dialer{KeepAlive: 5 * time.Second}).DialContext
	w.listenPort = new(net.ListenConfig).Listen
	w.caller = &caller{repeatable: newCallClient(w.dial), unrepeatable: newCallClient(w.dialUnrepeatable), lastTakeover: w.lastTakeover}
	w.links = &links{self: deps.Name, heartbeat: w.timers.Heartbeat(), log: w.log, closeIdle: w.caller.unrepeatable.CloseIdleConnections}
	w.updateDirectory(func(d *directory) { d.file, d.callers = cfg, map[string]string{} })
	w.state.Store(&cluster.State{})
	w.holder.Store(&lease.Holder{})
	w.grantRequestedAt.Store(&suspend.Instant{})
	w.suspendClock = suspend.NewClock()
	var err error
	w.metrics, err = newMetrics(deps.Registerer, func() bool { return w.leader.Load() != nil }, w.quorum)
	return w, err
}

// Run runs the member until ctx ends. It returns an error if the member cannot continue, for example because
// its data is damaged or was written by a newer version, or because its disk hangs while it is the leader.
func (w *Watchdog) Run(ctx context.Context) error {
	for {
		r, err := w.runRaft(ctx)
		if r == nil {
			return err
		}
		if err != nil {
			r.done <- err
			return err
		}
		err = r.change(w.node.Load())
		if err != nil {
			w.log.Warn("watchdog: the cluster identity was not changed", "err", err)
			// Raft applies its log again when it starts, possibly without a snapshot that replaces the state.
			w.publish(cluster.State{})
		}
		w.paired.Store(false)
		r.done <- err
	}
}

// runRaft runs Raft until ctx ends, the member fails, or a restart is requested. It returns that request.
func (w *Watchdog) runRaft(ctx context.Context) (r *restart, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	networkCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()

	var wg sync.WaitGroup
	in, err := w.listen(networkCtx, &wg)
	if err != nil {
		return nil, err
	}
	n, err := w.open(in)
	if err != nil {
		stop()
		wg.Wait()
		return nil, err
	}
	w.loadHosts(n)
	w.node.Store(n)
	if in != nil {
		wg.Go(func() { w.serve(networkCtx, in.calls) })
	}
	var parts sync.WaitGroup
	// A request for a lease could regain a vote, so check the other members' releases first.
	mayRun := !w.belowMinFormat()
	if !mayRun {
		_, mayRun = w.checkReleases(ctx)
	}
	if mayRun {
		for _, part := range []func(context.Context){
			w.followLeader, w.requestLeases, w.followHosts, w.watchMembers, w.seekLeader, w.checkLinks, w.watchIdentities, w.watchPartner, w.checkFenceDevice,
			w.recordBoot, w.watchSurvivors, w.watchReleases,
		} {
			parts.Go(func() { part(ctx) })
		}
	}

	select {
	case <-ctx.Done():
	case r = <-w.restarts:
	case err = <-w.failed:
		w.log.Error("watchdog: member stops because of an error", "err", err)
		n.closeConnections()
	}
	cancel()
	// Stop Raft before the network, because Raft needs its connections to finish pending writes. If the disk
	// hangs, do not wait for the goroutines that use Raft.
	limit := closeTimeout
	if r != nil { // a leader fails its uncommitted writes only when it steps down
		limit += w.timers.LeaderWrite() + 2*w.timers.Heartbeat()
	}
	closed := n.close(limit)
	if !errors.Is(closed, errDiskHung) {
		parts.Wait()
	}
	stop()
	w.caller.close()
	wg.Wait()
	return r, errors.Join(err, closed)
}

// listen opens the members' port and starts accepting connections. It returns a nil listener for a standalone
// member.
func (w *Watchdog) listen(ctx context.Context, wg *sync.WaitGroup) (*listener, error) {
	if w.cfg.standalone() {
		return nil, nil
	}
	port, err := w.openPort(ctx)
	if err != nil {
		return nil, fmt.Errorf("open watchdog.listen: %w", err)
	}
	in := newListener(port, w.deps.Identity, w.metrics.authFailures, w.log)
	in.serveGuest, in.onMember = w.serveGuest, w.links.calledBy
	wg.Go(func() {
		if err := in.run(ctx); err != nil {
			w.fail(err)
		}
	})
	removed := w.deps.Identity.SecretRemoved()
	wg.Go(func() { w.dropRevoked(ctx, in, removed) })
	return in, nil
}

// dropRevoked closes all connections whenever a secret is removed, so that a peer with only that secret loses its access.
// The members connect again at once.
func (w *Watchdog) dropRevoked(ctx context.Context, in *listener, removed <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-removed:
			removed = w.deps.Identity.SecretRemoved()
			in.open.abort()
			w.links.abort()
		}
	}
}

// reopenWait is how long a restart of Raft waits for the members' port to become free.
const reopenWait = 2 * time.Second

// openPort opens the members' port. After a restart of Raft, the socket that was just closed can exist for another
// moment, for example in a child process that has not yet executed its program.
func (w *Watchdog) openPort(ctx context.Context) (net.Listener, error) {
	address := listenAddress(w.cfg.Listen)
	if name := w.deps.Names.Name(address); name != nil {
		all, err := name.Addresses(ctx, hostnames.Member)
		if err != nil {
			return nil, err
		}
		_, port, _ := net.SplitHostPort(address)                   // Name has parsed it
		preferred := max(slices.IndexFunc(all, netip.Addr.Is4), 0) // as in net.Listen
		address = net.JoinHostPort(all[preferred].String(), port)
	}
	restarted := w.node.Load() != nil
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		port, err := w.listenPort(ctx, "tcp", address)
		if errors.Is(err, syscall.EADDRNOTAVAIL) { // The last known address may be outdated, so wait for the name server.
			port, err = w.listenPort(ctx, "tcp", listenAddress(w.cfg.Listen))
		}
		if !restarted || !errors.Is(err, syscall.EADDRINUSE) || time.Since(began) >= reopenWait {
			return port, err
		}
	}
}

// listenAddress converts a configured address such as "*:9000" to the form that package net expects.
func listenAddress(s string) string {
	if len(s) > 1 && s[:2] == "*:" {
		return s[1:]
	}
	return s
}

// fail makes Run return err. Only the first error is kept.
func (w *Watchdog) fail(err error) {
	select {
	case w.failed <- err:
	default:
	}
}

// Ready returns a channel that is closed when this member has first caught up with the leader. That is the
// case when it receives a lease that is based on a cluster state that it has already applied.
func (w *Watchdog) Ready() <-chan struct{} { return w.ready }

// State returns the latest cluster state that this member has applied. The value is shared and must not be
// modified.
func (w *Watchdog) State() *cluster.State { return w.state.Load() }

// LastKnownState is like State, except on a member that has not caught up with a leader since its start. There it
// includes the entries of the Raft log that are not known to be committed, so no decision may depend on it.
func (w *Watchdog) LastKnownState() *cluster.State {
	select {
	case <-w.ready:
	default:
		if stored := w.stored.Load(); stored != nil && stored.Epoch > w.State().Epoch {
			return stored
		}
	}
	return w.State()
}

// Changed returns a channel that is closed when this member applies a newer cluster state. To miss no change,
// call Changed before State.
func (w *Watchdog) Changed() <-chan struct{} { return w.changed.Next() }

// publish makes s the current cluster state. It updates the lease first, so a reader that sees a state that
// revokes the lease on the primary never finds that lease still in place.
func (w *Watchdog) publish(s cluster.State) {
	w.mu.Lock()
	before := *w.holder.Load()
	after := before.Apply(&s)
	w.holder.Store(&after)
	w.state.Store(&s)
	if p := w.mu.pending; p != nil && s.Epoch >= p.grant.Epoch {
		w.mu.pending = nil
		after = after.Accept(p.grant, p.requestedAt, &s)
		w.noteRenewal(before, after)
		w.holder.Store(&after)
	}
	w.mu.Unlock()
	w.changed.Notify()
	if after != before {
		w.leaseChanged.Notify()
	}
	w.Nudge() // the leader may be waiting for this member to apply s
}

// wake signals a channel of capacity 1 without blocking. If the channel is full, a signal is already pending.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
