package rig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// writeConfig writes the host's pgproxy.yaml and secret files.
func (h *Host) writeConfig() error {
	c := h.c
	eventLoops := ""
	if !c.o.Demo {
		eventLoops = fmt.Sprint(", loops: ", loops.Count())
	}
	var b strings.Builder
	fmt.Fprintf(&b, `name: %s
data_dir: %s
listen: {address: "*:%d", tls: %s, drain: %s%s}
monitor: {user: %s, password_file: %s, database: postgres}
metrics: {listen: "*:%d"}
pcp: {listen: "127.0.0.1:9898", unix_socket: %s, %s}
log: {level: %s}
`, h.Name, h.MemberDir, ProxyPort, c.listenTLS(), c.o.Drain, eventLoops, pgserver.MonitorUser, h.credentialFile(MonitorPassword), metricsPort, h.pcpSocket(), c.o.PCPKeys, c.o.LogLevel)
	if h.Site != nil && !c.o.Unlabeled {
		fmt.Fprintf(&b, "site: %s\n", h.Site.Name)
	}
	if c.o.InitRules {
		fmt.Fprintf(&b, "auth: {hba_file: %s}\n", c.clientRulesFile())
	} else if len(c.Sites) > 0 && !c.o.Before160 { // the client host is in no member's network
		fmt.Fprintf(&b, "auth: {networks: [%s.0/24]}\n", c.o.Subnet)
	}
	listed, watchdog := c.Hosts, c.o.Watchdog
	if c.o.OwnHostOnly {
		listed, watchdog = []*Host{h}, watchdog+"bootstrap: false\n"
	}
	if c.Fence != nil {
		watchdog += c.Fence.config(c.Hosts)
	}
	if h.HasServer || !c.o.OwnHostOnly {
		fmt.Fprintln(&b, "backends:")
	}
	for _, s := range listed {
		if !s.HasServer {
			continue
		}
		keys := s.backendAddresses()
		if priority, set := c.o.Priority[s.Name]; set {
			keys += fmt.Sprint(", failover_priority: ", priority)
		}
		fmt.Fprintf(&b, "  - {name: %s, %s, weight: 1, agent: %s}\n", s.Name, keys, s.Name)
	}
	listen := h.IP
	if h.hasNetworks() {
		listen = "*"
	}
	fmt.Fprintf(&b, "watchdog:\n  listen: \"%s:%d\"\n  secret_file: %s\n%s  members:\n", listen, watchdogPort, h.credentialFile(MembersSecret), indented(watchdog))
	for _, m := range listed {
		witness := ""
		if !m.HasServer {
			witness = ", witness: true"
		}
		fmt.Fprintf(&b, "    - {name: %s, %s%s}\n", m.Name, m.memberAddresses(), witness)
	}
	if h.HasServer {
		check := ""
		if c.o.Gateway {
			check = ", check: [" + ip(c.o.Subnet, clientNumber) + "]"
		}
		fmt.Fprintf(&b, "vip:\n  - {address: %s/24, interface: eth0%s}\n%s", h.vip(), check, c.o.VIPs)
		fmt.Fprintf(&b, `agent:
  data_directory: %s
  bin_directory: %s
  connect: "host=%s port=%d user=%s"
  replication: {user: %s, password_file: %s}
`, h.DataDir, c.bin.Dir, h.SocketDir, ServerPort, pgserver.Superuser, pgserver.ReplUser, h.credentialFile(ReplicationPassword))
		if c.o.ConfigFile {
			fmt.Fprintf(&b, "  config_file: %s/postgresql.conf\n", h.serverConfDir())
		}
		if c.o.Space {
			fmt.Fprintln(&b, "  tablespaces:")
			for _, other := range c.Servers() {
				if other != h {
					fmt.Fprintf(&b, "    %s: %s\n", other.tablespaceDir(), h.tablespaceDir())
				}
			}
		}
	}
	b.WriteString(c.o.sections())
	return errors.Join(h.writeCredentials(), c.bin.WriteFile(h.Config, b.String()))
}

