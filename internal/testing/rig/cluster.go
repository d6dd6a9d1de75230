package rig

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// The addresses within the subnet: hosts are .11, .12, ...
const (
	rootNumber     = 1
	clientNumber   = 50
	vipNumber      = 100
	firstNumber    = 11
	outsiderNumber = 60
)

// Ports on every host.
const (
	ProxyPort    = 9999
	ServerPort   = 5432
	watchdogPort = 9000
	metricsPort  = 9719
)

// Options say what to make; Binary and Dir must be given.
type Options struct {
	Servers int  // hosts with a server and a pgproxy, h1, h2, ...; 0: three
	Witness bool // and one, w1, with a pgproxy that only votes

	Dir    string // an existing directory for everything, of a short path; the caller removes it
	Data   string // another one for what pgproxy itself keeps, likewise; "": Dir
	Binary string // the pgproxy to run; it is copied
	PCP    string // pgproxy-pcp, for what Report shows; "": without

	Subnet   string            // "10.77.0": the first three numbers; empty: that
	Root     string            // the interface that links this machine to the cluster; "": none
	Fresh    bool              // initdb anew instead of a copy of the machine's template
	Outside  bool              // the servers' configuration lies outside of their data directories, as Debian has it
	Space    bool              // the clients' database has a table, spaced, in a tablespace outside of the data directories
	Settings map[string]string // of postgresql.conf, over the defaults
	Sections string            // further sections of pgproxy.yaml
	PCPKeys  string            // further keys of the section pcp, in YAML's flow style: "pgpool: {...}"
	VIPs     string            // further entries of the section vip, a line each
	Watchdog string            // further lines of its section watchdog: "lease: 5s\n"
	LogLevel string            // of pgproxy; empty: info
	Drain    string            // listen.drain; empty: 1s
	Disk     int64             // bytes of a disk that each host has for itself; 0: they share this machine's

	SplitDisks bool // pgproxy's data_dir, PGDATA and pg_wal each have their own disk of that size
	Gateway    bool // the clients' host is the gateway that members check for the virtual IP (vip.check)
	Archive    bool // all servers archive their WAL into ArchiveDir
}

// Cluster is an installation. Hosts and Client are fixed; the methods are for one
// goroutine at a time, those of different hosts may be called by several.
type Cluster struct {
	Lab    *netlab.Lab
	Hosts  []*Host // those with servers, then the witness
	Client *netlab.Host
	VIP    string // without its prefix

	Outsiders []*Host // the hosts that AddOutsider has added

	o         Options
	bin       pgserver.Binaries
	passwords map[string]string // by role
	secret    string            // of the members
	reaps     bool              // the cluster is a user of orphans
	stranger  *netlab.Host      // of ClaimAddress; nil: there was none
}

