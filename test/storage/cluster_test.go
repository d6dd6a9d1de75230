package storage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/vishvananda/netns"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// cluster consists of a pgproxy on each virtual machine, a witness on the test host, and one PostgreSQL
// server on the machines' DRBD disk. Its timeouts are long because each machine gets only a fraction of a
// CPU.
type cluster struct {
	*machines
	built  installation.Programs
	dir    string // the witness's directory
	state  string // directory of pgproxy's state on the virtual machines
	secret string
	// withoutWitness makes the two machines the only members, with watchdog.two_hosts: fence.
	withoutWitness bool
}

const memberFile = `name: %[1]s
data_dir: %[2]s/state
listen: {address: "*:9999", tls: {mode: disable}}
auth: {hba_file: %[2]s/hba}
monitor: {user: pgproxy, database: postgres}
pcp: {listen: "", unix_socket: %[4]s/pcp.sock}
health: {interval: 10s, timeout: 10s}
hold: {timeout: 5m}
failover: {restart_wait: 1m, stop_wait: 2m, promote_wait: 5m}
backends:
  - {name: db, storage: drbd, hosts: [{agent: h1, address: "10.88.0.1:5432"}, {agent: h2, address: "10.88.0.2:5432"}]}
watchdog:
  listen: "%[3]s:9000"
  heartbeat: 2s
  lease: 10s
  secret_file: %[2]s/secret
  members:
    - {name: h1, address: "10.88.0.1:9000"}
    - {name: h2, address: "10.88.0.2:9000"}
    - {name: witness, address: "10.88.0.3:9000", witness: true}
`

const hostSections = `vip: [{address: 10.88.0.100/24, interface: eth0}]
agent:
  data_directory: /data/pg
  bin_directory: /usr/lib/postgresql/15/bin
  connect: "host=/run/postgresql port=5432 user=postgres"
  replication: {user: postgres}
  timeout: 10s
  storage: {kind: drbd, resource: r0, mount: /data, filesystem: ext4}
`

// startCluster starts PostgreSQL on h1 by hand and then starts pgproxy on all hosts, like an operator who
// migrates from another cluster manager. The directory state is either in memory or /state, which survives a
// power cut. Memory is preferable, because the virtual disks are slow and a leader exits if a write takes too
// long.
func startCluster(t *testing.T, state string) *cluster {
	t.Helper()
	c := startServer(t, state)
	c.startMembers()
	return c
}

const startPostgres = `su postgres -c "pg_ctl -D /data/pg -l /run/postgresql/log -w -t 120 start"`

// startServer boots the virtual machines and starts PostgreSQL on h1. It does not start pgproxy.
func startServer(t *testing.T, state string) *cluster {
	t.Helper()
	var built installation.Programs
	for name, path := range map[string]*string{"pgproxy": &built.Proxy, "pgproxy-pcp": &built.PCP} {
		var err error
		// The virtual machines are too slow for the race detector.
		if *path, err = build.Program(t.Context(), t.TempDir(), name, build.Options{Static: true}); err != nil {
			t.Fatal(err)
		}
	}
	c := &cluster{machines: startMachines(t), built: built, dir: memoryDir(t), state: state}
	for _, path := range []string{built.Proxy, built.PCP} {
		program, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		to := filepath.Join(c.build, "root/bin", filepath.Base(path))
		// removed first, because a machine may have the old binary open
		if err := errors.Join(os.RemoveAll(to), os.WriteFile(to, program, 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	c.must("h1", `drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && mount -t ext4 /dev/drbd0 /data && mkdir -m 700 /data/pg &&
		chown postgres:postgres /data/pg && tar -C /data/pg -xf /root/pgdata.tar && `+startPostgres)
	setup, err := exec.Command(built.Proxy, "setup-sql").Output()
	if err != nil {
		t.Fatal(err)
	}
	c.must("h1", fmt.Sprintf("psql -U postgres -Xq -v ON_ERROR_STOP=1 <<'X'\n%s\n%s;\nX", setup, ledger.Table))
	secret, err := exec.Command(built.Proxy, "keygen").Output()
	if err != nil {
		t.Fatal(err)
	}
	c.secret = string(secret)
	return c
}

// startMembers starts pgproxy on both machines and on the witness.
func (c *cluster) startMembers() {
	t := c.t
	for _, h := range []string{"h1", "h2"} {
		c.startMember(h)
	}
	startWitness(t, c.built.Proxy, c.dir, map[string]string{
		"pgproxy.yaml": strings.Replace(fmt.Sprintf(memberFile, "witness", c.dir, "10.88.0.3", c.dir), "auth:", "#auth:", 1), "secret": c.secret,
	})
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			for _, h := range []string{"h1", "h2"} {
				out, _ := c.run(h, "tail -60 /run/pgproxy.log; tail -30 /run/disk.log; drbdadm status r0")
				t.Logf("%s:\n%s", h, out)
			}
		}
		t.Logf("%s", c.pcp("events"))
	})
}

