package cli

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestTaskWithoutProgress(t *testing.T) {
	for progress, want := range map[float64]string{0: "follow", 0.25: "follow 25%"} {
		h := pcp.Health{Agent: &pcp.Agent{Task: "follow", Progress: &progress}}
		if got := remarks(h); !slices.Contains(got, want) {
			t.Errorf("the remarks are %q, want %q", got, want)
		}
	}
}

func TestRestoredPrimaryShowsWhyItIsNotReplaced(t *testing.T) {
	for status, want := range map[string]bool{"quarantine": true, "down": false} {
		s := clusterStatus{Nodes: []pcp.Node{{Name: "h1", Status: status}}}
		if got := s.hasLineFor(pcp.Problem{Kind: "not_replaced", Node: "h1"}, nil); got != want {
			t.Errorf("status %s: hasLineFor(not_replaced) = %t, want %t", status, got, want)
		}
	}
}

// TestOutageShowsWhyPrimaryIsNotReplaced checks that status gives the reason once, with or without a line that says
// that the primary is down.
func TestOutageShowsWhyPrimaryIsNotReplaced(t *testing.T) {
	const why = "acknowledged commits may exist only on h3"
	for name, other := range map[string]pcp.Problem{
		"the failover waits":       {Kind: "writes_fail", Node: "h1", Text: "a failover is under way"},
		"the agent has an error":   {Kind: "agent", Node: "h1", Text: "the data directory is missing"},
		"the primary is just down": {Kind: "node_down", Node: "h1", Text: "the server is down: " + why},
	} {
		text := NewStatus(pcp.Status{
			Watchdog: pcp.Watchdog{Outage: &pcp.Outage{}}, Nodes: []pcp.Node{{Name: "h1", Status: "down"}},
			Problems: []pcp.Problem{{Kind: "not_replaced", Node: "h1", Text: why}, other},
		}).Text(time.Now())
		if n := strings.Count(text, why); n != 1 {
			t.Errorf("%s: status has the reason %d times, want once:\n%s", name, n, text)
		}
	}
}

// TestHeadlineAfterRestartInPlace checks that a restart, such as that of pgproxy init, is not reported as a change of primary.
func TestHeadlineAfterRestartInPlace(t *testing.T) {
	for from, want := range map[string]string{"h1": "", "h2": "Last change of primary: switchover by root"} {
		s := clusterStatus{Primary: "h1", Change: &pcp.Change{From: from, To: "h1", Kind: "switchover", By: "root"}, Watchdog: pcp.Watchdog{Failover: true}}
		if _, got, _ := strings.Cut(headline(s, view{}), "\n"); got != want {
			t.Errorf("after a switchover from %s to h1, the details are %q, want %q", from, got, want)
		}
	}
}

// TestHeadlineOmitsErrors checks that the summary has the type and evidence of the last failover, but no
// driver errors.
func TestHeadlineOmitsErrors(t *testing.T) {
	const driver = "failed to connect to `user=pgproxy database=postgres`: read: connection reset by peer"
	for reason, want := range map[string]string{
		"no process: its agent sees that it does not run (" + driver + " (h2); EOF)": "no process: its agent sees that it does not run",
		"not seen by h2, h3: " + driver:                                              "not seen by h2, h3",
		"unreachable: it runs, and no member that can serve clients reaches it (h2)": "unreachable: it runs, and no member that can serve clients reaches it (h2)",
	} {
		s := clusterStatus{Primary: "h2", Change: &pcp.Change{From: "h1", To: "h2", Kind: "failover", Reason: reason}, Watchdog: pcp.Watchdog{Failover: true}}
		if got := headline(s, view{}); !strings.HasSuffix(got, "\nLast change of primary: failover: "+want) {
			t.Errorf("the summary is %q, want it to end with %q", got, want)
		}
	}
}

