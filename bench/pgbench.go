package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// pgbench describes a pgbench workload.
type pgbench struct {
	args         string        // pgbench arguments; -f names a script in the directory "files"
	transactions int           // transactions per client; 0 means run for a fixed time
	longer       time.Duration // time that a run lasts in addition to -duration
	params       string        // additional connection parameters
	checksRows   bool          // true if the script fails for a wrong row, which must be reported during the warm-up too
	onlyWindow   bool          // true if the throughput counts only the time between the readings of the CPU clocks
}

// errConnecting means that a run is invalid because the clients spent most of it connecting.
var errConnecting = errors.New("the clients spent more than half of the run connecting")

// pgbench returns a pgbench command that connects to system s.
func (b *testbed) pgbench(ctx context.Context, s *system, args, params string) *exec.Cmd {
	all := append(strings.Fields(args), "-n", "-D", fmt.Sprint("scale=", scale), s.dsn(params))
	cmd := b.client(ctx, all...)
	cmd.Env = append(cmd.Env, "OPENSSL_CONF="+filepath.Join(s.Dir, "openssl.cnf"))
	cmd.Dir = s.Dir
	cmd.SysProcAttr.Setpgid = true // Keep Ctrl-C from reaching pgbench.
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	return cmd
}

// client returns a pgbench command. It prefers the binary in the peers directory, because the pgbench of
// PostgreSQL 15 and 16 does not support \syncpipeline.
func (b *testbed) client(ctx context.Context, args ...string) *exec.Cmd {
	cmd := b.Primary().Command(ctx, "pgbench", args...)
	newest := filepath.Join(b.peers, "pgbench")
	if _, err := os.Stat(newest); err == nil {
		cmd.Path = newest
	}
	return cmd
}

// run measures the workload. If connecting took most of a run, it repeats the run with twice the duration.
// pgbench starts its timer before the clients have connected, and pgpool-II needs seconds to accept 64
// clients.
func (l pgbench) run(ctx context.Context, b *testbed, s *system) (measurement, error) {
	const most = 16 * time.Second
	if err := l.warmUp(ctx, b, s); err != nil {
		return measurement{}, err
	}
	for duration := b.duration + l.longer; ; duration *= 2 {
		m, err := l.once(ctx, b, s, duration)
		if !errors.Is(err, errConnecting) || duration >= most {
			return m, err
		}
	}
}

// warmUp lets a newly started system open its server connections. Unless the script checks its rows, warmUp
// ignores errors, because the measured run reports them again.
func (l pgbench) warmUp(ctx context.Context, b *testbed, s *system) error {
	if s.warm {
		return nil
	}
	if s.name == pgpool {
		// Each process of pgpool-II has its own server connections, and any of them may get a client.
		l.args, l.transactions = fmt.Sprintf("%s -c %d", l.args, s.Clients), 20
	}
	s.warm = true
	if _, err := l.once(ctx, b, s, time.Second+l.longer); l.checksRows && !errors.Is(err, errConnecting) {
		return err
	}
	return nil
}