// sections returns o.Sections with o.Tolerance.
func (o *Options) sections() string {
	const failover = "failover: {"
	if o.Tolerance == "" {
		return o.Sections
	}
	key := failover + "tolerance: " + o.Tolerance
	if strings.Contains(o.Sections, failover) {
		return strings.Replace(o.Sections, failover, key+", ", 1)
	}
	return key + "}\n" + o.Sections
}

// indented indents each line of keys, so that the lines can be placed in a YAML section.
func indented(keys string) string {
	var b strings.Builder
	for line := range strings.Lines(keys) {
		b.WriteString("  " + strings.TrimRight(line, "\n") + "\n")
	}
	return b.String()
}

// ClockVariable is the environment variable that names a file with a clock offset in seconds. Only a pgproxy
// binary built for clock tests adds this offset to its wall clock.
const ClockVariable = "PGPROXY_TEST_CLOCK"

func (h *Host) clockFile() string { return h.dir + ".clock" }

// StepClock sets the offset of the wall clock of the host's pgproxy from the real time, in seconds.
func (h *Host) StepClock(seconds int) error {
	next := h.clockFile() + ".new"
	if err := errors.Join(os.WriteFile(next, []byte(strconv.Itoa(seconds)), 0o644), os.Rename(next, h.clockFile())); err != nil {
		return fmt.Errorf("step the clock of %s: %w", h.Name, err)
	}
	return nil
}

// StartMember starts pgproxy on the host as systemd would: as the user postgres, with CAP_NET_ADMIN and
// CAP_NET_RAW.
func (h *Host) StartMember() error {
	h.power.Lock()
	defer h.power.Unlock()
	if h.power.off {
		return ErrOff
	}
	return h.startMember()
}

func (h *Host) startMember() error {
	log, err := os.OpenFile(h.MemberLog, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("open log file: %w", err)
	}
	defer log.Close()
	cmd := exec.Command(h.c.binary(), "run", "-c", h.Config)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, "/"
	cmd.Env = append([]string{"PATH=/usr/bin:/bin", "GOTRACEBACK=all", build.RaceOptions, ClockVariable + "=" + h.clockFile()}, h.Env...)
	cmd.Env = append(cmd.Env, h.c.o.Env...)
	if !h.c.o.Demo {
		cmd.Env = append(cmd.Env, loops.Moves)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Credential:  h.c.bin.Credential(),
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW},
		Setsid:      true, // Ctrl-C in the terminal must reach only this process
	}
	err = orphans.startUnreaped(func() (int, error) {
		if err := h.start(cmd); err != nil {
			return 0, err
		}
		return cmd.Process.Pid, nil
	})
	if err != nil {
		return err
	}
	raisePriority(cmd.Process.Pid)
	ended := make(chan struct{})
	h.mu.Lock()
	h.mu.ended = ended
	h.mu.Unlock()
	go func() {
		defer close(ended)
		err := cmd.Wait()
		orphans.forget(cmd.Process.Pid)
		// Append the exit status to the member's log, where a reader will look for it.
		if f, openErr := os.OpenFile(h.MemberLog, os.O_WRONLY|os.O_APPEND, 0); openErr == nil {
			fmt.Fprintf(f, "pgproxy ended: %v\n", errors.Join(err))
			f.Close()
		}
	}()
	return nil
}

// raisePriority gives a member the nice value that its systemd unit has. The member is a session leader, so
// the kernel may schedule it in its own autogroup (sched(7)), which needs the value too. Errors are ignored,
// because some environments forbid both changes.
func raisePriority(pid int) {
	const nice = -10
	_ = unix.Setpriority(unix.PRIO_PGRP, pid, nice)
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(nice)), 0)
}

// MemberEnded returns a channel that is closed when the most recently started member exits.
func (h *Host) MemberEnded() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.ended
}

// MemberLogEnd returns the last two lines of the member's log on one line. After an exit, these are the member's
// last message and its exit status.
func (h *Host) MemberLogEnd() string {
	return strings.ReplaceAll(tail(h.MemberLog, 2), "\n", "; ")
}

// awaitMember waits for a killed member to exit.
func (h *Host) awaitMember() {
	if ended := h.MemberEnded(); ended != nil {
		<-ended
	}
}

