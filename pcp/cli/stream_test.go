package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

var recoveryLines = []string{
	`{"item":{"task":"","progress":null,"detail":"waiting for the agent"}}`, `{}`,
	`{"item":{"task":"rebuild","progress":0,"detail":"0 of 4.0 GB"}}`,
	`{"item":{"task":"rebuild","progress":0.01,"detail":"0.04 of 4.0 GB"}}`,
	`{"item":{"task":"rebuild","progress":0.5,"detail":"2.0 of 4.0 GB"}}`,
	`{"item":{"task":"rebuild","progress":1,"detail":"4.0 of 4.0 GB"}}`,
	`{"item":{"task":"stream","progress":null,"detail":"waiting for the server to start streaming"}}`,
	`{"done":"h2 was rebuilt"}`,
}

// TestRecoverPlain checks that without a terminal, recover prints a line for each step of progress and not
// for each report.
func TestRecoverPlain(t *testing.T) {
	socket := fakeAPI{"POST /v1/recover": respondWith(recoveryLines...)}.serve(t)
	status, stdout, stderr := operate(t.Context(), "--socket", socket, "recover", "h2")
	if status != exitOK || stderr != "" {
		t.Errorf("status %d, %q", status, stderr)
	}
	golden(t, "recover.txt", stdout)
	status, stdout, stderr = operate(t.Context(), "--socket", socket, "-o", "json", "recover", "h2")
	if status != exitOK || stderr != "" {
		t.Errorf("status %d, %q", status, stderr)
	}
	golden(t, "recover.json", stdout)
}

// terminal returns a pseudoterminal of 72 columns, and a function that closes it and returns its output
// (pty(7)).
func terminal(t *testing.T) (tty *os.File, shown func() string) {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	control, err := master.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var n int
	_ = control.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err == nil {
			n, err = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
		}
		if err == nil {
			err = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 72})
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	tty, err = os.OpenFile("/dev/pts/"+strconv.Itoa(n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	text := make(chan string, 1)
	go func() {
		data, _ := io.ReadAll(master) // the read ends with EIO when the terminal is closed
		_ = master.Close()
		text <- string(data)
	}()
	return tty, func() string {
		_ = tty.Close()
		return strings.ReplaceAll(<-text, "\r\n", "\n")
	}
}

// TestRecoverOnATerminal checks that on a terminal, recover redraws a single line.
func TestRecoverOnATerminal(t *testing.T) {
	socket := fakeAPI{"POST /v1/recover": respondWith(recoveryLines...)}.serve(t)
	tty, shown := terminal(t)
	if status := run(t.Context(), "pgproxy-pcp", "", []string{"--socket", socket, "recover", "h2"}, tty, os.Stderr); status != exitOK {
		t.Errorf("status %d", status)
	}
	text := shown()
	golden(t, "recover-terminal.txt", strings.ReplaceAll(strings.ReplaceAll(text, "\r", "<CR>\n"), "\x1b[K", "<EL>"))
	for _, l := range strings.FieldsFunc(text, func(r rune) bool { return r == '\r' || r == '\n' }) {
		if n := len(strings.TrimSuffix(l, "\x1b[K")); n >= 72 {
			t.Errorf("%d columns of 72: %q", n, l)
		}
	}
}

// respondAndHang returns a handler that sends lines and then blocks until the client disconnects.
func respondAndHang(asked chan<- struct{}, lines ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		respondWith(lines...)(w, r)
		asked <- struct{}{}
		<-r.Context().Done()
	}
}

// TestInterrupted checks that Ctrl-C stops waiting for a command and reports that it continues, and that
// Ctrl-C ends a streaming query normally.
func TestInterrupted(t *testing.T) {
	asked := make(chan struct{})
	socket := fakeAPI{
		"POST /v1/recover":        respondAndHang(asked, recoveryLines[0]),
		"POST /v1/promote":        respondAndHang(asked, `{"item":{"at":"2026-03-01T12:00:00Z","epoch":9,"backend":"h1","text":"switchover begins"}}`),
		"GET /v1/nodes?watch=1":   respondAndHang(asked, `{"item":[]}`),
		"GET /v1/events?follow=1": respondAndHang(asked),
	}.serve(t)
	for _, tt := range []struct {
		args           string
		status         int
		stdout, stderr string
	}{
		{
			"recover h2", exitFailure, "h2: waiting for the agent\n",
			"pgproxy-pcp: interrupted: the rebuild continues if it had started; see pgproxy events --follow\n",
		},
		{
			"promote h2", exitFailure, "2026-03-01 12:00:00.000+00  h1: switchover begins\n",
			"pgproxy-pcp: interrupted: the switchover continues if it had started; see pgproxy events --follow\n",
		},
		{"-o json nodes --watch", exitOK, "[]\n", ""},
		{"events --follow", exitOK, "", ""},
	} {
		ctx, interrupt := context.WithCancel(t.Context())
		go func() {
			<-asked
			interrupt()
		}()
		// The client reads the lines before it sees the interrupt only because respondWith flushes them.
		status, stdout, stderr := operate(ctx, append([]string{"--socket", socket}, strings.Fields(tt.args)...)...)
		if status != tt.status || stdout != tt.stdout && stdout != "" || stderr != tt.stderr {
			t.Errorf("%s: status %d, %q, %q; want %d, %q, %q", tt.args, status, stdout, stderr, tt.status, tt.stdout, tt.stderr)
		}
	}
}

