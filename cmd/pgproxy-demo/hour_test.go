package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// hourEnv makes the test binary replay testdata/hour.txt. The demo runs it as the --exec command.
const hourEnv = "PGPROXY_TEST_HOUR"

// hourStepTimeout is the timeout for each step of the transcript. It allows for a loaded machine.
const hourStepTimeout = 2 * time.Minute

// TestHour replays the operator session in testdata/hour.txt against the demo and compares the output. It
// also checks that the virtual IP works after the primary is killed, and that the demo exits with the
// command's status.
func TestHour(t *testing.T) {
	pgtest.Long(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	d := newDemoTest(t, "--exec", fmt.Sprintf("exec %q", self))
	d.cmd.Env = append(d.cmd.Env, hourEnv+"=1", "TZ=UTC", "PATH="+filepath.Dir(demoBinary(t))+":"+os.Getenv("PATH"))
	if status := d.run(t); status != 3 {
		t.Errorf("status %d, want the command's 3\n%s", status, d.out)
	}
	t.Log(d.out) // the output shows how long each step took
}

// transcriptStep is a shell command and the output that it must produce on each of the hosts.
type transcriptStep struct {
	hosts []string
	// once is true for a "$" step, whose first output must match. A ">" step is repeated until it matches.
	once    bool
	command string
	answer  string
}

var prompt = regexp.MustCompile(`^(h\d(?: h\d)*)([>$]) (.+)$`)

// readHour parses the steps of a transcript. Lines that begin with # are comments.
func readHour(text string) (all []transcriptStep) {
	said := false
	for line := range strings.Lines(text) {
		switch m := prompt.FindStringSubmatch(strings.TrimSuffix(line, "\n")); {
		case m != nil:
			said = true
			all = append(all, transcriptStep{hosts: strings.Fields(m[1]), once: m[2] == "$", command: m[3]})
		case strings.HasPrefix(line, "#"):
			said = false
		case said:
			all[len(all)-1].answer += line
		}
	}
	return all
}

// replayHour runs all steps of the transcript. It returns 3 if every output matches.
func replayHour() int {
	text, err := os.ReadFile("testdata/hour.txt")
	if err != nil {
		fmt.Println(err)
		return 1
	}
	began := time.Now()
	for _, q := range readHour(string(text)) {
		for _, host := range q.hosts {
			if err := q.check(host); err != nil {
				fmt.Println(err)
				return 1
			}
		}
		fmt.Printf("%5.1fs %s\n", time.Since(began).Seconds(), q.command)
	}
	return 3
}

// check returns nil if the command produces the expected output on host.
func (q transcriptStep) check(host string) error {
	once := func(context.Context) error {
		if got := runOnHost(host, q.command); normalizeOutput(got) != normalizeOutput(q.answer) {
			return fmt.Errorf("%s> %s\n%s\nwant\n%s", host, q.command, got, q.answer)
		}
		return nil
	}
	if q.once {
		return once(context.Background())
	}
	return await.Poll(context.Background(), "the answer is right", once, await.Limit(hourStepTimeout))
}

// runOnHost runs a shell command against the member on host and returns its output.
func runOnHost(host, command string) string {
	cmd := exec.Command("sh", "-c", command)
	demo := filepath.Dir(filepath.Dir(filepath.Dir(os.Getenv("PGPROXY_SOCKET"))))
	cmd.Env = append(os.Environ(), "DEMO="+demo, "PGPROXY_SOCKET="+filepath.Join(demo, host, "run", "pcp.sock"))
	out, err := cmd.CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return fmt.Sprintf("%s[exit %d]\n", out, exit.ExitCode())
	}
	return string(out)
}

var varying = []struct {
	what *regexp.Regexp
	as   string
}{
	{regexp.MustCompile(`\b[\d.]+ k?B\b`), "0 B"},
	{regexp.MustCompile(`\b[\d.]+[sm]\b`), "0s"},
	{regexp.MustCompile(`/24 on h\d`), "/24 on hN"}, // any member may hold the virtual IP
	{regexp.MustCompile(`(^|[^h\d])\d+`), "${1}0"},  // numbers such as times, ports and timelines, but not host names
	{regexp.MustCompile(`/\S*demo\S*/`), ""},        // the directory of the demo, wherever TMPDIR is
	{regexp.MustCompile(` +`), " "},                 // column widths depend on their content
}

// normalizeOutput masks the parts of an output that vary between runs. A line that is only a number is kept.
func normalizeOutput(text string) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	for i, line := range lines {
		if strings.Trim(line, "0123456789") == "" || strings.HasPrefix(line, "[exit ") {
			continue
		}
		for _, v := range varying {
			line = v.what.ReplaceAllString(line, v.as)
		}
		lines[i] = strings.TrimSpace(line)
	}
	return strings.Join(lines, "\n")
}
