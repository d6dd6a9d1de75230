package watchdog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/outcome"
	"github.com/pgproxy/pgproxy/pcp"
)

// virtualHost is one host of a virtualCluster. It connects the real watchdog, reconciler, write watcher and operator
// API as cmd/pgproxy does. The probes and the agent are models, for which all servers are healthy, unless a virtualSilence hides them.
type virtualHost struct {
	*member
	cluster         *virtualCluster
	address         string // the virtual IP that this host holds at first
	paused, stalled delay

	// These fields belong to the running process.
	operator  *pcp.Client
	leaving   atomic.Bool
	stopParts func()
}

// delay blocks its callers until a given time.
type delay struct{ end atomic.Pointer[time.Time] }

func (d *delay) begin(length time.Duration) { d.end.Store(new(time.Now().Add(length))) }

func (d *delay) wait() {
	if end := d.end.Load(); end != nil {
		time.Sleep(time.Until(*end))
	}
}

// stallingLog is a Raft log whose writes wait for a delay.
type stallingLog struct {
	raft.LogStore
	stalled *delay
}

func (s stallingLog) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s stallingLog) StoreLogs(l []*raft.Log) error {
	s.stalled.wait()
	return s.LogStore.StoreLogs(l)
}

// stall blocks the writes to the host's Raft log, and returns when they continue.
func (h *virtualHost) stall(length time.Duration) {
	h.stalled.begin(length)
	// An idle leader writes too rarely for a short stall to matter. The goroutine ends with Raft at the latest.
	n := h.g.leader().node.Load()
	go n.write(func() raft.Future { return n.raft.Barrier(length) })
	h.stalled.wait()
}

// pause stops the host's packets, disk, reports and decisions, and returns when they continue. Unlike on a real host,
// the timeouts of the watchdog expire during the pause and not at its end.
func (h *virtualHost) pause(length time.Duration) {
	h.paused.begin(length)
	h.cutOff()
	h.stall(length)
	h.g.network.heal()
}

// boot starts the host's pgproxy.
func (h *virtualHost) boot() {
	c, log := h.cluster, testLogger(h.name)
	p := &virtualProcess{host: h, began: time.Now()}
	h.leaving.Store(false)
	h.deps.Report, h.deps.StartWait = p.report, failover.Default().StartWait
	h.deps.Probe = func(context.Context, string, bool) {
		time.Sleep(c.roundTrip)
		p.probedAfter.Store(int64(time.Since(p.began)))
	}
	h.before = func(w *Watchdog) {
		w.logStore = func(s raft.LogStore) raft.LogStore { return stallingLog{s, &h.stalled} }
		p.Watchdog, p.writes = w, outcome.New(outcome.Deps{
			State: w.State, Changed: w.Nudge, Logger: log,
			Leased:   func(primary string) (bool, bool) { return time.Now().Before(w.LeaseEnd()), w.Left(primary) > 0 },
			Traffic:  func(time.Duration) outcome.Traffic { return outcome.Traffic{} },
			Suspect:  func(string) bool { return w.WritesFail() },
			Responds: func(string) bool { return true },
			Probe:    func(context.Context, cluster.Backend, func(cluster.WriteStep, cluster.LSN)) error { return nil },
		})
	}
	h.start()
	cfg := failover.Default()
	cfg.Tolerance = c.keys.Tolerance
	reconciler, err := failover.New(cfg, failover.Settings{
		Self: h.name, Backends: c.backends, Retries: 1, Interval: c.keys.ProbeInterval, Timeout: c.keys.ProbeTimeout, Lease: c.keys.Lease,
	}, p, log, prometheus.NewRegistry())
	c.must(err)
	api, err := pcp.New(pcp.Config{}, pcp.Deps{
		Member: h.name, Name: pcp.MainCluster, Managed: true, Timers: c.timers, Cluster: p.Watchdog, Ready: p.Ready(), Reports: p.AllReports,
		LeaseEnd: func() time.Time { return cmp.Or(p.LeaseEnd(), p.began) }, Outcome: p.writes.Outcome, Fault: p.DiskFault,
		Observations: p.observations, Watchdog: p.membership, Logger: log, Registerer: prometheus.NewRegistry(),
	})
	c.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	var parts sync.WaitGroup
	for _, run := range []func(context.Context) error{reconciler.Run, p.writes.Run} {
		parts.Go(func() {
			if err := run(ctx); err != nil {
				c.t.Errorf("a part of %s has failed: %v", h.name, err)
			}
		})
	}
	h.operator, h.stopParts = api.Local("test"), func() { cancel(); parts.Wait() }
	c.t.Cleanup(h.stopParts)
}

// crash ends the host's pgproxy without notice. Its port then refuses connections.
func (h *virtualHost) crash() {
	h.stopParts()
	h.cluster.must(h.stop())
}

// shutDown ends the host's pgproxy in order: it gives up its virtual IPs, then the leadership, and then its vote. As in
// cmd/pgproxy, a step that fails or takes too long is left out.
func (h *virtualHost) shutDown() {
	h.leaving.Store(true)
	h.Nudge()
	for _, step := range []func(context.Context) error{h.awaitMove, h.Transfer, h.Leave} {
		ctx, cancel := context.WithTimeout(context.Background(), timing.HandoverWait)
		if err := step(ctx); err != nil {
			h.g.t.Logf("%s stops anyway: %v", h.name, err)
		}
		cancel()
	}
	h.crash()
}