// memoryDir returns a temporary directory in memory.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "pgproxy-storage-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// startWitness writes the files into dir, and runs program with the file pgproxy.yaml until the test ends.
func startWitness(t *testing.T, program, dir string, files map[string]string) {
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	// The loop restarts the witness as systemd would. On a busy machine, a leader exits if it cannot write
	// its Raft log in time.
	witness := exec.Command("ip", "netns", "exec", "dk-witness", "sh", "-c", `while :; do "$0" run -c "$1"; sleep 0.5; done`,
		program, filepath.Join(dir, "pgproxy.yaml"))
	witness.Stdout, witness.Stderr, witness.SysProcAttr = log, log, &syscall.SysProcAttr{Setpgid: true}
	if err := witness.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-witness.Process.Pid, syscall.SIGKILL)
		_ = witness.Wait()
		log.Close()
	})
}

// install writes pgproxy's configuration files on a machine. They are kept in memory, so a power cut removes
// them.
func (c *cluster) install(host string) {
	const hba = "local all all trust\\nhost all all all trust\\n"
	file := fmt.Sprintf(memberFile, host, "/etc/pgproxy", "10.88.0."+host[1:], "/run/postgresql") + hostSections
	if c.withoutWitness {
		file = regexp.MustCompile(`.*witness: true}\n`).ReplaceAllLiteralString(file, fenceLines)
	}
	c.must(host, fmt.Sprintf("mkdir -p /etc/pgproxy %[1]s; cd /etc/pgproxy; ln -sfn %[1]s state; cat >pgproxy.yaml <<'X'\n%[2]s\nX\nprintf '%[3]s' >secret; printf '%[4]s' >hba; chown postgres %[1]s secret hba; chmod 600 secret",
		c.state, file, c.secret, hba))
}

// startMember installs the configuration on a machine, and starts pgproxy and its root helper, pgproxy disk.
func (c *cluster) startMember(host string) {
	c.install(host)
	c.must(host, `(pgproxy disk -c /etc/pgproxy/pgproxy.yaml >>/run/disk.log 2>&1 &)
		(while :; do GODEBUG=cpu.all=off vmexec -service 'pgproxy run -c /etc/pgproxy/pgproxy.yaml'; sleep 0.5; done >>/run/pgproxy.log 2>&1 & echo $! >/run/systemd)
		sleep 0.1`)
}

// powerOn boots a machine again and starts pgproxy on it.
func (c *cluster) powerOn(host string) {
	c.t.Helper()
	c.lab("start", host)
	c.startMember(host)
}

// holder waits until one machine runs the primary and both disks are up to date. It returns that machine and
// the other one.
func (c *cluster) holder() (holder, other string) {
	c.t.Helper()
	primary := regexp.MustCompile(`(?m)^(h[12]) .* up +primary`)
	c.await("there is a primary, and both disks have everything", func() bool {
		found := primary.FindStringSubmatch(c.pcp("nodes"))
		if found != nil {
			holder, other = found[1], map[string]string{"h1": "h2", "h2": "h1"}[found[1]]
		}
		return found != nil && c.disksInSync()
	})
	return holder, other
}

// disksInSync reports whether pgproxy shows both disks as up to date.
func (c *cluster) disksInSync() bool {
	return strings.Contains(c.pcp("nodes"), "up to date") && !strings.Contains(c.pcp("status"), "its DRBD disk lacks")
}

