// Package lab runs a Patroni cluster of three members with etcd, and proxies in front of it. Each program has
// its own host, which is a network namespace. The package needs root.
package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

const (
	etcdIP   = "10.77.0.10"
	clientIP = "10.77.0.50"
)

// Options describes a Lab.
type Options struct {
	Binary  string // path of pgproxy
	Patroni string // path of Patroni; empty for the installed one
	// Timers holds ttl, loop_wait and retry_timeout in YAML flow style. It is empty for Patroni's defaults.
	Timers string
	// NoLoadBalance is the name of a member that gets the tag noloadbalance.
	NoLoadBalance string
	// If Issue is set, the REST APIs use TLS, and require a client certificate and a password. Issue writes a
	// certificate for an IP address that the authority in CAFile has signed.
	Issue  func(ip, certFile, keyFile string)
	CAFile string
}

// Lab is a running Patroni cluster.
type Lab struct {
	Members []*Member // h1, h2 and h3; h1 is the first leader
	Etcd    *netlab.Host
	Store   *Process // etcd
	Client  *netlab.Host

	o       Options
	dir     string
	net     *netlab.Lab
	bin     pgserver.Binaries
	release func()         // stops adopting orphans
	unlock  func()         // releases the suite lock
	running sync.WaitGroup // one goroutine per process
	proxies []string       // names of the hosts from AddProxy
}

// Start waits for the suite lock, starts a cluster and waits until both standbys stream. The caller must call Close.
func Start(ctx context.Context, o Options) (l *Lab, err error) {
	l = &Lab{o: o}
	if l.bin, err = pgserver.FindBinaries(); err != nil {
		return nil, err
	}
	if l.unlock, err = suitelock.Acquire(ctx); err != nil {
		return nil, err
	}
	if l.net, err = netlab.New(); err != nil {
		l.unlock()
		return nil, err
	}
	if l.release, err = rig.AdoptOrphans(); err != nil {
		defer l.unlock()
		return nil, errors.Join(err, l.net.Close())
	}
	if err := l.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("%w\n%s", err, l.Logs(20)), l.Close())
	}
	return l, nil
}

func (l *Lab) start(ctx context.Context) (err error) {
	if l.dir, err = os.MkdirTemp("", "pgproxy-patroni-"); err != nil {
		return err
	}
	// The user postgres may have no access to the original binary. cp avoids ETXTBSY, which a descriptor of
	// this process could cause in a concurrent fork.
	if out, err := exec.CommandContext(ctx, "cp", l.o.Binary, l.path("pgproxy.bin")).CombinedOutput(); err != nil {
		return fmt.Errorf("copy pgproxy: %w: %s", err, out)
	}
	if l.Client, err = l.net.Add("client", clientIP+"/24"); err != nil {
		return err
	}
	if l.Etcd, err = l.net.Add("etcd", etcdIP+"/24"); err != nil {
		return err
	}
	if err := errors.Join(l.bin.Own(l.dir), l.Write("monitor.password", "monitor"), l.writeCredentials()); err != nil {
		return err
	}
	// Patroni 3.0 can return the leader key to a replaced leader with etcd's API v3, so the lab uses v2.
	clients := "http://" + etcdIP + ":2379"
	if l.Store, err = l.spawn(l.Etcd, "etcd", "etcd", "--data-dir", l.path("etcd"), "--enable-v2", "--unsafe-no-fsync",
		"--listen-client-urls", clients, "--advertise-client-urls", clients); err != nil {
		return err
	}
	if err := await.Poll(ctx, "etcd listens", func(ctx context.Context) error { return l.reach(ctx, etcdIP+":2379") }); err != nil {
		return err
	}
	for i := range 3 {
		m, err := l.addMember(i + 1)
		if err != nil {
			return err
		}
		if l.Members = append(l.Members, m); i == 0 {
			if err := l.createDatabase(ctx); err != nil {
				return err
			}
		}
	}
	return await.Poll(ctx, "both standbys stream", l.standbysReady)
}

