package drivers

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// A request is one use of a pool's connection, which inserts a row with the request's ID. A frame reads it as "ID STYLE".
// It prints "ID done", or "ID STEP SQLSTATE TEXT" with "-" for a missing SQLSTATE. The steps are acquire, set, write and reset.
type request struct {
	id         int
	style      string
	step, code string
	line       string // "" while the request is running
}

// styles are the ways to write. With "set", the request first sets app.request to its ID.
var styles = []string{"alone", "transaction", "set", "set+transaction"}

// maxRunning is the number of concurrent requests of an application. It exceeds the default size of each pool.
const maxRunning = 12

// A pooledApplication is a running frame.
type pooledApplication struct {
	name  string
	input io.Writer

	mu struct {
		sync.Mutex
		requests []*request // those of the current round
		running  int
		exit     error
	}
}

// awaitApplication starts an application, and waits for its first response. It starts it again if its pool cannot open in time.
func awaitApplication(t *testing.T, name, snippet, password string) (a *pooledApplication) {
	await.Until(t, name+" starts", func(context.Context) error {
		a = startApplication(t, name, snippet, password)
		a.send(0, styles[0])
		await.Until(t, name+" responds", a.idle)
		a.takeRequests()
		return a.exited()
	})
	return a
}

// startApplication runs a snippet in its frame until the test ends.
func startApplication(t *testing.T, name, snippet, password string) *pooledApplication {
	cmd := frames[name].with(t.Context(), t, snippet, password)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	must(t, cmd.Start())
	a := &pooledApplication{name: name, input: in}
	var reader sync.WaitGroup
	t.Cleanup(reader.Wait) // The end of the test's context kills the program.
	reader.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			a.record(lines.Text())
		}
		err := cmd.Wait()
		a.mu.Lock()
		defer a.mu.Unlock()
		a.mu.exit = fmt.Errorf("the process has ended (%w):\n%s", err, tail([]byte(stderr.String())))
	})
	return a
}

func (a *pooledApplication) record(line string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	words := append(strings.Fields(line), "", "", "")
	for _, r := range a.mu.requests {
		if strconv.Itoa(r.id) == words[0] {
			r.step, r.code, r.line = words[1], words[2], line
			a.mu.running--
		}
	}
}

// send starts a request, unless maxRunning are running.
func (a *pooledApplication) send(id int, style string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.running < maxRunning {
		r := &request{id: id, style: style}
		a.mu.requests, a.mu.running = append(a.mu.requests, r), a.mu.running+1
		_, _ = fmt.Fprintln(a.input, r.id, r.style) // The reader notices the end of the process.
	}
}

// count returns the number of the round's requests that match. It ignores the first skip requests.
func (a *pooledApplication) count(skip int, matches func(*request) bool) (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.mu.requests[skip:] {
		if matches(r) {
			n++
		}
	}
	return n
}

func (a *pooledApplication) exited() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.exit
}

// idle returns an error while a request is running.
func (a *pooledApplication) idle(context.Context) error {
	if a.exited() == nil && a.count(0, (*request).runs) > 0 {
		return errors.New(a.name + " is running a request")
	}
	return nil
}

// takeRequests ends the round of an idle application.
func (a *pooledApplication) takeRequests() (all []*request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all, a.mu.requests = a.mu.requests, nil
	return all
}

func (r *request) exists() bool    { return true }
func (r *request) runs() bool      { return r.line == "" }
func (r *request) succeeded() bool { return r.step == "done" }
func (r *request) failed() bool    { return !r.runs() && !r.succeeded() }

// refused reports whether the request has failed as it may under overload.
func (r *request) refused() bool {
	return r.step == "acquire" || r.step == "write" && (r.code == "53300" || r.code == "57P03")
}

// unknown reports whether docs/connecting.md calls the outcome unknown. A lost connection has no SQLSTATE, or one of class 08.
func (r *request) unknown() bool {
	return r.step == "reset" || r.step == "write" && (r.code == "-" || r.code == "57P01" || strings.HasPrefix(r.code, "08"))
}

// rowsOfRequests deletes the rows that the requests have written, and returns the settings in the rows of each ID.
const rowsOfRequests = `WITH gone AS (DELETE FROM requests RETURNING *)
SELECT coalesce(json_object_agg(id, settings), '{}') FROM (SELECT id, array_agg(coalesce(setting, '')) AS settings FROM gone GROUP BY id) AS g`

// checkRequests compares the outcomes of an application's requests with the result of rowsOfRequests. overload is true if no
// connection was lost.
func checkRequests(t *testing.T, name string, requests []*request, rows string, overload bool) {
	t.Helper()
	var written map[int][]string
	must(t, json.Unmarshal([]byte(rows), &written))
	outcomes := make(map[string]int)
	for _, r := range requests {
		outcomes[strings.TrimSpace(r.step+" "+r.code)]++
		want := ""
		switch settings := written[r.id]; {
		case len(settings) > 1:
			want = "at most one row"
		case r.succeeded() && len(settings) == 0:
			want = "a row for a reported commit"
		case r.failed() && !r.unknown() && len(settings) > 0:
			want = "no row for a reported failure"
		case strings.Contains(r.style, "set") && slices.ContainsFunc(settings, func(s string) bool { return s != strconv.Itoa(r.id) }):
			want = "a row with the request's setting"
		case overload && r.failed() && !r.refused():
			want = "at worst a refused write"
		default:
			continue
		}
		t.Errorf("%s, %s: %s; the rows have the settings %q, want %s", name, r.style, r.line, written[r.id], want)
	}
	t.Logf("%s: %v", name, outcomes)
}
