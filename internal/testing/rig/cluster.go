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

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// These are the last octets of the addresses in the subnet. The cluster's hosts are .11, .12 and so on.
const (
	rootNumber     = 1
	clientNumber   = 50
	vipNumber      = 100
	firstNumber    = 11
	outsiderNumber = 60
)

// These ports are the same on every host.
const (
	ProxyPort    = 9999
	ServerPort   = 5432
	watchdogPort = 9000
	metricsPort  = 9719
)

// Options describes the cluster to create. Binary and Dir are required.
type Options struct {
	Servers int  // number of hosts with a server and a member (h1, h2, ...); default 3
	Witness bool // adds the host w1, which runs a witness

	// Dir is an existing directory with a short path, for all files. The caller removes it.
	Dir    string
	Data   string // like Dir, but for the members' data_dir; default Dir
	Binary string // path of the pgproxy binary, which is copied into Dir
	PCP    string // path of pgproxy-pcp; without it, commands run with Binary

	Postgres string // PostgreSQL's bin directory; default that of pgserver.FindBinaries

	Subnet  string // first three octets of all addresses; default "10.77.0"
	Root    string // name of an interface that connects this machine to the cluster; optional
	Demo    bool   // runs without the suite lock, because a demo lasts as long as its user wants
	Fresh   bool   // runs initdb instead of copying the shared template
	Outside bool   // puts the servers' configuration outside the data directories, as Debian does
	// Space adds the table "spaced" to the application database, in a tablespace outside the data directory.
	Space    bool
	Settings map[string]string // postgresql.conf settings that override the defaults
	Sections string            // additional sections of pgproxy.yaml
	PCPKeys  string            // additional keys of the pcp section, in YAML flow style: "pgpool: {...}"
	VIPs     string            // additional entries of the vip section, one per line
	Watchdog string            // additional lines of the watchdog section, such as "lease: 5s\n"
	LogLevel string            // log.level; default info
	Drain    string            // listen.drain; default 1s
	Env      []string          // additional environment variables for all servers and members
	Disk     int64             // size in bytes of each host's own disk; with 0, hosts use this machine's disk

	// Tolerance is the value of failover.tolerance. It must be empty for 1.2.0 and older, which do not know the key.
	// If it is set, a failover section in Sections must have YAML's flow style.
	Tolerance string

	// Before160 is true if Binary is a release that lacks the key auth.networks, and admits every address.
	Before160 bool

	// Watched installs the event trigger in the application database.
	Watched bool

	// OwnHostOnly makes each file list only its own host. Start then starts only the member of h1.
	OwnHostOnly bool
	// InitRules gives the hosts the access rules that pgproxy init writes for a server that admits only its clients:
	// rules for pgproxy's clients, and a block in pg_hba.conf that lists only h1 until the members update it.
	InitRules bool

	SplitDisks bool // gives pgproxy's data_dir, PGDATA and pg_wal separate disks of that size
	SlowDisks  bool // allows Host.SlowDisk and Host.SlowStart; needs gcc
	Gateway    bool // makes the client host the gateway in vip.check
	Networks   bool // adds networks for heartbeats and replication to the hosts with a server
	Archive    bool // makes all servers archive their WAL to ArchiveDir
	ConfigFile bool // sets agent.config_file, as init and join do
	TLS        bool // offers TLS to clients, with a self-signed certificate
	KeyBits    int  // size of that certificate's RSA key; default 4096
	Fence      bool // gives each host a fence device, and lists the devices in watchdog.fence

	// Names makes the files list the hosts by name, and starts Cluster.Names. It excludes Disk, Networks and Sites.
	Names bool

	// Sites puts each host on the network of a site, and the client host on one more. It excludes Root, Gateway,
	// Networks and Fence.
	Sites     []SitePlan
	Unlabeled bool // omits the names of the sites from the files

	Priority map[string]int // failover_priority by host name; other hosts have the default
}

// Cluster is a set of hosts that run pgproxy and PostgreSQL. Only AddWitness changes Hosts after New. Its
// methods are not safe for concurrent use, but methods of different Hosts may run concurrently.
type Cluster struct {
	Lab    *netlab.Lab
	Hosts  []*Host // hosts with a server, followed by the witness
	Client *netlab.Host
	VIP    string  // virtual IP, without the prefix length; with sites, that of h1
	Sites  []*Site // empty without Options.Sites

	Outsiders []*Host       // hosts added by AddOutsider
	Fence     *FenceDevices // nil unless Options.Fence is set
	Names     *NameServer   // nil unless Options.Names is set

	o          Options
	bin        pgserver.Binaries
	passwords  map[string]string // password of each role
	secret     string            // content of watchdog.secret_file
	networks   []*netlab.Lab     // switches of the networks that Options.Networks adds
	clients    network           // network of the client host and the outsiders
	usesReaper bool              // true while the cluster holds a reference to the orphan reaper
	unlock     func()            // releases the suite lock
	stranger   *netlab.Host      // host created by ClaimAddress, or nil
}

