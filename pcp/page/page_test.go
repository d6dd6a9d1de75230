package page

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/pcp"
)

const token = "the operators' token of these tests"

// fixture is the status page of h1, which is the primary of two servers.
type fixture struct {
	*testing.T
	log    *clustertest.Log
	page   *Page
	server *httptest.Server
	cut    atomic.Bool
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, log: clustertest.NewLog(cluster.State{Format: cluster.Format})}
	f.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "h1", Address: "10.77.0.11:5432"}, {Name: "h2", Address: "10.77.0.12:5432"}}})
	f.apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h1", Timeline: 3, SystemID: 7})
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusUp})
	known := make(chan struct{})
	close(known)
	var err error
	f.page, err = New(Deps{Metrics: prometheus.NewRegistry(), Operator: pcp.Deps{
		Member: "h1", Managed: true, Cluster: f.log, Ready: known, Token: token, Logger: slog.New(slog.DiscardHandler),
		Reports: func(context.Context) (map[string]cluster.Reported, error) { return nil, nil },
		Watchdog: func() pcp.WatchdogStatus {
			return pcp.WatchdogStatus{Leader: "h1", Quorum: true, Members: []pcp.MemberStatus{{Name: "h1", State: "leader"}, {Name: "h2", State: "follower"}}}
		},
		LeaseEnd: func() time.Time {
			if f.cut.Load() {
				return time.Now().Add(-time.Minute)
			}
			return time.Now().Add(time.Minute)
		},
		Observations: func() map[string]cluster.Observation { return nil },
		Checks:       func(string) pcp.Checks { return pcp.Checks{} },
		Pools:        func() []pcp.Pool { return []pcp.Pool{{Backend: "h1", Database: "app", User: "alice"}} },
		Sessions:     func() []pcp.Session { return []pcp.Session{{ID: 7, User: "alice", Application: "<b>"}} },
		Operate: func(_ context.Context, _, verb string, _ json.RawMessage) (json.RawMessage, error) {
			if verb == LoadVerb {
				return json.RawMessage(`{"clients": 30, "active": 3}`), nil
			}
			return nil, errors.New("no route to host")
		},
	}})
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	f.page.Handle(mux)
	f.server = httptest.NewServer(mux)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = f.page.Run(ctx) })
	t.Cleanup(func() {
		stop()
		running.Wait()
		f.server.CloseClientConnections()
		f.server.Close()
	})
	return f
}

func (f *fixture) apply(c cluster.Command) {
	f.Helper()
	if _, err := f.log.Propose(context.Background(), c); err != nil {
		f.Fatal(err)
	}
}

// listen opens a stream and returns a function that reads its next event of a given kind.
func (f *fixture) listen() (next func(kind string, into any)) {
	f.Helper()
	res, err := http.Get(f.server.URL + "/events")
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { res.Body.Close() })
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, 1<<20)
	return func(kind string, into any) {
		f.Helper()
		for lines.Scan() {
			if lines.Text() != "event: "+kind || !lines.Scan() {
				continue
			}
			if err := json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), into); err != nil {
				f.Fatal(err)
			}
			return
		}
		f.Fatalf("the stream has ended before an event %s: %v", kind, lines.Err())
	}
}

// TestStream checks that a browser receives changes immediately, including the load of all members.
func TestStream(t *testing.T) {
	f := newFixture(t)
	next := f.listen()
	var s pageState
	for next("state", &s); s.Load.Clients != 30; next("state", &s) { // wait until the load includes the clients of h2
	}
	if s.Member != "h1" || s.Status.Primary != "h1" || len(s.Problems) != 0 || !s.Token {
		t.Errorf("it shows %+v", s)
	}
	f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Failover, Reason: "no process"})
	for next("state", &s); s.Status.Watchdog.Operation == nil; next("state", &s) {
	}
	if o := s.Status.Watchdog.Operation; o.From != "h1" || s.Events[0].Reason != "no process" {
		t.Errorf("a failover is shown as %+v, %+v", o, s.Events[0])
	}
}

// TestStreamsAreBounded checks that a stream beyond the limit is refused, and that a new one is accepted
// after another has closed.
func TestStreamsAreBounded(t *testing.T) {
	f := newFixture(t)
	for range maxStreams {
		f.page.streams <- struct{}{}
	}
	res, err := http.Get(f.server.URL + "/events")
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("status %d", res.StatusCode)
	}
	<-f.page.streams
	f.listen()("state", new(pageState))
}

// slowBrowser is a ResponseWriter that blocks each write until the test reads it.
type slowBrowser struct {
	*httptest.ResponseRecorder
	reads chan string
}

func (b *slowBrowser) Write(data []byte) (int, error) {
	b.reads <- string(data)
	return len(data), nil
}