// New makes the hosts and their files, and starts nothing. The caller must Close
// the cluster.
func New(ctx context.Context, o Options) (*Cluster, error) {
	if o.Servers == 0 {
		o.Servers = 3
	}
	if o.Subnet == "" {
		o.Subnet = "10.77.0"
	}
	if o.Drain == "" {
		o.Drain = "1s"
	}
	if o.LogLevel == "" {
		o.LogLevel = "info"
	}
	bin, err := pgserver.FindBinaries()
	if err != nil {
		return nil, err
	}
	lab, err := netlab.New()
	if err != nil {
		return nil, err
	}
	c := &Cluster{Lab: lab, VIP: ip(o.Subnet, vipNumber), o: o, bin: bin, passwords: map[string]string{}}
	if err := orphans.acquire(); err != nil {
		return nil, errors.Join(err, lab.Close())
	}
	c.reaps = true
	for _, role := range []string{pgserver.Superuser, pgserver.AppUser, pgserver.MonitorUser, pgserver.ReplUser} {
		c.passwords[role] = rand.Text()
	}
	if err := c.prepare(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func ip(subnet string, number int) string { return fmt.Sprintf("%s.%d", subnet, number) }

// prepare makes hosts, directories and files.
func (c *Cluster) prepare(ctx context.Context) (err error) {
	if c.Client, err = c.Lab.Add("client", ip(c.o.Subnet, clientNumber)+"/24"); err != nil {
		return err
	}
	if c.o.Root != "" {
		if err := c.Lab.AddRoot(c.o.Root, ip(c.o.Subnet, rootNumber)+"/24"); err != nil {
			return err
		}
	}
	for _, dir := range []string{c.o.Dir, cmp.Or(c.o.Data, c.o.Dir)} {
		if err := os.Chmod(dir, 0o711); err != nil { // to the servers' user
			return fmt.Errorf("open directory to the servers' user: %w", err)
		}
	}
	if err := c.Install(c.o.Binary); err != nil {
		return err
	}
	if c.secret, err = c.newSecret(); err != nil {
		return err
	}
	if err := c.bin.WriteFile(c.identFile(), "rig root postgres\nrig postgres postgres\n"); err != nil {
		return err
	}
	if c.o.Archive {
		if err := c.makeArchive(); err != nil {
			return err
		}
	}
	for i := range c.o.Servers {
		if err := c.addHost(fmt.Sprintf("h%d", i+1), firstNumber+i, true); err != nil {
			return err
		}
	}
	if c.o.Witness {
		if err := c.addHost("w1", firstNumber+c.o.Servers, false); err != nil {
			return err
		}
	}
	for _, h := range c.Hosts {
		if err := h.writeConfig(); err != nil {
			return err
		}
	}
	return c.makeData(ctx)
}

func (c *Cluster) addHost(name string, number int, server bool) error {
	h := newHost(c, name, ip(c.o.Subnet, number), server)
	c.Hosts = append(c.Hosts, h)
	var err error
	if h.Net, err = c.Lab.Add(name, h.IP+"/24"); err != nil {
		return err
	}
	if err := h.makeDisks(); err != nil {
		return err
	}
	return h.makeDirs()
}

// Install copies a pgproxy to where the user postgres can run it: it may have been built in
// somebody's home. Members that run go on with theirs.
func (c *Cluster) Install(program string) error {
	content, err := os.ReadFile(program)
	if err != nil {
		return fmt.Errorf("install pgproxy: %w", err)
	}
	// A child that another goroutine forks now would inherit the open file, and running it would fail with ETXTBSY.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	next := c.binary() + ".new"
	if err := errors.Join(os.WriteFile(next, content, 0o755), os.Chmod(next, 0o755), os.Rename(next, c.binary())); err != nil {
		return fmt.Errorf("install pgproxy: %w", err)
	}
	return nil
}

func (c *Cluster) binary() string { return filepath.Join(c.o.Dir, "pgproxy") }

// Servers returns the hosts that have a server.
func (c *Cluster) Servers() []*Host { return c.Hosts[:c.o.Servers] }

// Host returns a host by its name, nil where there is none.
func (c *Cluster) Host(name string) *Host {
	for _, h := range c.Hosts {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Start starts the servers and the members, and waits until clients are served
// through the virtual address and every standby streams.
func (c *Cluster) Start(ctx context.Context) error {
	if err := c.StartServers(ctx); err != nil {
		return err
	}
	for _, h := range c.Hosts {
		if err := h.StartMember(); err != nil {
			return err
		}
	}
	return c.AwaitReady(ctx)
}

// StartServers starts h1's as the primary and the others as its standbys.
func (c *Cluster) StartServers(ctx context.Context) error {
	primary := c.Hosts[0]
	if err := primary.StartServer(ctx); err != nil {
		return err
	}
	setup, err := primary.Net.Command(ctx, c.binary(), "setup-sql", "--user", pgserver.MonitorUser, "--replication", pgserver.ReplUser).Output()
	if err != nil {
		return fmt.Errorf("print setup-sql: %w", err)
	}
	var sql strings.Builder
	for role, password := range c.passwords {
		fmt.Fprintf(&sql, "ALTER ROLE %s PASSWORD '%s';\n", role, password)
	}
	sql.Write(setup)
	if err := primary.Exec(ctx, sql.String()); err != nil {
		return err
	}
	if c.o.Space {
		if err := primary.makeSpace(ctx); err != nil {
			return err
		}
	}
	g, gctx := errgroup.WithContext(ctx)
	for _, h := range c.Servers()[1:] {
		g.Go(func() error {
			if c.o.Space {
				if err := h.copyFrom(gctx, primary); err != nil {
					return err
				}
			}
			if err := h.MakeStandby(primary); err != nil {
				return err
			}
			return h.StartServer(gctx)
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return c.awaitStreaming(ctx, primary)
}

// awaitStreaming waits for the standbys of a primary, which it asks itself.
func (c *Cluster) awaitStreaming(ctx context.Context, primary *Host) error {
	q := fmt.Sprintf("SELECT count(DISTINCT application_name) = %d FROM pg_stat_replication WHERE state = 'streaming'", c.o.Servers-1)
	return Poll(ctx, "every standby streams", func(ctx context.Context) error {
		value, err := primary.Query(ctx, q)
		if err == nil && value != "t" {
			err = errors.New("not all of them")
		}
		return err
	})
}

// AwaitReady waits until a client's statement is answered through the virtual
// address, and the member that answers sees every server up and streaming.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	return Poll(ctx, "the cluster is ready", func(ctx context.Context) error {
		nodes, err := c.Nodes(ctx)
		if err != nil {
			return err
		}
		return ready(nodes)
	})
}

// ready tells what the nodes lack.
func ready(nodes []Node) error {
	for _, n := range nodes {
		if n.Status != "up" || n.Role == "standby" && n.Replication != "streaming" {
			return fmt.Errorf("%s is %s, %s, %q", n.Address, n.Status, n.Role, n.Replication)
		}
	}
	return nil
}

// Poll repeats a question until it is answered without an error or ctx ends.
func Poll(ctx context.Context, what string, ask func(context.Context) error) error {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	var last error
	for {
		err := ask(ctx)
		if err == nil {
			return nil
		}
		if last == nil || ctx.Err() == nil { // else it may say no more than that ctx has ended
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait until %s: %w: %w", what, context.Cause(ctx), last)
		case <-tick.C:
		}
	}
}

// CutPower kills all processes of all hosts at once: the members first, so that none sees a server end.
// StartMember brings a host back.
func (c *Cluster) CutPower() error {
	var members, servers []int
	for _, h := range c.Hosts {
		members, servers = append(members, h.MemberProcesses()...), append(servers, h.ServerProcesses()...)
	}
	return pgserver.Signal(append(members, servers...), syscall.SIGKILL)
}

// Close kills everything and removes the hosts. Files stay: the directory is the
// caller's.
func (c *Cluster) Close() error {
	err := c.Lab.Close()
	for _, h := range slices.Concat(c.Hosts, c.Outsiders) {
		// Processes that a server has left, should one not be of the host's namespace.
		for _, pid := range h.ServerProcesses() {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended by itself
		}
		pgproc.FreeMemory(h.DataDir)
		h.awaitMember()
		err = errors.Join(err, h.removeDisks())
	}
	if c.reaps {
		orphans.release()
		c.reaps = false
	}
	return err
}

// Report returns what helps to understand a failure: the ends of all logs, and what
// each member says.
func (c *Cluster) Report(ctx context.Context, lines int) string {
	var b strings.Builder
	for _, h := range c.Hosts {
		fmt.Fprintf(&b, "==== %s\n", h.Name)
		h.report(ctx, &b, lines)
	}
	for _, h := range c.Hosts { // last, since only the end of a long output may be kept
		fmt.Fprintf(&b, "==== %s, in short\n", h.Name)
		h.ask(ctx, &b, "nodes")
		fmt.Fprintln(&b, tail(h.MemberLog, 2))
	}
	return b.String()
}
