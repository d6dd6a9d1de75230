package clients

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// These constants are the values of Options.Target.
const (
	Pgproxy = "pgproxy"
	Pgpool  = "pgpool"
)

// These constants are the kinds of disturbance.
const (
	failover   = "failover"   // kill -9 of the primary's postmaster
	switchover = "switchover" // change of primary by an operator's command
)

// startTimeout is the time limit for starting the servers and the proxy.
const startTimeout = 2 * time.Minute

// reportLines is the number of lines of each log that are shown when a run aborts.
const reportLines = 60

// Options.Patient uses these timeouts, so that a machine that stalls for seconds does not make the virtual IP
// move. A dead postmaster is still detected almost as quickly, because connections to it are refused.
const (
	patientLease    = 5 * time.Second
	patientHealth   = "health: {timeout: 10s, retries: 2}\n"
	patientWatchdog = "lease: 5s\nheartbeat: 3s\nleader_lease: 3s\n"
)

// Options configures a run.
type Options struct {
	Target   string                // proxy under test: Pgproxy or Pgpool
	Programs installation.Programs // pgproxy's binaries

	Clients     int           // total number of clients; at least 16
	Pace        time.Duration // pause between a client's operations
	Failovers   int
	Switchovers int

	Pool         string // pgproxy's pool.mode
	PoolSize     int
	Asynchronous bool   // if true, synchronous_standby_names is not set
	Sections     string // additional sections of pgproxy.yaml
	Patient      bool   // use long timeouts, for a machine that may stall for a second
	LogLevel     string

	Log    func(format string, args ...any)
	Events string // optional file to which all events are written as lines of JSON
	Logs   string // optional existing directory to which pgproxy's logs are copied
}

// A target is a cluster with the proxy under test.
type target interface {
	rig() *rig.Cluster
	// promote starts a switchover and waits for it to finish.
	promote(ctx context.Context, to *rig.Host) error
	// restoreLost takes the manual steps, if any, that turn a killed primary into a standby of the new
	// primary.
	restoreLost(ctx context.Context, lost *rig.Host) error
	// settled returns nil if the cluster is ready for the next disturbance, and otherwise an error that gives
	// the reason.
	settled(ctx context.Context, primary *rig.Host) error
	report(ctx context.Context) string
	close() error
}

// A disturbance records one failover or switchover.
type disturbance struct {
	kind    string
	from    string // host of the old primary
	to      string
	started time.Time
	over    time.Time // when all clients were served again and the cluster had settled
}

// Run starts a cluster and its clients, performs the failovers and switchovers, and checks what the clients
// observed. It returns an error if the run was aborted. Violated guarantees are in Result.Violations.
func Run(ctx context.Context, o Options) (_ *Result, err error) {
	dir, err := os.MkdirTemp("", "pgproxy-clients-")
	if err != nil {
		return nil, fmt.Errorf("make directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := Install(ctx, dir); err != nil {
		return nil, err
	}
	t, err := start(ctx, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, t.close()) }()
	r := &run{o: o, target: t, cluster: t.rig(), journal: newJournal()}
	err = r.run(ctx, dir)
	if o.Events != "" {
		err = errors.Join(err, r.journal.write(o.Events))
	}
	if o.Logs != "" {
		err = errors.Join(err, keepLogs(r.cluster, o.Logs))
	}
	if late.Only(err) {
		err = errors.Join(err, r.hardFailure(ctx))
	}
	if err != nil {
		return nil, fmt.Errorf("%w\n%s\n%s", err, r.lastErrors(), t.report(context.WithoutCancel(ctx)))
	}
	return r.result(ctx)
}

// hardFailure checks an aborted run for failures that a slow machine cannot explain.
func (r *run) hardFailure(ctx context.Context) error {
	if err := r.cluster.Panicked(); err != nil {
		return err
	}
	res, err := r.result(ctx)
	if err != nil {
		return err
	}
	return res.hardFailure(r.o)
}

// keepLogs copies the pgproxy log of each member to dir.
func keepLogs(c *rig.Cluster, dir string) error {
	for _, h := range c.Hosts {
		content, err := os.ReadFile(h.MemberLog)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, h.Name+".log"), content, 0o644)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) { // A run against pgpool-II has no pgproxy logs.
			return fmt.Errorf("keep log: %w", err)
		}
	}
	return nil
}

// start starts the target within startTimeout.
func start(ctx context.Context, o Options) (t target, err error) {
	err = late.Within(ctx, startTimeout, func(ctx context.Context) (err error) {
		t, err = startTarget(ctx, o)
		return err
	})
	return t, err
}

