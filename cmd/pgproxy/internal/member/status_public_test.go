package member

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/page"
)

// mark represents a password or client name that must not leak. It is also a valid name for a role, a
// database and a standby.
const mark = "s3cret_alice"

// markedTexts contains mark wherever real reasons contain errors and names: alone, and after pgproxy's own
// phrases.
var markedTexts = []string{
	`FATAL: role "` + mark + `" does not exist`,
	"refused: nobody listens there for h2 (failed to connect to `user=" + mark + "`)",
	"not seen by h1, h2: " + mark,
	"/etc/pgproxy.yaml:3:8: auth.hba_file: /etc/hba:2: " + mark,
	cluster.DiffersByFault + "/etc/pgproxy.yaml:3:8: " + mark + ": unknown key",
	"ordered by " + mark,
	"4711 " + mark + "@" + mark + " psql",
}

// plant sets every empty string in v to text, and every nil error to an error with it. A field that is added later gets the
// text as well.
func plant(v reflect.Value, text string) {
	switch kind := v.Kind(); {
	case kind == reflect.String && v.CanSet() && v.Len() == 0:
		v.SetString(text)
	case v.Type() == reflect.TypeFor[error]() && v.CanSet():
		v.Set(reflect.ValueOf(errors.New(text)))
	case kind == reflect.Pointer && !v.IsNil():
		plant(v.Elem(), text)
	case kind == reflect.Slice:
		for i := range v.Len() {
			plant(v.Index(i), text)
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			plant(v.Field(i), text)
		}
	}
}

// everyKind returns a problem and an event of each kind, and the events of each problem.
func everyKind() (problems []cluster.Problem, events []cluster.Event) {
	for kind := cluster.ProblemUnknown; kind == 0 || kind.String() != cluster.ProblemUnknown.String(); kind++ {
		problems = append(problems, cluster.Problem{Kind: kind, Backend: "h1", Member: "h1"})
		events = append(events,
			cluster.Event{Kind: cluster.EventTrouble, Problem: kind, Backend: "h2"},
			cluster.Event{Kind: cluster.EventTroubleOver, Problem: kind, Backend: "h2"})
	}
	for kind := cluster.EventUnknown; kind == 0 || kind.String() != cluster.EventUnknown.String(); kind++ {
		events = append(events, cluster.Event{Kind: kind, Backend: "h2"})
	}
	return problems, events
}

// markedDeps returns a member whose cluster state, reports and health checks contain text in every field that
// is not a name.
func markedDeps(text string, problems []cluster.Problem, events []cluster.Event, cutOff bool) pcp.Deps {
	now := time.Now()
	state := cluster.State{
		Epoch: 1, Format: cluster.Format, Primary: "h1", Former: "h1", Problems: problems, Events: events,
		Backends: []cluster.Backend{
			{Name: "h1", Address: "10.0.0.1:5432", Agent: "h1", Storage: "drbd", Status: cluster.StatusUp, Role: cluster.RolePrimary},
			{Name: "h2", Address: "10.0.0.2:5432", Agent: "h2", Storage: "drbd", Status: cluster.StatusDown, Recovery: &cluster.Recovery{}},
			{Name: "h3", Address: "10.0.0.3:5432", Agent: "h3", Storage: "drbd", Status: cluster.StatusUp},
		},
		Addresses: []cluster.Address{{Address: "10.0.0.9/24", Holder: "h1"}},
		Changes:   []cluster.Change{{From: "h2", To: "h1", Kind: cluster.Failover}},
		Operation: &cluster.Operation{Kind: cluster.Switchover, Old: "h1", Target: "h3", Candidate: "h3"},
		Paused:    &cluster.Pause{}, Outage: &cluster.Outage{}, Interruption: &cluster.Interruption{},
	}
	report := cluster.Reported{At: now.Add(time.Hour), Report: cluster.Report{
		Member: "h2", Version: "1.0", Probes: []cluster.ProbeResult{{}}, Links: []cluster.Link{{Address: "10.0.0.9/24", Missing: time.Hour}},
		Outcome: &cluster.Outcome{Failure: &cluster.Failure{Step: cluster.StepLogin, Backend: "h1", Began: time.Hour}},
		Local:   &cluster.Local{Backend: "h2", Problems: []cluster.LocalProblem{{}}, Disk: &cluster.LocalDisk{State: "UpToDate"}},
	}}
	observation := cluster.Observation{Backend: "h3", Address: "10.0.0.3:5432", At: now, ReplicaState: "streaming", SyncState: "async"}
	for _, v := range []any{&state, &report, &observation} {
		plant(reflect.ValueOf(v), text)
	}
	coded := &cause.Cause{Code: cause.Both, Inner: &cause.Cause{Code: cause.NotSeen, Error: text}, Next: &cause.Cause{
		Code: cause.DownAndCannotWrite, Inner: &cause.Cause{Code: cause.Refused, Errors: []string{text}}, Quote: text,
	}}
	state.Changes = append(state.Changes, cluster.Change{From: "h2", To: "h1", Kind: cluster.Failover, Cause: coded, UnknownCause: coded})
	state.Changes = append(state.Changes, cluster.Change{From: "h2", To: "h1", Kind: cluster.Switchover, Cause: &cause.Cause{Code: cause.Ordered, Operator: mark}})
	state.Problems = append(state.Problems, cluster.Problem{Kind: cluster.ProblemSlow, Backend: "h3", Cause: coded})
	report.Local.Task = "" // status hides Trouble while the agent has a task
	deps := pcp.Deps{
		Member: "h1", Managed: true, Cluster: clustertest.NewLog(state), Token: strings.TrimSpace(clusterSecret), Logger: slog.New(slog.DiscardHandler),
		Reports: func(context.Context) (map[string]cluster.Reported, error) {
			return map[string]cluster.Reported{"h1": report, "h2": report}, nil
		},
		Watchdog: func() pcp.WatchdogStatus {
			return pcp.WatchdogStatus{Leader: "h1", Quorum: true, Members: []pcp.MemberStatus{{Name: "h1", State: "leader"}}}
		},
		LeaseEnd:     func() time.Time { return now.Add(time.Hour) },
		Observations: func() map[string]cluster.Observation { return map[string]cluster.Observation{"h3": observation} },
		Checks:       func(string) pcp.Checks { return pcp.Checks{} },
		Pools:        func() []pcp.Pool { return []pcp.Pool{{Backend: "h1", Database: mark, User: mark}} },
		Sessions:     func() []pcp.Session { return []pcp.Session{{ID: 7, User: mark, Database: mark, Application: mark}} },
	}
	if cutOff {
		deps.LeaseEnd = func() time.Time { return now.Add(-time.Hour) }
		deps.Fault = func() string { return text }
	}
	return deps
}

