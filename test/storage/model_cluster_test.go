package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// modelCluster is a cluster with real PostgreSQL and pgproxy processes on a simulated DRBD disk. Mounting the
// disk bind-mounts one shared directory, and a server whose disk would block is suspended with a signal. This
// shows which host may write at which time. The directory cannot show missing writes, so the DRBD model
// tracks those.
type modelCluster struct {
	*rig.Cluster
	t  *testing.T
	mu sync.Mutex // guards pair
	// pair is the DRBD model. Its hosts 0 and 1 are h1 and h2.
	pair  *drbdpair.Pair
	disk  string            // the directory that both hosts mount
	files map[string]string // the original pgproxy.yaml from package rig, by host
	// mountTime is the time.Duration for which a mount is delayed.
	mountTime atomic.Int64
}

// startModelCluster starts the two DRBD hosts and a third host. The third host runs a streaming standby if
// standby is true, and a witness otherwise.
func startModelCluster(t *testing.T, standby bool) *modelCluster {
	t.Helper()
	if standby {
		return startModelHosts(t, rig.Options{Servers: 3})
	}
	return startModelHosts(t, rig.Options{Servers: 2, Witness: true})
}

// startModelHosts starts the hosts that o describes. The first two share the DRBD disk.
func startModelHosts(t *testing.T, o rig.Options) *modelCluster {
	t.Helper()
	ctx := t.Context()
	built, err := installation.Build(ctx, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "pgproxy-disk-")
	if err != nil {
		t.Fatal(err)
	}
	c, err := rig.New(ctx, rig.Options{
		Servers: o.Servers, Witness: o.Witness, Dir: dir, Binary: built.Proxy, PCP: built.PCP,
		Watchdog: "heartbeat: 1s\nleader_lease: 1s\nlease: 3s\n" + o.Watchdog, Sections: "failover: {start_wait: 5m}\n", Tolerance: "0s",
	})
	if err != nil {
		t.Fatal(err)
	}
	s := &modelCluster{Cluster: c, t: t, pair: drbdpair.New(), disk: filepath.Join(dir, "disk"), files: make(map[string]string)}
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			t.Logf("%v\n%v\n%s", s.pair.Host(0), s.pair.Host(1), c.Report(context.WithoutCancel(ctx), 60))
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		for _, h := range s.hosts() {
			_ = syscall.Unmount(mountOf(h), syscall.MNT_DETACH)
		}
		_ = syscall.Unmount(s.disk, syscall.MNT_DETACH)
		_ = os.RemoveAll(dir)
	})
	h1, h2 := c.Hosts[0], c.Hosts[1]
	data := filepath.Join(s.disk, "pg")
	// The disk is a file system of its own, so that a test can fill it.
	s.must(os.Mkdir(s.disk, 0o755), syscall.Mount("disk", s.disk, "tmpfs", 0, "size=512M,mode=755"))
	s.must(exec.Command("mv", h1.DataDir, data).Run(), os.RemoveAll(h2.DataDir))
	owner, err := os.Stat(data)
	s.must(err)
	s.must(os.Chown(s.disk, int(owner.Sys().(*syscall.Stat_t).Uid), -1))
	settings, err := os.ReadFile(filepath.Join(data, "postgresql.conf"))
	s.must(err, os.WriteFile(filepath.Join(data, "postgresql.conf"), []byte(strings.ReplaceAll(string(settings), h1.DataDir, h1.DataDir+"/pg")), 0o600))
	for n, h := range s.hosts() {
		s.must(os.Mkdir(h.DataDir, 0o755))
		h.DataDir = filepath.Join(h.DataDir, "pg")
		s.serve(n, h)
	}
	for _, h := range c.Hosts {
		text, err := os.ReadFile(h.Config)
		s.must(err)
		s.files[h.Name] = string(text)
		s.configure(h, true)
	}
	s.mount(0)
	s.must(h1.StartServer(ctx))
	setup, err := exec.Command(built.Proxy, "setup-sql", "--user", pgserver.MonitorUser, "--replication", pgserver.ReplUser).Output()
	s.must(err)
	var sql strings.Builder
	for _, role := range []string{pgserver.Superuser, pgserver.AppUser, pgserver.MonitorUser, pgserver.ReplUser} {
		fmt.Fprintf(&sql, "ALTER ROLE %s PASSWORD '%s';\n", role, c.Password(role))
	}
	s.must(h1.Exec(ctx, sql.String()+string(setup)))
	_, err = h1.QueryApp(ctx, ledger.Table+"; GRANT ALL ON rows TO PUBLIC")
	s.must(err)
	if o.Servers > 2 {
		s.must(c.Hosts[2].MakeStandby(h1), c.Hosts[2].StartServer(ctx))
	}
	for _, h := range c.Hosts {
		s.must(h.StartMember())
	}
	return s
}