func startTarget(ctx context.Context, o Options) (target, error) {
	options := rig.Options{
		Settings: map[string]string{"max_connections": fmt.Sprint(100 + 2*o.Clients)},
		LogLevel: o.LogLevel,
	}
	if o.Patient {
		options.Watchdog = patientWatchdog
		o.Sections += patientHealth
	}
	switch o.Target {
	case Pgproxy:
		options.Sections = fmt.Sprintf("pool: {mode: %s, size: %d}\n%s", o.Pool, o.PoolSize, o.Sections)
		if o.Asynchronous {
			options.Sections += "failover: {synchronous: off}\n"
		}
		return startPgproxy(ctx, o.Programs, options)
	case Pgpool:
		options.Binary = o.Programs.Proxy // needed to create the roles with setup-sql
		return startPgpool(ctx, options, o.Clients)
	default:
		return nil, fmt.Errorf("no target %q", o.Target)
	}
}

type run struct {
	o       Options
	target  target
	cluster *rig.Cluster
	journal *journal

	clients      int         // number of clients
	holders      []*rig.Host // hosts that held the virtual IP at the start
	began        time.Time   // when all clients had been served for the first time
	disturbances []disturbance
}

// run starts the clients and performs the failovers and switchovers.
func (r *run) run(ctx context.Context, dir string) (err error) {
	primary, err := r.awaitPrimary(ctx)
	if err != nil {
		return err
	}
	if _, err := primary.QueryApp(ctx, "SET ROLE "+pgtest.AppUser+";"+schema); err != nil {
		return err
	}
	if !r.o.Asynchronous && r.o.Target != Pgproxy { // pgproxy manages synchronous replication by default.
		if err := r.synchronous(ctx); err != nil {
			return err
		}
	}
	if r.holders, err = r.cluster.Holders(); err != nil {
		return err
	}
	started := time.Now()
	shares := divide(r.o.Clients, r.o.Pace.Seconds())
	for _, s := range shares {
		s.each(func(string, int) { r.clients++ })
	}
	connect := connectTimeout
	if r.o.Patient {
		connect = answerTimeout
	}
	cr, err := startCrowd(ctx, r.cluster, dir, shares, connect, r.journal)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cr.end()) }()
	if err := r.journal.awaitServed(ctx, cr.names, started); err != nil {
		return fmt.Errorf("before: %w", err)
	}
	r.began = time.Now()
	r.o.Log("%d clients are served after %.1f s", r.clients, time.Since(started).Seconds())
	if err := r.disturbAll(ctx, cr); err != nil {
		return r.addressMoved(err)
	}
	return r.addressMoved(nil)
}

func (r *run) disturbAll(ctx context.Context, cr *crowd) error {
	for i := range max(r.o.Failovers, r.o.Switchovers) {
		if i < r.o.Failovers {
			if err := r.disturb(ctx, cr, failover); err != nil {
				return fmt.Errorf("failover %d: %w", i+1, err)
			}
		}
		if i < r.o.Switchovers {
			if err := r.disturb(ctx, cr, switchover); err != nil {
				return fmt.Errorf("switchover %d: %w", i+1, err)
			}
		}
	}
	return nil
}

// addressMoved returns err, with an additional error if the virtual IP has moved. A move drops the clients'
// connections, so the run no longer measures only the change of primary.
func (r *run) addressMoved(err error) error {
	holders, holdersErr := r.cluster.Holders()
	if holdersErr != nil || slices.Equal(holders, r.holders) {
		return errors.Join(err, holdersErr)
	}
	if len(holders) > 1 {
		return errors.Join(late.Wrong(fmt.Errorf("%d hosts have the address", len(holders))), err)
	}
	moved := errors.New("the holder has renewed its lease on the address; it has moved, and with it went the clients' connections")
	return errors.Join(&late.Error{Bound: patientLease, Err: moved}, err)
}