// MemberProcesses returns the IDs of the pgproxy processes on the host.
func (h *Host) MemberProcesses() []int {
	all, err := h.Net.Processes()
	if err != nil {
		return nil
	}
	var pids []int
	for _, pid := range all {
		exe, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/exe")
		if err == nil && strings.TrimSuffix(exe, " (deleted)") == h.c.binary() {
			pids = append(pids, pid)
		}
	}
	return pids
}

// MemberFrozen reports whether the host's member is stopped by SIGSTOP.
func (h *Host) MemberFrozen() bool {
	return slices.ContainsFunc(h.MemberProcesses(), frozen)
}

// frozen reports whether a process is stopped (state T in proc(5)).
func frozen(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && strings.HasPrefix(string(b[strings.LastIndexByte(string(b), ')')+1:]), " T")
}

// signalMember sends sig to the host's pgproxy. It returns an error if pgproxy is not running.
func (h *Host) signalMember(sig syscall.Signal) error {
	pids := h.MemberProcesses()
	if h.IsOff() {
		return ErrOff
	}
	if len(pids) == 0 {
		return fmt.Errorf("send %v to pgproxy on %s: it is not running", sig, h.Name)
	}
	return pgserver.Signal(pids, sig)
}

// KillMember kills pgproxy with SIGKILL.
func (h *Host) KillMember() error { return h.signalMember(syscall.SIGKILL) }

// FreezeMember stops pgproxy with SIGSTOP. The kernel continues to accept connections for it.
func (h *Host) FreezeMember() error { return h.signalMember(syscall.SIGSTOP) }

// ThawMember resumes pgproxy after FreezeMember.
func (h *Host) ThawMember() error { return h.signalMember(syscall.SIGCONT) }

// ReloadMember makes pgproxy reload its configuration, if it is running.
func (h *Host) ReloadMember() error { return pgserver.Signal(h.MemberProcesses(), syscall.SIGHUP) }

// LimitDescriptors sets the soft limit on open files of the host's pgproxy, if that is running. 0 restores the hard limit.
func (h *Host) LimitDescriptors(ctx context.Context, limit uint64) error {
	var inherited unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &inherited); err != nil {
		return fmt.Errorf("read the limit on open files: %w", err)
	}
	for _, pid := range h.MemberProcesses() {
		cmd := exec.CommandContext(ctx, "prlimit", "--pid", strconv.Itoa(pid), fmt.Sprintf("--nofile=%d:", cmp.Or(limit, inherited.Max)))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: h.c.bin.Credential()} // Another user would need CAP_SYS_RESOURCE.
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("limit the open files of pgproxy on %s: %w: %s", h.Name, err, out)
		}
	}
	return nil
}

// StopMember shuts pgproxy down with SIGTERM and waits for it to exit.
func (h *Host) StopMember(ctx context.Context) error {
	if err := h.signalMember(syscall.SIGTERM); err != nil {
		return err
	}
	return await.Poll(ctx, "pgproxy on "+h.Name+" has ended", func(context.Context) error {
		if len(h.MemberProcesses()) > 0 {
			return errors.New("it runs")
		}
		return nil
	})
}

// DeleteMemberData empties the member's data_dir. The member must not be running.
func (h *Host) DeleteMemberData() error {
	if err := os.RemoveAll(h.MemberDir); err != nil {
		return fmt.Errorf("delete pgproxy's data of %s: %w", h.Name, err)
	}
	return errors.Join(h.makeDirs(), h.Sync())
}

// Panicked returns an error with the first panic of each host's member, or nil if none has panicked.
func (c *Cluster) Panicked() error {
	var errs []error
	for _, h := range c.Hosts {
		errs = append(errs, h.Panicked())
	}
	return errors.Join(errs...)
}

// Panicked returns the first panic or fatal runtime error in the host's pgproxy log, or nil if there is none.
func (h *Host) Panicked() error {
	content, err := os.ReadFile(h.MemberLog)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // no log file means that pgproxy never ran
		return fmt.Errorf("read log file: %w", err)
	}
	for line := range strings.Lines(string(content)) {
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			return fmt.Errorf("pgproxy of %s: %s", h.Name, strings.TrimSpace(line))
		}
	}
	return nil
}