func (s *modelCluster) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

// hosts returns the two hosts that share the DRBD disk.
func (s *modelCluster) hosts() []*rig.Host { return s.Hosts[:2] }

// configure writes a member's configuration file. If storage is true, the file has the settings from
// docs/drbd.md. Otherwise h1 and h2 are ordinary backends.
func (s *modelCluster) configure(h *rig.Host, storage bool) {
	file := s.files[h.Name]
	if storage {
		file = regexp.MustCompile(`\{name: h1, (address: \S+), .*\n.*\{name: h2, (address: \S+), .*`).ReplaceAllString(file,
			"{name: db, storage: drbd, hosts: [{agent: h1, $1}, {agent: h2, $2}]}")
	}
	if slices.Contains(s.hosts(), h) {
		keys := fmt.Sprintf(`data_directory: %[1]s
  start_command: "%[4]s/pg_ctl -D %[1]s -l %[2]s -w -o '-k %[3]s -c hba_file=%[1]s/pg_hba.conf' start"
  stop_command: "%[4]s/pg_ctl -D %[1]s -m fast -w stop"`,
			h.DataDir, filepath.Join(filepath.Dir(mountOf(h)), "postgresql.log"), h.SocketDir, regexp.MustCompile(`bin_directory: (.*)`).FindStringSubmatch(file)[1])
		if storage {
			keys += fmt.Sprintf("\n  storage: {kind: drbd, resource: r0, mount: %s, filesystem: ext4}", mountOf(h))
		}
		file = strings.Replace(file, "data_directory: "+mountOf(h), keys, 1)
		h.Env = []string{"PGPROXY_TEST_DISK_SOCKET=" + socketOf(h)}
	}
	s.must(os.WriteFile(h.Config, []byte(file), 0o644))
}

func mountOf(h *rig.Host) string  { return filepath.Dir(h.DataDir) }
func socketOf(h *rig.Host) string { return filepath.Join(filepath.Dir(mountOf(h)), "disk.sock") }

// mount makes host n the DRBD primary and mounts the disk there, as an operator would.
func (s *modelCluster) mount(n int) {
	s.t.Helper()
	for _, command := range []string{"drbdadm primary r0", "mount -t ext4 /dev/drbd0 " + mountOf(s.Hosts[n])} {
		words := strings.Fields(command)
		_, err := s.run(n, s.Hosts[n], words[0], words[1:]...)
		s.must(err)
	}
}

// serve runs the equivalent of pgproxy disk for a host, and installs the host's fence-peer handler in the
// DRBD model.
func (s *modelCluster) serve(n int, h *rig.Host) {
	run := func(_ context.Context, program string, args ...string) (string, error) {
		return s.run(n, h, program, args...)
	}
	service := drbd.NewService(drbd.Config{Kind: "drbd", Resource: drbdpair.Resource, Mount: mountOf(h), Filesystem: "ext4"}, run, slog.New(slog.DiscardHandler))
	s.pair.Host(n).Handler = func() int {
		alone, err := drbd.Client{Socket: socketOf(h)}.MayGoAlone(context.Background(), drbdpair.Resource)
		return drbd.FenceCode(alone && err == nil)
	}
	in, err := net.Listen("unix", socketOf(h))
	s.must(err, os.Chmod(socketOf(h), 0o777))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = service.Run(ctx, in) }()
	s.t.Cleanup(func() { cancel(); <-done })
}

