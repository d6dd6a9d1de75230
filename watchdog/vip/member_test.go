package vip

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// memberEnv is the environment variable that makes the test binary run as a member. It holds the member's
// Configs.
const memberEnv = "VIP_TEST_MEMBER"

func TestMain(m *testing.M) {
	if text := os.Getenv(memberEnv); text != "" {
		if err := memberMain(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	// The tests mostly wait for timers and need little CPU time, so many can run in parallel.
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	status := m.Run()
	if copied.path != "" {
		_ = os.RemoveAll(filepath.Dir(copied.path)) // any leftovers are in the system's temporary directory
	}
	os.Exit(status)
}

// statusLine is one line that a member process writes to standard output.
type statusLine struct {
	Links   []cluster.Link
	Metrics map[string]float64
}

// memberMain runs a member that reads commands from standard input, one on each line:
//
//	want ADDRESS DURATION  hold a lease for that long; 0 ends the lease
//	keep ADDRESS           hold a lease that is renewed continuously
//	tolerate DURATION      set both results of Deps.Kept
//	reassign ADDRESS       give the address to another member
//	hardware ADDR...       set the MAC addresses of the members
//	given yes|no           set the result of Deps.Given
//	files N                limit the number of open files
func memberMain(text string) error {
	var cfgs []Config
	if err := json.Unmarshal([]byte(text), &cfgs); err != nil {
		return err
	}
	var mu sync.Mutex
	until, hardware, given, changed := map[string]time.Time{}, []string(nil), false, make(chan struct{})
	kept, tolerance := map[string]bool{}, time.Duration(0)
	reg := prometheus.NewRegistry()
	h, err := newTestHolder(cfgs, Deps{
		Wanted: func(a string) time.Time {
			mu.Lock()
			defer mu.Unlock()
			if kept[a] {
				return time.Now().Add(time.Hour)
			}
			return until[a]
		},
		Kept: func(a string) (time.Time, time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			if tolerance == 0 {
				return time.Time{}, 0
			}
			return until[a].Add(tolerance), tolerance
		},
		Leaving: func(string) { fmt.Fprintln(os.Stderr, "ends its sessions") },
		Changed: func() <-chan struct{} {
			mu.Lock()
			defer mu.Unlock()
			return changed
		},
		Hardware: func() []string {
			mu.Lock()
			defer mu.Unlock()
			return hardware
		},
		Given: func(string) bool {
			mu.Lock()
			defer mu.Unlock()
			if given {
				fmt.Fprintln(os.Stderr, "learns that it was given")
			}
			return given
		},
		Logger:     slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Registerer: reg,
	})
	if err != nil {
		return err
	}
	h.hookTimeout = time.Hour // a stop that waited for a hanging command would never end
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		defer stop()
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			words := strings.Fields(in.Text())
			mu.Lock()
			switch words[0] {
			case "keep":
				kept[words[1]] = true
			case "want":
				d, _ := time.ParseDuration(words[2])
				until[words[1]], kept[words[1]] = time.Now().Add(d), false
			case "tolerate":
				tolerance, _ = time.ParseDuration(words[1])
			case "reassign":
				until[words[1]], kept[words[1]] = time.Time{}, false
			case "hardware":
				hardware = words[1:]
			case "given":
				given = words[1] == "yes"
			case "files":
				var limit syscall.Rlimit
				_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit)
				limit.Cur, _ = strconv.ParseUint(words[1], 10, 64)
				_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
			}
			close(changed)
			changed = make(chan struct{})
			mu.Unlock()
		}
	}()
	go func() {
		for out := json.NewEncoder(os.Stdout); ; {
			changed := h.LinkChanged()
			_ = out.Encode(statusLine{h.Links(), gathered(reg)})
			<-changed
		}
	}()
	return h.Run(ctx)
}