// awaitMove waits until the host holds no virtual IP.
func (h *virtualHost) awaitMove(ctx context.Context) error {
	for s := h.State(); slices.ContainsFunc(s.Addresses, func(a cluster.Address) bool { return a.Holder == h.name }); s = h.State() {
		if err := h.waitEpoch(ctx, s.Epoch+1); err != nil {
			return err
		}
	}
	return nil
}

// virtualProcess is one run of a host's pgproxy. It implements failover.Watchdog.
type virtualProcess struct {
	*Watchdog
	host        *virtualHost
	writes      *outcome.Watcher
	began       time.Time
	probedAfter atomic.Int64 // time from began to the last probe that the leader has requested
}

func (p *virtualProcess) Leading() (term uint64, since time.Time, ok bool) {
	p.host.paused.wait()
	return p.Watchdog.Leading()
}

func (p *virtualProcess) Propose(ctx context.Context, c cluster.Command) (cluster.State, error) {
	s, err := p.ProposeLeading(ctx, c)
	if errors.Is(err, ErrNotLeader) {
		err = fmt.Errorf("%w: %w", cluster.ErrEpoch, err)
	}
	return s, err
}

func (p *virtualProcess) ProbeAll(ctx context.Context, backend string) {
	_ = p.Watchdog.ProbeAll(ctx, backend) // a member that does not respond sends no new report
}

func (p *virtualProcess) ProbeLogin(ctx context.Context, member, backend string) {
	_ = p.Watchdog.ProbeLogin(ctx, member, backend)
}

// These constants describe the servers of a virtualCluster.
const (
	virtualPrimary = "h1"
	virtualSystem  = 7
	virtualLSN     = 1 << 24
)

// probeResults returns the results of the last periodic or requested probes.
func (p *virtualProcess) probeResults() (all []cluster.ProbeResult) {
	c, up := p.host.cluster, time.Since(p.began)
	age := 1 + min(up%c.keys.ProbeInterval, up-time.Duration(p.probedAfter.Load())) // an age of 0 would mean never
	for _, b := range c.backends {
		r := cluster.ProbeResult{
			Backend: b.Name, Address: b.Address, Age: age, Took: c.roundTrip, Seen: true, Alive: true, Ready: true,
			Role: cluster.RolePrimary, SystemID: virtualSystem, Timeline: 1, LSN: virtualLSN, Evidence: cluster.Evidence{Answered: age},
		}
		if b.Name != virtualPrimary {
			r.Role, r.Streaming, r.Evidence.Heard = cluster.RoleStandby, true, age
		}
		if d := c.silence.Load().hides(p.host.name, b.Name); d >= c.keys.ProbeTimeout {
			r = cluster.ProbeResult{
				Backend: b.Name, Address: b.Address, Age: 1, Took: c.keys.ProbeTimeout, Seen: true, Error: "timeout", Failures: 1,
				Evidence: cluster.Evidence{Answered: d, Unanswered: d, Unacknowledged: d},
			}
		} else if b.Name != virtualPrimary {
			r.Evidence.Heard = max(age, c.silence.Load().hides(b.Name, virtualPrimary))
		}
		all = append(all, r)
	}
	return all
}

func (p *virtualProcess) observations() map[string]cluster.Observation {
	all := map[string]cluster.Observation{}
	for _, r := range p.probeResults() {
		o := r.Observation(time.Now().Add(-r.Age))
		if !o.Alive {
			o.FailingSince = time.Now().Add(-r.Evidence.Unanswered)
		}
		all[r.Backend] = o
	}
	return all
}

func (p *virtualProcess) report() cluster.Report {
	h := p.host
	h.paused.wait()
	r := cluster.Report{
		Up: time.Since(p.began), Managed: true, Leaving: h.leaving.Load(), Probes: p.probeResults(), Outcome: p.writes.Outcome(),
		Local: &cluster.Local{
			Backend: h.name, Server: cluster.ServerStandby, Postmaster: cluster.PostmasterRunning, SystemID: virtualSystem, Timeline: 1,
			End: virtualLSN, Streamed: virtualLSN, Processes: &cluster.ProcessEvidence{Answered: time.Millisecond},
		},
	}
	offline := h.cluster.silence.Load().offline(h.name)
	for _, other := range h.cluster.hosts {
		a := p.State().Address(other.address)
		held := a != nil && a.Holder == h.name && time.Now().Before(p.LeaseEnd())
		r.Links = append(r.Links, cluster.Link{Address: other.address, Carrier: offline == 0, Offline: offline, Gateway: true, Held: held})
		if h.name == virtualPrimary && other != h {
			r.Local.Server, r.Local.Streamed, r.Local.Followers = cluster.ServerPrimary, 0, append(r.Local.Followers, other.name)
		}
	}
	if h.cluster.sites {
		r.Site = "site-" + h.name
	}
	return r
}

func (p *virtualProcess) membership() pcp.WatchdogStatus {
	s := p.Status(context.Background())
	shown := pcp.WatchdogStatus{Leader: s.Leader, Term: s.Term, Quorum: s.Quorum, Links: p.Links(), Started: p.began}
	for _, m := range s.Members {
		shown.Members = append(shown.Members, pcp.MemberStatus{Name: m.Name, Address: m.Address, State: string(m.State), Tolerated: m.Tolerated})
	}
	return shown
}