// run executes a program in the DRBD model and applies its effects, such as a mount, to the test machine.
func (s *modelCluster) run(n int, h *rig.Host, program string, args ...string) (string, error) {
	if program == "mount" {
		time.Sleep(time.Duration(s.mountTime.Load()))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	host := s.pair.Host(n)
	if program == "umount" && len(h.ServerProcesses()) > 0 {
		return "", &drbd.ExitError{Command: "umount", Code: 32, Output: "target is busy"}
	}
	output, code := host.Run(program, args...)
	if code != 0 {
		return output, &drbd.ExitError{Command: program + " " + strings.Join(args, " "), Code: code, Output: output}
	}
	switch program {
	case "mount":
		if lacks := host.Lacks(); len(lacks) > 0 {
			s.t.Errorf("%s mounts a disk that lacks acknowledged writes", h.Name)
		}
		return "", syscall.Mount(s.disk, mountOf(h), "", syscall.MS_BIND, "")
	case "umount":
		return "", syscall.Unmount(mountOf(h), 0)
	}
	s.applyDiskState()
	return output, nil
}

// applyDiskState suspends, resumes or kills each server according to the state of its simulated disk. It also
// performs one write in the model on each host that can write.
func (s *modelCluster) applyDiskState() {
	for n, h := range s.hosts() {
		switch host := s.pair.Host(n); {
		case !host.Mounted():
		case host.Write():
			if h.ServerFrozen() {
				_ = h.ThawServer()
			}
		case strings.Contains(host.String(), "Diskless"):
			// PostgreSQL would crash, because it cannot write WAL
			_ = pgserver.Signal(h.ServerProcesses(), syscall.SIGKILL)
		default:
			_ = h.FreezeServer()
		}
	}
}

// with lets f modify the DRBD model, and then applies the effects to the servers.
func (s *modelCluster) with(f func(*drbdpair.Pair)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.pair)
	s.applyDiskState()
}

// await waits until pgproxy reports the server on host as the primary and as up.
func (s *modelCluster) await(host string) {
	s.t.Helper()
	await.Until(s.t, host+" is the primary", func(ctx context.Context) error {
		nodes, err := s.Nodes(ctx)
		if err != nil {
			return err
		}
		for _, n := range nodes {
			if n.Role == "primary" && n.Status == "up" && strings.HasPrefix(n.Address, s.Host(host).IP) {
				return nil
			}
		}
		return fmt.Errorf("it is not: %+v", nodes)
	})
}

// pcp runs a pgproxy-pcp command on the third host, and fails the test on an error.
func (s *modelCluster) pcp(args ...string) {
	s.t.Helper()
	if out, err := s.Hosts[len(s.Hosts)-1].PCP(s.t.Context(), args...); err != nil {
		s.t.Fatalf("%s: %v\n%s", args, err, out)
	}
}

// connect connects through the virtual IP.
func (s *modelCluster) connect(ctx context.Context) (*pgx.Conn, error) {
	cfg := s.ClientConfig(s.VIP, rig.ProxyPort, 10*time.Second)
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	return pgx.ConnectConfig(ctx, cfg)
}

// powerOff simulates a power failure on host n.
func (s *modelCluster) powerOff(n int) {
	s.t.Helper()
	h := s.Servers()[n]
	s.must(pgserver.Signal(append(h.MemberProcesses(), h.ServerProcesses()...), syscall.SIGKILL))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pair.Host(n).PowerOff()
	if err := syscall.Unmount(mountOf(h), syscall.MNT_DETACH); !errors.Is(err, syscall.EINVAL) { // the peer has no mount
		s.must(err)
	}
	s.pair.Notice()
	s.applyDiskState()
}

