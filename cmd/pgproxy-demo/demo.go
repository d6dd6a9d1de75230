package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// demoReadyTimeout is the timeout for starting the cluster. It allows for a loaded machine.
	demoReadyTimeout = 3 * time.Minute
	// demoCommandGrace is how long the --exec command has to exit after SIGTERM.
	demoCommandGrace = 5 * time.Second
	// demoRestartDelay is the delay before an exited pgproxy is restarted. It is much longer than systemd's
	// default of 100ms, so that the user can see how the cluster behaves without the member.
	demoRestartDelay = 5 * time.Second
)

// demoCommand runs three hosts in network namespaces, each with PostgreSQL and pgproxy, and one virtual IP.
// It runs until it is interrupted or Exec has finished, and then removes everything.
type demoCommand struct {
	Exec   string // shell command to run when the cluster is ready; if empty, run until a signal
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
}

// demo is the state of a running demo.
type demo struct {
	demoCommand
	dir     string // temporary directory for all files; removed at exit
	state   string // path of the state file through which the subcommands find the demo
	bin     string // directory of the pgproxy binary, which may not be in PATH
	cluster *rig.Cluster
}

// Run runs the demo and always cleans up before it returns. It ignores signals during the cleanup, because an
// interruption would leave resources behind.
func (c *demoCommand) Run(ctx context.Context) (err error) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if err := needRoot("network namespaces"); err != nil {
		return err
	}
	d := &demo{demoCommand: *c}
	if d.dir, err = os.MkdirTemp("", "pgproxy-demo-"); err != nil {
		return fmt.Errorf("create directory: %w", err)
	}
	defer func() {
		if removeErr := os.RemoveAll(d.dir); removeErr != nil {
			err = errors.Join(err, fmt.Errorf("remove the demo's files: %w", removeErr))
		}
	}()
	err = d.run(ctx)
	if c.Exec == "" && ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil // a signal is the normal way to end an interactive demo
	}
	return err
}

func needRoot(what string) error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("the demo needs root, for %s; try: sudo %s", what, strings.Join(os.Args, " "))
	}
	return nil
}

func (d *demo) run(ctx context.Context) (err error) {
	fmt.Fprintln(d.Stderr, "starting three hosts with PostgreSQL and pgproxy")
	if err := d.createHosts(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	starting, cancel := context.WithTimeout(ctx, demoReadyTimeout)
	defer cancel()
	if err := d.cluster.Start(starting); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return fmt.Errorf("%w\n%s", err, d.cluster.Report(context.WithoutCancel(ctx), 20))
	}
	ctx, stop := context.WithCancel(ctx)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer stop()
	for _, h := range d.cluster.Hosts {
		watch.Go(func() { d.supervise(ctx, h) })
	}
	if d.Exec != "" {
		return d.execute(ctx)
	}
	if err := d.welcome(ctx); err != nil {
		return err
	}
	if err := demoWatch(ctx, d.cluster, nil, d.Stdout); err != nil {
		return err
	}
	fmt.Fprintln(d.Stderr, "\nstopping the demo and cleaning up")
	return nil
}

// createHosts creates the hosts in the first subnet of 10.77.0.0/24 to 10.77.255.0/24 that is not in use on
// this machine.
func (d *demo) createHosts(ctx context.Context) error {
	unlock, err := lockDemos()
	if err != nil {
		return err
	}
	defer unlock()
	binary, err := proxyProgram()
	if err != nil {
		return err
	}
	if d.bin, err = filepath.Abs(filepath.Dir(binary)); err != nil {
		return fmt.Errorf("find the directory of pgproxy: %w", err)
	}
	for i := range 256 {
		subnet := fmt.Sprintf("10.77.%d", i)
		if netlab.NetworkFree(subnet+".1/24") != nil {
			continue
		}
		d.cluster, err = rig.New(ctx, rig.Options{
			Dir: d.dir, Binary: binary, Demo: true, Fresh: true, LogLevel: "info",
			Subnet: subnet, Root: fmt.Sprintf("pgproxydemo%d", i),
		})
		if err != nil {
			return err
		}
		d.state = demoStateFile(os.Getpid())
		if err := d.cluster.Save(d.state); err != nil {
			return errors.Join(err, d.close())
		}
		return nil
	}
	return errors.New("start hosts: all subnets from 10.77.0.0/24 to 10.77.255.0/24 are in use on this machine")
}

// close stops the hosts and removes the state file.
func (d *demo) close() error {
	err := d.cluster.Close()
	if removeErr := os.Remove(d.state); removeErr != nil && !errors.Is(removeErr, os.ErrNotExist) {
		err = errors.Join(err, fmt.Errorf("remove the demo's state: %w", removeErr))
	}
	return err
}

// supervise restarts the pgproxy of h whenever it exits, as systemd would.
func (d *demo) supervise(ctx context.Context, h *rig.Host) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.MemberEnded():
		}
		fmt.Fprintf(d.Stderr, "pgproxy on %s has exited; restarting it in %s, as systemd would\n", h.Name, demoRestartDelay)
		restart := time.NewTimer(demoRestartDelay)
		select {
		case <-ctx.Done():
			restart.Stop()
			return
		case <-restart.C:
		}
		if err := h.StartMember(); err != nil {
			fmt.Fprintf(d.Stderr, "%v\n", err)
			return
		}
	}
}

// execute runs the --exec command with the connection settings in its environment. The command's exit status
// becomes the demo's.
func (d *demo) execute(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "sh", "-c", d.Exec)
	cmd.Env = append(os.Environ(), d.cluster.Environment()...)
	cmd.Env = append(cmd.Env, demoStateVariable+"="+d.state, "PGPROXY_SOCKET="+d.cluster.Hosts[0].PCPSocket(), "PATH="+d.bin+":"+os.Getenv("PATH"))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = d.Stdin, d.Stdout, d.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = demoCommandGrace
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exitStatus(shellStatus(exit))
	}
	if err != nil {
		return fmt.Errorf("run command: %w", err)
	}
	return nil
}

// shellStatus returns the exit status as a shell would report it (POSIX, 2.8.2).
func shellStatus(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}

// lockDemos takes a lock that keeps two demos from choosing the same subnet. It also cleans up after demos
// that were killed.
func lockDemos() (unlock func(), err error) {
	if err := os.MkdirAll(demoStateDir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory: %w", err)
	}
	f, err := pgserver.LockFile(demoStateDir + "/lock")
	if err != nil {
		return nil, fmt.Errorf("lock the demos: %w", err)
	}
	if err := removeDeadDemos(); err != nil {
		f.Close()
		return nil, err
	}
	return func() { f.Close() }, nil
}