// awaitPrimary waits until host runs the primary. If both is true, it also waits until both disks are up to
// date.
func (c *cluster) awaitPrimary(host string, both bool) {
	c.t.Helper()
	primary := regexp.MustCompile(`(?m)^` + host + ` .* up +primary`)
	c.await(host+" is the primary", func() bool { return primary.MatchString(c.pcp("nodes")) })
	if both {
		c.await("both disks have everything", c.disksInSync)
	}
}

// await waits for a condition that is expensive to check in a virtual machine. If the wait fails, it prints the output
// of status.
func (c *cluster) await(what string, is func() bool) {
	c.t.Helper()
	check := func(context.Context) error { return await.Equal(is(), true) }
	if err := await.Poll(c.t.Context(), what, check, await.Every(500*time.Millisecond)); err != nil {
		late.Fatal(c.t, fmt.Errorf("%w\n%s", err, c.pcp("status")))
	}
}

// cutDisks cuts DRBD's link and waits until status reports that the disk of the given host is out of date.
func (c *cluster) cutDisks(behind string) {
	c.t.Helper()
	c.lab("disks")
	c.await("the disk of "+behind+" is behind", func() bool { return strings.Contains(c.pcp("status"), behind+": its DRBD disk lacks") })
}

// awaitMissingCommits waits until status reports that the host's disk is missing commits, and checks that
// PostgreSQL is not running on that host.
func (c *cluster) awaitMissingCommits(host string) {
	c.t.Helper()
	c.await(host+" lacks commits", func() bool { return strings.Contains(c.pcp("status"), "the disk of "+host+" lacks commits") })
	if out, code := c.run(host, "ps | grep -q '[p]ostgres -D'"); code == 0 {
		c.t.Errorf("%s has started the server on a disk that lacks acknowledged commits: %s", host, out)
	}
}

// pcp runs a pgproxy-pcp command and returns its output. It connects to the witness, which is not slowed down
// by a virtual machine, or to h2 if there is no witness.
func (c *cluster) pcp(command ...string) string {
	c.t.Helper()
	if c.withoutWitness {
		out, _ := c.run("h2", "GODEBUG=cpu.all=off pgproxy-pcp --socket /run/postgresql/pcp.sock "+strings.Join(command, " ")+" 2>&1")
		return out
	}
	out, _ := exec.Command(c.built.PCP, append(command, "--socket", filepath.Join(c.dir, "pcp.sock"))...).CombinedOutput()
	return string(out)
}

// connect connects to the virtual IP from the clients' network namespace.
func connect(ctx context.Context) (*pgx.Conn, error) {
	return connectTo(ctx, "host=10.88.0.100 port=9999 user=postgres dbname=postgres")
}

// connectTo is like connect for the address and the role in a connection string.
func connectTo(ctx context.Context, target string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(target + " sslmode=disable connect_timeout=60 client_encoding=UTF8 default_query_exec_mode=simple_protocol")
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		done := make(chan struct{})
		go func() { // the locked thread exits with the goroutine, so its namespace does not leak
			defer close(done)
			runtime.LockOSThread()
			var ns netns.NsHandle
			if ns, err = netns.GetFromName("dk-client"); err != nil {
				return
			}
			defer ns.Close()
			if err = netns.Set(ns); err == nil {
				conn, err = (&net.Dialer{}).DialContext(ctx, network, address)
			}
		}()
		<-done
		return conn, err
	}
	return pgx.ConnectConfig(ctx, cfg)
}

// write starts a writer. Its rate is low, because the virtual machines are slow.
func write(t *testing.T, connect ledger.Connect) *ledger.TestWriter {
	return ledger.StartForTest(t, 2*time.Minute, ledger.Options{Name: "storage", Connect: connect, Every: 100 * time.Millisecond, RetryAfter: time.Second})
}

// awaitWrite waits for a row that is sent more than a second after the call, when a fault has taken effect.
func awaitWrite(t *testing.T, w *ledger.TestWriter) {
	t.Helper()
	w.AwaitWrite(time.Now().Add(time.Second))
}