// awaitDisksInSync resynchronizes the simulated disks and waits until an event reports that both are up to
// date.
func (s *modelCluster) awaitDisksInSync() {
	s.t.Helper()
	await.Until(s.t, "both disks have everything", func(ctx context.Context) error {
		s.with((*drbdpair.Pair).Sync)
		events, err := s.Hosts[len(s.Hosts)-1].PCP(ctx, "events")
		if last := strings.LastIndex(events, "its DRBD disk no longer receives writes"); err == nil && strings.LastIndex(events, "its DRBD disk is up to date") <= last {
			err = errors.New("they do not")
		}
		return err
	})
}

// awaitProblem waits until status contains text and the metrics report a problem of the given kind for host.
func (s *modelCluster) awaitProblem(kind, host, text string) {
	s.t.Helper()
	await.Until(s.t, kind, func(ctx context.Context) error {
		status, err := s.Hosts[2].PCP(ctx, "status")
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 || !strings.Contains(status, text) {
			return fmt.Errorf("status ends with %w and says\n%s", err, status)
		}
		metrics, err := s.Hosts[2].Get(ctx, "/metrics")
		if err == nil && !strings.Contains(metrics, fmt.Sprintf("pgproxy_problem{backend=%q,kind=%q,member=\"\"} 1\n", host, kind)) {
			err = errors.New("there is no such metric")
		}
		return err
	})
}

// TestOneServerOnTwoHosts takes a server on a simulated DRBD disk through a switchover, a crash, the loss of
// a host, and the loss of the only up-to-date disk. Each step starts from the result of the previous one.
func TestOneServerOnTwoHosts(t *testing.T) {
	s := startModelCluster(t, false)
	s.await("h1")
	w := write(t, s.connect)
	s.awaitDisksInSync()

	t.Log("moved by order")
	s.pcp("promote", "h2")
	s.await("h2")
	awaitWrite(t, w)

	t.Log("PostgreSQL is killed: it is started where it was")
	s.must(s.Servers()[1].KillServer())
	awaitWrite(t, w)
	s.await("h2")

	t.Log("the host is lost")
	s.powerOff(1)
	s.await("h1")
	awaitWrite(t, w)

	t.Log("it is back, and gets what it lacks")
	s.must(s.Servers()[1].StartMember())
	s.awaitDisksInSync()

	t.Log("the link between the disks is cut, and then the host is lost: nobody has all that was acknowledged")
	s.with(func(p *drbdpair.Pair) { p.Cut(); p.Notice() })
	awaitWrite(t, w)
	s.awaitProblem("disk_behind", "h2", "h2: its DRBD disk lacks recent commits")
	s.powerOff(0)
	s.awaitProblem("not_replaced", "h1", "the disk of h2 lacks commits")
	if s.Servers()[1].ServerRuns() {
		t.Error("h2 has started the server on a disk that lacks acknowledged commits")
	}
	s.must(s.Servers()[0].StartMember())
	s.await("h1")
	awaitWrite(t, w)
	w.Finish(0)
}

// TestCrashesMoveTheServerOnce checks that two crashes within a minute move the server to the other host, and
// that further crashes do not move it back.
func TestCrashesMoveTheServerOnce(t *testing.T) {
	pgtest.Long(t)
	s := startModelCluster(t, false)
	s.await("h1")
	w := write(t, s.connect)
	s.awaitDisksInSync()
	for _, c := range []struct {
		killed int
		then   string
	}{{0, "h1"}, {0, "h2"}, {1, "h2"}, {1, "h2"}, {1, "h2"}} {
		s.must(s.Servers()[c.killed].KillServer())
		awaitWrite(t, w)
		s.await(c.then)
		s.awaitDisksInSync()
	}
	w.Finish(0)
}