// New waits for the suite lock, and creates the hosts and their files. It starts no servers or members. The caller
// must Close the cluster.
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
	if value, set := o.Settings["fsync"]; set && o.Disk != 0 {
		return nil, fmt.Errorf("set fsync to %s: a host's own disk loses unsynced writes, so it needs the default", value)
	}
	bin, err := o.binaries()
	if err != nil {
		return nil, err
	}
	unlock := func() {}
	if !o.Demo {
		if unlock, err = suitelock.Acquire(ctx); err != nil {
			return nil, err
		}
	}
	lab, err := netlab.New()
	if err != nil {
		unlock()
		return nil, err
	}
	c := &Cluster{Lab: lab, VIP: ip(o.Subnet, vipNumber), o: o, bin: bin, passwords: map[string]string{}, unlock: unlock}
	if err := orphans.acquire(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.usesReaper = true
	for _, role := range []string{pgserver.Superuser, pgserver.AppUser, pgserver.MonitorUser, pgserver.ReplUser} {
		c.passwords[role] = rand.Text()
	}
	if err := c.prepare(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (o *Options) binaries() (pgserver.Binaries, error) {
	if o.Postgres != "" {
		return pgserver.BinariesIn(o.Postgres)
	}
	return pgserver.FindBinaries()
}

func ip(subnet string, number int) string { return fmt.Sprintf("%s.%d", subnet, number) }

// prepare creates the hosts, their directories and their files.
func (c *Cluster) prepare(ctx context.Context) (err error) {
	if err := c.addSites(); err != nil {
		return err
	}
	if c.Client, err = c.clients.Add("client", ip(c.o.Subnet, clientNumber)+"/24"); err != nil {
		return err
	}
	if c.o.Root != "" {
		if err := c.Lab.AddRoot(c.o.Root, ip(c.o.Subnet, rootNumber)+"/24"); err != nil {
			return err
		}
	}
	for _, dir := range []string{c.o.Dir, cmp.Or(c.o.Data, c.o.Dir)} {
		if err := os.Chmod(dir, 0o711); err != nil { // let the PostgreSQL user traverse it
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
	if c.o.InitRules {
		if err := c.bin.WriteFile(c.clientRulesFile(), c.clientRules()); err != nil {
			return err
		}
	}
	if c.o.TLS {
		if err := c.writeCertificate(); err != nil {
			return err
		}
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
	if c.o.SlowDisks {
		if err := c.preloadSlowDisks(); err != nil {
			return err
		}
	}
	if c.o.Networks {
		if err := c.addNetworks(); err != nil {
			return err
		}
	}
	if c.o.Names {
		if err := c.startNameServer(); err != nil {
			return err
		}
	}
	if c.o.Fence {
		if err := c.startFenceDevices(); err != nil {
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
	site, err := c.siteOf(name)
	if err != nil {
		return err
	}
	h := newHost(c, name, ip(c.o.Subnet, number), server)
	if site != nil {
		h.Site, h.IP, site.Hosts = site, ip(site.subnet, number), append(site.Hosts, h)
	}
	c.Hosts = append(c.Hosts, h)
	if h.Net, err = h.network().Add(name, h.IP+"/24"); err != nil {
		return err
	}
	h.Cables = []netlab.Cable{h.Net.Cable()}
	if err := h.makeDisks(); err != nil {
		return err
	}
	return h.makeDirs()
}

// Install copies a pgproxy binary into the cluster directory, because the user postgres may have no access to
// the original. Running members keep their old binary until they restart.
func (c *Cluster) Install(program string) error {
	content, err := os.ReadFile(program)
	if err != nil {
		return fmt.Errorf("install pgproxy: %w", err)
	}
	// Block forks while the file is open. A child would inherit the descriptor, and executing the binary
	// would fail with ETXTBSY.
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

// Host returns the named host, or nil if there is none.
func (c *Cluster) Host(name string) *Host {
	for _, h := range c.Hosts {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Start starts the servers and the members. It waits until clients can connect through the virtual IP and
// every standby is streaming.
func (c *Cluster) Start(ctx context.Context) error {
	if err := c.StartServers(ctx); err != nil {
		return err
	}
	members := c.Hosts
	if c.o.OwnHostOnly {
		members = members[:1]
		// This is the file of watchdog.PermitNewCluster, which this package may not import.
		if err := c.bin.WriteFile(filepath.Join(members[0].MemberDir, "create-cluster"), ""); err != nil {
			return err
		}
	}
	for _, h := range c.Hosts { // the rig has written their files without syncing them
		if err := h.Sync(); err != nil {
			return err
		}
	}
	for _, h := range members {
		if err := h.StartMember(); err != nil {
			return err
		}
	}
	if err := c.AwaitReady(ctx); err != nil {
		return err
	}
	return c.awaitUniqueNames(ctx)
}

// awaitUniqueNames waits until the standbys have reconnected under the names that synchronous replication gives them.
func (c *Cluster) awaitUniqueNames(ctx context.Context) error {
	const renaming = `SELECT names ~ '_[0-9a-f]{8}"' AND names ~ '"h[0-9]+"' FROM current_setting('synchronous_standby_names') names`
	return await.Poll(ctx, "the standbys have their unique names", func(ctx context.Context) error {
		value, err := c.Hosts[0].Query(ctx, renaming)
		return cmp.Or(err, await.Equal(value, "f"))
	})
}

// StartServers starts the server on h1 as the primary, and the others as its standbys.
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
	if c.o.Watched {
		if _, err := primary.QueryApp(ctx, string(setup)); err != nil {
			return err
		}
	}
	if c.o.Space {
		if err := primary.makeTablespace(ctx); err != nil {
			return err
		}
		// The copies run in turn. pg_basebackup creates its slot only after its checkpoint, so the checkpoint of
		// another copy could remove WAL that it needs.
		for _, h := range c.Servers()[1:] {
			if err := h.copyFrom(ctx, primary); err != nil {
				return err
			}
		}
	}
	g, gctx := errgroup.WithContext(ctx)
	for _, h := range c.Servers()[1:] {
		g.Go(func() error {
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

// awaitStreaming waits until pg_stat_replication on the primary shows all standbys streaming.
func (c *Cluster) awaitStreaming(ctx context.Context, primary *Host) error {
	q := fmt.Sprintf("SELECT count(DISTINCT application_name) = %d FROM pg_stat_replication WHERE state = 'streaming'", c.o.Servers-1)
	return await.Poll(ctx, "every standby streams", func(ctx context.Context) error {
		value, err := primary.Query(ctx, q)
		if err == nil && value != "t" {
			err = errors.New("some standbys are not streaming")
		}
		return err
	})
}

// AwaitReady waits until a member responds on the virtual IP and reports that every server is up and every
// standby is streaming. Synchronous replication must be in effect, unless it is off.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	return await.Poll(ctx, "the cluster is ready", func(ctx context.Context) error {
		if _, err := c.replicating(ctx); err != nil {
			return err
		}
		return c.protected(ctx)
	})
}

// CutPower simulates a power failure by killing all members and servers. It kills the members first, so that
// none of them sees a server die. The hosts' disks lose their unsynced writes. Use StartMember to bring a host back.
func (c *Cluster) CutPower() (err error) {
	if c.o.Disk != 0 {
		for _, h := range c.Hosts {
			err = errors.Join(err, h.Freeze())
		}
		for _, h := range c.Hosts {
			err = errors.Join(err, h.losePower())
		}
		return err
	}
	var members, servers []int
	for _, h := range c.Hosts {
		members, servers = append(members, h.MemberProcesses()...), append(servers, h.ServerProcesses()...)
	}
	return pgserver.Signal(append(members, servers...), syscall.SIGKILL)
}

// Close kills all processes and removes the hosts. It returns an error if a member has ever reported a data race.
// It does not delete Options.Dir, which belongs to the caller.
func (c *Cluster) Close() error {
	defer c.unlock()
	if c.Fence != nil {
		c.Fence.stop()
		c.Fence.running.Wait()
	}
	err := c.Lab.Close()
	if c.Names != nil {
		err = errors.Join(err, c.Names.close())
	}
	for _, lab := range c.networks {
		err = errors.Join(err, lab.Close())
	}
	for _, h := range slices.Concat(c.Hosts, c.Outsiders) {
		// Kill any server processes that were outside the host's namespace.
		for _, pid := range h.ServerProcesses() {
			_ = syscall.Kill(pid, syscall.SIGKILL) // the process may have exited already
		}
		pgproc.FreeMemory(h.DataDir)
		h.awaitMember()
		err = errors.Join(err, build.Raced(h.MemberLog), h.removeDisks())
	}
	if c.usesReaper {
		orphans.release()
		c.usesReaper = false
	}
	return err
}

// Report returns diagnostics for a failed test: the last lines of all log files, and each member's view of
// the cluster.
func (c *Cluster) Report(ctx context.Context, lines int) string {
	var b strings.Builder
	for _, h := range c.Hosts {
		fmt.Fprintf(&b, "==== %s\n", h.Name)
		h.report(ctx, &b, lines)
	}
	for _, h := range c.Hosts { // the summary comes last, because long output may be cut to its end
		fmt.Fprintf(&b, "==== %s, in short\n", h.Name)
		h.reportPCP(ctx, &b, "nodes")
		fmt.Fprintln(&b, tail(h.MemberLog, 2))
	}
	return b.String()
}