// once runs pgbench once.
func (l pgbench) once(ctx context.Context, b *testbed, s *system, duration time.Duration) (m measurement, err error) {
	const (
		// beforeEnd is how long before the end of the run the CPU clocks are read, so that the clients are
		// still connected.
		beforeEnd = 100 * time.Millisecond
		// patience is how long pgbench may overrun its duration. If a proxy loses a response, pgbench waits
		// forever.
		patience = 5 * time.Minute
	)
	for _, log := range logs(s.Dir) {
		_ = os.Remove(log)
	}
	length, end := fmt.Sprintf("-T %.0f", duration.Seconds()), time.Now().Add(duration-beforeEnd)
	if l.transactions > 0 {
		length, end = fmt.Sprintf("-t %d", l.transactions), time.Now().Add(patience)
	}
	ctx, cancel := context.WithTimeout(ctx, duration+patience)
	defer cancel()
	cmd := b.pgbench(ctx, s, "-j 2 --log "+length+" "+l.args, l.params)
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	var limited error
	before, after, err := watch(cmd, end, s.usage, func() {
		if b.limitCPUs != nil && l.transactions == 0 {
			sleep.For(ctx, unlimitedStart)
			limited = b.limitCPUs(true)
		}
	})
	if b.limitCPUs != nil {
		err = errors.Join(err, limited, b.limitCPUs(false))
	}
	if i := strings.Index(stderr.String(), "ERROR"); i >= 0 { // pgbench continues after some errors.
		return m, fmt.Errorf("run pgbench: %s", firstLine(stderr.String()[i:]))
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	if err != nil {
		return m, fmt.Errorf("run pgbench: %w: %s", err, firstLine(stderr.String()))
	}
	l.onlyWindow = b.limitCPUs != nil
	return l.read(stdout.String(), logged(s.Dir), duration, before, after)
}

// unlimitedStart is how long the clients work before the servers' CPU time is limited. A quarter of a CPU would otherwise spend
// most of a run on starting server processes.
const unlimitedStart = time.Second

// watch runs pgbench and reads the CPU clocks twice. The first reading is taken when pgbench has logged its
// first transactions, which excludes the cost of connecting. If no log appears in time, a reading from before
// the start is used. begin runs before the first reading. The second reading is taken at end, or when pgbench exits.
func watch(cmd *exec.Cmd, end time.Time, read func() usage, begin func()) (before, after usage, err error) {
	before = read()
	if err := cmd.Start(); err != nil {
		return before, after, err
	}
	ended := make(chan struct{})
	go func() {
		err = cmd.Wait()
		close(ended)
	}()
	// wait waits for at most d and reports whether pgbench is still running.
	wait := func(d time.Duration) bool {
		select {
		case <-ended:
			return false
		case <-time.After(d):
			return true
		}
	}
	for time.Now().Before(end) && wait(10*time.Millisecond) {
		if slices.ContainsFunc(logs(cmd.Dir), hasContent) {
			begin()
			before = read()
			break
		}
	}
	wait(time.Until(end))
	after = read()
	<-ended
	return before, after, err
}

// read computes a measurement from pgbench's output and its per-transaction log.
func (l pgbench) read(out, log string, duration time.Duration, before, after usage) (m measurement, err error) {
	var times []float64 // latencies of all transactions, in milliseconds
	within := 0         // number of transactions that ended between before and after
	for line := range strings.Lines(log) {
		// See "Per-Transaction Logging" in the pgbench manual. The latency is in microseconds, and the end
		// time is split into seconds and microseconds.
		var client, transaction, took, script, sec, usec int64
		if _, err := fmt.Sscan(line, &client, &transaction, &took, &script, &sec, &usec); err != nil {
			return m, fmt.Errorf("read pgbench's log: line %q: %w", line, err)
		}
		times = append(times, float64(took)/1000)
		if ended := time.Unix(sec, usec*1000); ended.After(before.at) && !ended.After(after.at) {
			within++
		}
	}
	connecting := number(out, `initial connection time = ([0-9.]+) ms`)
	if within == 0 || l.transactions == 0 && connecting > float64((duration+l.longer).Milliseconds())/2 {
		return m, errConnecting
	}
	slices.Sort(times)
	at := func(q float64) float64 { return times[int(q*float64(len(times)-1))] }
	m.P50, m.P99, m.P999 = at(0.50), at(0.99), at(0.999)
	m.Throughput = number(out, `tps = ([0-9.]+) `)
	if l.onlyWindow {
		m.Throughput = float64(within) / after.at.Sub(before.at).Seconds()
	}
	m.Connect = number(out, `average connection time = ([0-9.]+) ms`)
	m.spent(before, after, float64(within))
	return m, nil
}

// number returns the number that the first group of pattern matches in out, or 0 if there is no match.
func number(out, pattern string) float64 {
	found := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if found == nil {
		return 0
	}
	n, _ := strconv.ParseFloat(found[1], 64) // The patterns match only numbers.
	return n
}

// logs returns the paths of pgbench's log files, one per thread.
func logs(dir string) []string {
	names, _ := filepath.Glob(filepath.Join(dir, "pgbench_log.*")) // Glob fails only on a malformed pattern.
	return names
}

// hasContent reports whether pgbench has written to a log file, which it does in blocks of 4 KB.
func hasContent(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Size() > 0
}

// logged returns the per-transaction log of all threads of pgbench.
func logged(dir string) string {
	var all []byte
	for _, name := range logs(dir) {
		content, _ := os.ReadFile(name) // An unreadable file counts as empty.
		all = append(all, content...)
	}
	return string(all)
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line
}