// TestWatch checks that tables are appended in a file and redrawn on a terminal.
func TestWatch(t *testing.T) {
	row := func(status string) string {
		return `{"item":[{"name":"h1","address":"h1:5432","status":"` + status + `","role":"primary","weight":1,"timeline":1,` +
			`"lag_bytes":0,"lag_seconds":0,"replication_state":"","sync_state":"","since":"2026-03-01T12:00:00Z"}]}`
	}
	socket := fakeAPI{"GET /v1/nodes?watch=1": respondWith(row("up"), row("down"), `{"error":"h1 stops"}`)}.serve(t)
	status, stdout, stderr := operate(t.Context(), "--socket", socket, "nodes", "--watch")
	if status != exitFailure || stderr != "pgproxy-pcp: h1 stops\n" {
		t.Errorf("status %d, %q", status, stderr)
	}
	golden(t, "watch.txt", stdout)
	tty, shown := terminal(t)
	if status := run(t.Context(), "pgproxy-pcp", "", []string{"--socket", socket, "nodes", "--watch"}, tty, io.Discard); status != exitFailure {
		t.Errorf("status %d", status)
	}
	golden(t, "watch-terminal.txt", strings.ReplaceAll(shown(), "\x1b", "<ESC>"))
}

// TestProcess runs the binary as a process, to check its exit status and its handling of a signal and a
// closed pipe.
func TestProcess(t *testing.T) {
	asked := make(chan struct{})
	socket := fakeAPI{
		"GET /v1/nodes":         respondWith(`[]`),
		"POST /v1/detach":       respondError("h1 is the primary"),
		"GET /v1/nodes?watch=1": respondAndHang(asked, `{"item":[]}`),
	}.serve(t)
	start := func(args ...string) (*exec.Cmd, io.ReadCloser) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", append([]string{"--socket", socket}, args...)...)
		cmd.Env = append(os.Environ(), mainEnv+"=1")
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd, out
	}
	end := func(cmd *exec.Cmd, want int) {
		t.Helper()
		timeout := time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() })
		defer timeout.Stop()
		_ = cmd.Wait()
		if got := cmd.ProcessState.ExitCode(); got != want {
			t.Errorf("%v: status %d (%v), want %d", cmd.Args[3:], got, cmd.ProcessState, want)
		}
	}
	for want, args := range map[int][]string{0: {"nodes"}, 1: {"detach", "h1"}, 2: {"detach"}} {
		cmd, _ := start(args...)
		end(cmd, want)
	}
	cmd, _ := start("nodes", "--watch")
	<-asked
	if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	end(cmd, 0)
	cmd, out := start("nodes", "--watch")
	<-asked
	_ = out.Close()
	end(cmd, 0)
}

// TestFollowLastEvents checks that --last limits the past events of --follow, but not the new ones.
func TestFollowLastEvents(t *testing.T) {
	var events, items []string
	for i, text := range []string{"one", "two", "three", "four"} {
		events = append(events, fmt.Sprintf(`{"epoch":%d,"kind":"trouble","text":%q}`, i+1, text))
		items = append(items, `{"item":`+events[i]+`}`)
	}
	socket := fakeAPI{
		"GET /v1/events":          respondWith("[" + strings.Join(events[:2], ",") + "]"),
		"GET /v1/events?follow=1": respondWith(items...),
	}.serve(t)
	for last, want := range map[string]string{"1": "two three four", "0": "three four"} {
		_, stdout, _ := operate(t.Context(), "--socket", socket, "events", "--follow", "--last", last)
		var got []string
		for line := range strings.Lines(stdout) {
			words := strings.Fields(line)
			got = append(got, words[len(words)-1])
		}
		if strings.Join(got, " ") != want {
			t.Errorf("with --last %s, the output is %q", last, stdout)
		}
	}
}