// TestSlowBrowser checks that a slow browser skips intermediate states and receives the latest one.
func TestSlowBrowser(t *testing.T) {
	f := newFixture(t)
	ctx, leave := context.WithCancel(t.Context())
	b := &slowBrowser{httptest.NewRecorder(), make(chan string)}
	var stream sync.WaitGroup
	stream.Go(func() { f.page.stream(b, httptest.NewRequestWithContext(ctx, http.MethodGet, "/events", nil)) })
	for !strings.Contains(<-b.reads, "event: state") {
	}
	show := func(member string) {
		f.page.mu.Lock()
		defer f.page.mu.Unlock()
		f.page.mu.now.json = []byte(`"` + member + `"`)
		f.page.mu.now.number++
		f.page.updated.Notify()
	}
	f.page.viewers.Store(-1000) // disable automatic refreshes, so that only the test sets the snapshot
	show("first")
	for range 1000 {
		show("between")
	}
	show("last")
	got := ""
	for range 3 { // an earlier write may already be in progress
		if got += <-b.reads; strings.Contains(got, `"last"`) {
			break
		}
	}
	if !strings.Contains(got, `"last"`) || strings.Count(got, "between") > 1 {
		t.Errorf("it gets %q", got)
	}
	leave()
	go func() {
		for range b.reads { // drain the writes in progress
		}
	}()
	stream.Wait()
	close(b.reads)
}

// TestClientsAreForOperators checks that sessions and pools require both the token and TLS.
func TestClientsAreForOperators(t *testing.T) {
	f := newFixture(t)
	mux := http.NewServeMux()
	f.page.Handle(mux)
	secure := httptest.NewTLSServer(mux)
	defer secure.Close()
	for _, tt := range []struct {
		server *httptest.Server
		token  string
		status int
	}{
		{f.server, token, http.StatusForbidden},
		{secure, "", http.StatusUnauthorized},
		{secure, "another token", http.StatusUnauthorized},
		{secure, token, http.StatusOK},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, tt.server.URL+"/clients", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+tt.token)
		res, err := tt.server.Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || res.StatusCode != tt.status || strings.Contains(string(body), "alice") != (tt.status == http.StatusOK) {
			t.Errorf("token %q to %s: %d, %v, %s", tt.token, tt.server.URL, res.StatusCode, err, body)
		}
	}
}

// TestWithoutJavaScript checks that the HTML contains the output of pgproxy status.
func TestWithoutJavaScript(t *testing.T) {
	f := newFixture(t)
	get := func() string {
		res, err := http.Get(f.server.URL)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		if err != nil || !strings.HasPrefix(res.Header.Get("Content-Type"), "text/html") || res.Header.Get("Content-Security-Policy") != contentSecurityPolicy {
			t.Errorf("%v, %v", err, res.Header)
		}
		return string(body)
	}
	until := func(want string) { // the page may be up to a second old
		t.Helper()
		for body := get(); !strings.Contains(body, want); body = get() {
			if t.Context().Err() != nil || strings.Contains(body, "<script>alert") {
				t.Fatalf("want %s in %s", want, body)
			}
		}
	}
	until("<pre>primary h1 since")
	f.apply(cluster.Command{Kind: cluster.KindPause, Reason: "the disk of /<script>alert(1)</script> is full"})
	until("&lt;script&gt;alert(1)")
	f.cut.Store(true)
	until("h1 HAS NO MAJORITY")
}

// TestSessionsEnded checks that the sessions terminated by a promotion are not shown without the token.
func TestSessionsEnded(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindSessionsEnded, Backend: "h2", Reason: "4711 alice@shop psql since 2026-03-01 10:00:00 UTC"})
	var got json.RawMessage
	f.listen()("state", &got)
	if text := string(got); strings.Contains(text, "alice") || !strings.Contains(text, `"terminated the sessions that blocked WAL replay"`) {
		t.Errorf("the page gets %s", text)
	}
}

// TestSilentPrimary checks that the page learns of a silence before the cluster state records anything.
func TestSilentPrimary(t *testing.T) {
	f := newFixture(t)
	unanswered := map[string]cluster.Observation{"h1": {Address: "10.77.0.11:5432", At: time.Now()}}
	for name, c := range map[string]struct {
		probes map[string]cluster.Observation
		writes *cluster.Outcome
		want   bool
	}{
		"it responds":   {nil, &cluster.Outcome{}, false},
		"a probe fails": {unanswered, &cluster.Outcome{}, true},
		"a write hangs": {nil, &cluster.Outcome{Failure: &cluster.Failure{Step: cluster.StepCommit, Hangs: true}}, true},
		"a write hung":  {nil, &cluster.Outcome{Failure: &cluster.Failure{Step: cluster.StepCommit, Ended: time.Second}}, false},
	} {
		deps := f.page.deps.Operator
		deps.Observations, deps.Outcome = func() map[string]cluster.Observation { return c.probes }, func() *cluster.Outcome { return c.writes }
		if got := f.page.read(t.Context(), new(deps.Public())).Silent; got != c.want {
			t.Errorf("%s: silent is %t, want %t", name, got, c.want)
		}
	}
}