// statusOutputs returns the response of each route of the status port, and the status line for systemd. Only
// the request for /clients has the token.
func statusOutputs(t *testing.T, deps pcp.Deps) map[string]string {
	t.Helper()
	p, err := page.New(page.Deps{Operator: deps, Metrics: prometheus.NewRegistry()})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = p.Run(ctx) })
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(p.Collector())
	m := &member{}
	m.main = &stack{member: m, cfg: &configs.Config{}, public: deps.Public()}
	server := httptest.NewTLSServer(newStatusServer("", metrics, m.readiness, p.Handle, nil).http.Handler)
	defer server.Close()

	outputs := map[string]string{"systemd": m.summary()}
	for _, path := range []string{"/events", "/", "/readyz", "/healthz", "/metrics", "/clients"} {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, server.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if path == "/clients" {
			req.Header.Set("Authorization", "Bearer "+deps.Token)
		}
		res, err := server.Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		for body := bufio.NewReader(res.Body); err == nil && !strings.Contains(outputs[path], `data: {"member"`); {
			var line string
			line, err = body.ReadString('\n')
			outputs[path] += line
		}
		res.Body.Close()
		if err != nil && !errors.Is(err, io.EOF) {
			t.Fatalf("%s: %v", path, err)
		}
	}
	return outputs
}

// TestStatusPortShowsNoText injects every kind of problem and event with marked texts, and checks that no
// mark is visible without the token. TestNothingLeaks in test/operations does the same with the real binary.
func TestStatusPortShowsNoText(t *testing.T) {
	const eventsShown = 50
	_, all := everyKind()
	for _, text := range markedTexts {
		for from := 0; from < len(all)+eventsShown; from += eventsShown {
			problems, events := everyKind()
			cutOff := from >= len(all) // the last round simulates a member without a majority
			events = events[min(from, len(all)):min(from+eventsShown, len(all))]
			outputs := statusOutputs(t, markedDeps(text, problems, events, cutOff))
			for name, output := range outputs {
				if at := strings.Index(output, mark); at >= 0 && name != "/clients" {
					t.Errorf("%s shows ...%s", name, output[max(0, at-150):at+len(mark)])
				}
			}
			if cutOff {
				continue
			}
			for _, e := range events {
				if !strings.Contains(outputs["/events"], fmt.Sprintf(`"kind":%q`, e.Kind)) {
					t.Errorf("/events lacks the event %s", e.Kind)
				}
			}
			for _, p := range problems {
				if !strings.Contains(outputs["/metrics"], fmt.Sprintf("kind=%q", p.Kind)) {
					t.Errorf("/metrics lacks the problem %s", p.Kind)
				}
			}
			if _, details, _ := strings.Cut(outputs["/clients"], `"details"`); !strings.Contains(details, mark) {
				t.Errorf("an operator does not get the full texts: %s", outputs["/clients"])
			}
		}
	}
}