// synchronous sets synchronous_standby_names on every server, because any of them may become the primary.
func (r *run) synchronous(ctx context.Context) error {
	for _, h := range r.cluster.Servers() {
		for _, sql := range []string{"ALTER SYSTEM SET synchronous_standby_names = 'FIRST 1 (h1, h2, h3)'", "SELECT pg_reload_conf()"} {
			if err := h.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	return nil
}

// disturb performs one failover or switchover, and waits until the cluster has settled and all clients are
// served.
func (r *run) disturb(ctx context.Context, cr *crowd, kind string) error {
	// Start with a quiet period in which each client completes two operations.
	for range 2 {
		if err := r.journal.awaitServed(ctx, cr.names, time.Now()); err != nil {
			return fmt.Errorf("before: %w", err)
		}
	}
	primary, err := r.awaitPrimary(ctx)
	if err != nil {
		return err
	}
	d := disturbance{kind: kind, from: primary.Name, started: time.Now()}
	next := r.other(primary)
	if kind == failover {
		err = primary.KillServer()
	} else {
		err = r.target.promote(ctx, next)
	}
	if err != nil {
		return err
	}
	err = await.Poll(ctx, "another server is the primary", func(ctx context.Context) error {
		next, err = r.primary(ctx)
		if err == nil && next == primary {
			err = errors.New("it is the old one")
		}
		return err
	})
	if err != nil {
		return err
	}
	d.to = next.Name
	if err := r.journal.awaitServed(ctx, cr.names, time.Now()); err != nil {
		return err
	}
	if kind == failover {
		if err := r.target.restoreLost(ctx, primary); err != nil {
			return err
		}
	}
	err = await.Poll(ctx, "the cluster has settled", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return r.target.settled(ctx, next)
	})
	if err != nil {
		return err
	}
	if err := r.journal.awaitServed(ctx, cr.names, time.Now()); err != nil {
		return fmt.Errorf("afterwards: %w", err)
	}
	d.over = time.Now()
	r.disturbances = append(r.disturbances, d)
	r.o.Log("%s %s from %s to %s, settled after %.1f s", d.started.UTC().Format(stamp), kind, d.from, d.to, d.over.Sub(d.started).Seconds())
	return nil
}

// awaitPrimary waits until exactly one server reports that it is a primary, and returns it.
func (r *run) awaitPrimary(ctx context.Context) (primary *rig.Host, err error) {
	err = await.Poll(ctx, "there is a primary", func(ctx context.Context) (err error) {
		primary, err = r.primary(ctx)
		return err
	})
	return primary, err
}

// primary returns the only server that is not in recovery. It returns an error if there is none or more than
// one.
func (r *run) primary(ctx context.Context) (*rig.Host, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	all := r.cluster.Primaries(ctx)
	switch len(all) {
	case 0:
		return nil, errors.New("no server is a primary")
	case 1:
		return all[0], nil
	default:
		return nil, late.Wrong(fmt.Errorf("%d servers are primaries", len(all)))
	}
}

// other returns the server that follows h in the configuration, wrapping around at the end.
func (r *run) other(h *rig.Host) *rig.Host {
	servers := r.cluster.Servers()
	for i, s := range servers {
		if s == h {
			return servers[(i+1)%len(servers)]
		}
	}
	panic("BUG: the primary is no server of the cluster")
}

// lastErrors formats the last 20 failed events, for the report of an aborted run.
func (r *run) lastErrors() string {
	var b strings.Builder
	all := r.journal.all()
	shown := 0
	for i := len(all) - 1; i >= 0 && shown < 20; i-- {
		if all[i].Failed {
			fmt.Fprintln(&b, &all[i])
			shown++
		}
	}
	return b.String()
}

// streaming returns an error if any other server is not streaming from primary.
func streaming(ctx context.Context, c *rig.Cluster, primary *rig.Host) error {
	names, err := primary.Query(ctx, "SELECT string_agg(DISTINCT split_part(application_name, '_', 1), ' ') FROM pg_stat_replication WHERE state = 'streaming'")
	if err != nil {
		return err
	}
	for _, h := range c.Servers() {
		if h != primary && !strings.Contains(" "+names+" ", " "+h.Name+" ") {
			return fmt.Errorf("%s does not stream from %s, only %q", h.Name, primary.Name, names)
		}
	}
	return nil
}

// pgproxyTarget is the standard installation, with one pgproxy on each host.
type pgproxyTarget struct{ in *installation.Installation }

func startPgproxy(ctx context.Context, p installation.Programs, o rig.Options) (target, error) {
	in, err := installation.Start(ctx, p, o)
	if err != nil {
		return nil, err
	}
	return &pgproxyTarget{in}, nil
}

func (t *pgproxyTarget) rig() *rig.Cluster { return t.in.Cluster }

func (t *pgproxyTarget) promote(ctx context.Context, to *rig.Host) error {
	_, err := to.PCP(ctx, "promote", to.Name)
	return err
}

// restoreLost does nothing, because pgproxy brings the killed server back automatically.
func (t *pgproxyTarget) restoreLost(context.Context, *rig.Host) error { return nil }

func (t *pgproxyTarget) settled(ctx context.Context, primary *rig.Host) error {
	if err := streaming(ctx, t.in.Cluster, primary); err != nil {
		return err
	}
	return t.in.ShowsPrimary(ctx, primary)
}

func (t *pgproxyTarget) report(ctx context.Context) string { return t.in.Report(ctx, reportLines) }

func (t *pgproxyTarget) close() error { return t.in.Close() }