// TestFirstLineFitsTerminal checks every combination of conditions with ordinary names. The first line must fit 80
// columns and keep the primary and the markers, and the virtual IPs must appear somewhere in the summary.
func TestFirstLineFitsTerminal(t *testing.T) {
	const primary, other = "pg-prod-db-01", "pg-prod-db-02"
	now := testView.now
	addresses := []string{"192.168.100.200/24", "192.168.100.201/24"}
	conditions := []struct {
		marker string
		set    func(s *clusterStatus)
	}{
		{"NO PRIMARY", func(s *clusterStatus) { s.Nodes[0].Status = "down" }},
		{"WRITES FAIL", func(s *clusterStatus) { s.Watchdog.Outage = &pcp.Outage{Since: now, Text: "cause unknown"} }},
		{"COMMITS WAIT", func(s *clusterStatus) { s.Trouble = append(s.Trouble, statusProblem{Kind: "commits_wait"}) }},
		{"failover OFF", func(s *clusterStatus) { s.Watchdog.Failover = false }},
		{"PAUSED", func(s *clusterStatus) { s.Watchdog.Paused = &pcp.Pause{Since: now, Reason: "ordered by anna"} }},
		{"", func(s *clusterStatus) {
			s.Watchdog.Operation = &pcp.Operation{Kind: "switchover", From: primary, To: other, Since: now, Step: "drain"}
		}},
		{"", func(s *clusterStatus) {
			s.Change = &pcp.Change{At: now, From: other, To: primary, Kind: "failover", Reason: strings.Repeat("evidence ", 10)}
		}},
	}
	for combination := range 1 << len(conditions) {
		s := clusterStatus{
			Primary: primary, Since: &now, Nodes: []pcp.Node{{Name: primary, Status: "up"}},
			Watchdog: pcp.Watchdog{Failover: true, Members: []pcp.Member{{Name: other, VIP: addresses}}},
		}
		want := []string{primary}
		for i, c := range conditions {
			if combination&(1<<i) != 0 {
				c.set(&s)
				want = append(want, c.marker)
			}
		}
		summary := headline(s, testView)
		first, _, _ := strings.Cut(summary, "\n")
		if len(first) > 80 {
			t.Errorf("the first line has %d columns: %s", len(first), first)
		}
		for _, text := range want {
			if !strings.Contains(first, text) {
				t.Errorf("%q is missing from the first line: %s", text, first)
			}
		}
		if !s.primaryDown() && s.Watchdog.Outage == nil && !strings.HasPrefix(first, "primary "+primary) {
			t.Errorf("the first line does not begin with the primary: %s", first)
		}
		for _, address := range addresses {
			if strings.Count(summary, address+" on "+other) != 1 {
				t.Errorf("want %s exactly once in:\n%s", address, summary)
			}
		}
	}

	for _, cut := range []pcp.CutOff{
		{Member: primary, Since: now, Primary: primary, Others: []string{other}},
		{Member: primary, Since: now, Fault: "its data_dir /var/lib/pgproxy takes no writes"},
		{Member: primary, New: true, Others: []string{other, "pg-prod-db-03"}},
		{Member: primary, New: true},
	} {
		if first, _, _ := strings.Cut(statusText(clusterStatus{CutOff: &cut}, testView), "\n"); len(first) > 80 {
			t.Errorf("the first line has %d columns: %s", len(first), first)
		}
	}
}

// TestStatusNamesTheCluster checks that the adopt command in the status can be run as it is printed.
func TestStatusNamesTheCluster(t *testing.T) {
	socket := fakeAPI{
		"GET /v1/clusters":             respondWith(`["main"]`),
		"GET /v1/clusters/main/status": respondWith(`{"nodes":[{"name":"h2"}],"problems":[{"kind":"not_adopted","node":"h2","text":"run pgproxy adopt h2"}]}`),
	}.serve(t)
	for _, flags := range [][]string{nil, {"--cluster", "main"}} {
		_, stdout, stderr := operate(t.Context(), append([]string{"--socket", socket, "status"}, flags...)...)
		if !strings.Contains(stdout, "run pgproxy adopt h2 --cluster main\n") {
			t.Errorf("status %v: %q, %q", flags, stdout, stderr)
		}
	}
}

// TestFaultyFileIsShownOnce checks that status has the error with and without the member's report.
func TestFaultyFileIsShownOnce(t *testing.T) {
	faulty := pcp.Problem{Kind: "file_faulty", Member: "h2", Text: "unknown key"}
	for _, all := range [][]pcp.Problem{{faulty}, {faulty, {Kind: "configuration", Member: "h2", Text: "unknown key"}}} {
		if got := NewStatus(pcp.Status{Problems: all}).Trouble; len(got) != 1 {
			t.Errorf("status for %+v has the problems %+v, want one", all, got)
		}
	}
}

func TestOutlookSaysWhatItRestsOn(t *testing.T) {
	now := time.Date(2027, 3, 4, 12, 0, 0, 0, time.Local)
	at, earlier := shortTime(now, now), now.AddDate(0, -4, 0)
	for want, check := range map[string]pcp.FailoverCheck{
		"TEXT (no known obstacle, checked " + at + "; a change of the primary last succeeded 2026-11-04)":      {Answer: "yes", Checked: &now, LastSuccess: &earlier},
		"TEXT (no other known obstacle, checked " + at + "; no successful change of the primary is on record)": {Answer: "partly", Checked: &now},
		"TEXT": {Answer: "no", LastSuccess: &earlier},
	} {
		check.Text = "TEXT"
		if got := strings.TrimSpace(outlookLines(clusterStatus{FailoverCheck: &check}, view{now: now})); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