func (l *Lab) reach(ctx context.Context, address string) error {
	conn, err := l.Client.DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// createDatabase waits for the first leader, and creates the roles and the table for the Writers. The table has
// no key, because all idle sessions insert the same rows.
func (l *Lab) createDatabase(ctx context.Context) error {
	h1 := l.Members[0]
	if err := await.Poll(ctx, "h1 is the leader", h1.leads); err != nil {
		return err
	}
	setup, err := exec.CommandContext(ctx, l.path("pgproxy.bin"), "setup-sql").Output()
	if err != nil {
		return fmt.Errorf("run pgproxy setup-sql: %w", err)
	}
	conn, err := l.Connect(ctx, h1.Address(), "postgres")
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, string(setup)+`;
		ALTER ROLE pgproxy PASSWORD 'monitor';
		CREATE ROLE app LOGIN PASSWORD 'app';
		CREATE TABLE rows (writer text, id bigint);
		ALTER TABLE rows OWNER TO app`)
	return err
}

// Connect logs in from the client host to the database postgres. A user's password is its name.
func (l *Lab) Connect(ctx context.Context, address, user string) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(fmt.Sprintf("postgres://%s:%[1]s@%s/postgres?sslmode=disable", user, address))
	if err != nil {
		return nil, err
	}
	config.DialFunc, config.DefaultQueryExecMode = l.Client.DialContext, pgx.QueryExecModeSimpleProtocol
	return pgx.ConnectConfig(ctx, config)
}

func (l *Lab) path(name string) string { return filepath.Join(l.dir, name) }

// Write writes a file that only the user postgres can read. Relative paths in pgproxy's configuration refer
// to these files.
func (l *Lab) Write(name, content string) error { return l.bin.WriteFile(l.path(name), content) }

// Read returns the content of a file in the working directory of the programs.
func (l *Lab) Read(name string) (string, error) {
	data, err := os.ReadFile(l.path(name))
	return string(data), err
}

// Process is a program that runs on a host.
type Process struct {
	process *os.Process
	ended   chan struct{}
}

// Signal sends a signal to the process, but not to its children.
func (p *Process) Signal(sig syscall.Signal) error { return p.process.Signal(sig) }

// Kill kills the process and waits for it.
func (p *Process) Kill() error {
	err := p.process.Kill()
	<-p.ended
	return err
}

// spawn starts a program on a host as the user postgres. Its output is appended to the file log + ".log".
func (l *Lab) spawn(h *netlab.Host, log, program string, args ...string) (*Process, error) {
	out, err := os.OpenFile(l.path(log+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = out, out, l.dir
	cmd.Env = []string{"PATH=/usr/bin:/bin", "HOME=" + l.dir, "LC_ALL=C", build.RaceOptions, loops.Moves}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: l.bin.Credential()}
	if err := h.Start(cmd); err != nil {
		return nil, err
	}
	p := &Process{cmd.Process, make(chan struct{})}
	l.running.Go(func() {
		defer close(p.ended)
		_ = cmd.Wait() // the processes end by signals
	})
	return p, nil
}

// Logs returns the last lines of every program's output.
func (l *Lab) Logs(lines int) string {
	var b strings.Builder
	paths, _ := filepath.Glob(l.path("*.log")) // the pattern is valid
	for _, path := range paths {
		content, _ := os.ReadFile(path) // an unreadable log is shown as empty
		all := strings.SplitAfter(string(content), "\n")
		fmt.Fprintf(&b, "==== %s\n%s", filepath.Base(path), strings.Join(all[max(len(all)-lines, 0):], ""))
	}
	return b.String()
}

// Close kills all processes, and removes the hosts and the files. It returns an error if a pgproxy has ever reported
// a data race.
func (l *Lab) Close() error {
	defer l.unlock()
	err := l.net.Close()
	l.running.Wait()
	for _, m := range l.Members {
		pgproc.FreeMemory(l.path(m.Name))
	}
	l.release()
	for _, name := range l.proxies {
		err = errors.Join(err, build.Raced(l.path(name+".log")))
	}
	return errors.Join(err, os.RemoveAll(l.dir))
}