func gathered(reg *prometheus.Registry) map[string]float64 {
	all := make(map[string]float64)
	families, _ := reg.Gather()
	for _, f := range families {
		for _, m := range f.GetMetric() {
			all[f.GetName()] += m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
	}
	return all
}

// member is a member process on a host. It runs as user postgres with only CAP_NET_ADMIN and CAP_NET_RAW.
type member struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.WriteCloser
	log lockedBuffer

	mu    sync.Mutex
	last  statusLine
	ended chan struct{}
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

var copied struct {
	sync.Once
	path string
	err  error
}

// program returns the path of a copy of this test binary that every user may execute.
func program(t *testing.T) string {
	t.Helper()
	copied.Do(func() {
		var dir string
		if dir, copied.err = os.MkdirTemp("", "vip-test-"); copied.err != nil {
			return
		}
		copied.path = filepath.Join(dir, "member")
		var self []byte
		if self, copied.err = os.ReadFile("/proc/self/exe"); copied.err == nil {
			copied.err = os.WriteFile(copied.path, self, 0o755)
		}
		if copied.err == nil {
			copied.err = os.Chmod(dir, 0o755)
		}
	})
	if copied.err != nil {
		t.Fatalf("copy the test binary: %v", copied.err)
	}
	return copied.path
}

// start starts a member on the host with the given capabilities, such as "+net_admin,+net_raw".
func (n *node) start(caps string, cfgs ...Config) *member {
	n.t.Helper()
	text, err := json.Marshal(cfgs)
	if err != nil {
		n.t.Fatal(err)
	}
	m := &member{t: n.t, ended: make(chan struct{})}
	m.cmd = exec.Command("ip", "netns", "exec", n.ns, "setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups",
		"--bounding-set", caps, "--inh-caps", caps, "--ambient-caps", caps, program(n.t))
	m.cmd.Env = append(os.Environ(), memberEnv+"="+string(text))
	m.cmd.Stderr = &m.log
	out, err := m.cmd.StdoutPipe()
	if err != nil {
		n.t.Fatal(err)
	}
	if m.in, err = m.cmd.StdinPipe(); err != nil {
		n.t.Fatal(err)
	}
	if err := m.cmd.Start(); err != nil {
		n.t.Fatalf("start member: %v", err)
	}
	go func() {
		defer close(m.ended)
		for in := json.NewDecoder(out); ; {
			var s statusLine
			if in.Decode(&s) != nil {
				_ = m.cmd.Wait() // tests check ended and the log instead of the exit status
				return
			}
			m.mu.Lock()
			m.last = s
			m.mu.Unlock()
		}
	}()
	n.t.Cleanup(func() {
		m.signal(syscall.SIGKILL)
		<-m.ended
		if n.t.Failed() {
			n.t.Logf("log of %s:\n%s", n.ns, m.log.String())
		}
	})
	return m
}

// run starts a member with both capabilities and waits until it reports a carrier.
func (n *node) run(cfgs ...Config) *member {
	n.t.Helper()
	m := n.start("-all,+net_admin,+net_raw", cfgs...)
	await.True(n.t, "the member knows its interface", func() bool { return m.link().Carrier })
	return m
}

// link returns the member's report for its first address.
func (m *member) link() cluster.Link {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.last.Links) == 0 {
		return cluster.Link{}
	}
	return m.last.Links[0]
}

func (m *member) metric(name string) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last.Metrics[name]
}

func (m *member) tell(words ...string) {
	m.t.Helper()
	if _, err := fmt.Fprintln(m.in, strings.Join(words, " ")); err != nil {
		m.t.Fatalf("tell member: %v", err)
	}
}

func (m *member) signal(s syscall.Signal) { _ = syscall.Kill(m.cmd.Process.Pid, s) }

// stop stops the member as a service manager would, and waits for it to exit.
func (m *member) stop() {
	m.t.Helper()
	m.in.Close()
	select {
	case <-m.ended:
	case <-time.After(patience):
		m.t.Fatal("the member does not stop")
	}
}

// pauses returns how often the member released its address because it got no CPU time to renew it.
func (m *member) pauses() int { return m.logged("virtual IP released", "it was not renewed in time") }

// logged returns the number of log lines that contain all of the words.
func (m *member) logged(words ...string) int {
	count := 0
	for line := range strings.Lines(m.log.String()) {
		if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) }) {
			count++
		}
	}
	return count
}
