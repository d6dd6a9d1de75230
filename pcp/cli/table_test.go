package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/pcp"
)

var testView = view{now: time.Date(2026, 3, 1, 18, 0, 0, 0, time.UTC), width: 100}

// read decodes a golden response from the tests of package pcp.
func read[T any](t *testing.T, name string) T {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	var v T
	if err := json.Unmarshal(data, &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// fits checks that no line is too wide.
func fits(t *testing.T, name, text string) {
	t.Helper()
	for _, l := range strings.Split(text, "\n") {
		if n := utf8.RuneCountInString(l); n > testView.width {
			t.Errorf("%s: %d columns: %s", name, n, l)
		}
		if strings.TrimRight(l, " ") != l {
			t.Errorf("%s: %q ends with blanks", name, l)
		}
	}
}

func TestNodesShowPriorities(t *testing.T) {
	nodes := []pcp.Node{{Name: "h1"}, {Name: "h2", FailoverPriority: new(0)}}
	var got []string
	for line := range strings.Lines(nodesTable(nodes, testView)) {
		fields := strings.Fields(line)
		got = append(got, fields[len(fields)-1])
	}
	if got, want := strings.Join(got, " "), "PRIO 1 0"; got != want {
		t.Errorf("the last column is %q, want %q", got, want)
	}
}

func TestTables(t *testing.T) {
	for name, text := range map[string]string{
		"nodes.txt":    nodesTable(read[[]pcp.Node](t, "nodes.json"), testView),
		"status.txt":   statusOf(t),
		"watchdog.txt": watchdogTable(read[pcp.Watchdog](t, "watchdog.json"), testView),
		"health.txt":   healthTable(read[[]pcp.Health](t, "health.json"), testView),
		"pools.txt":    poolsTable(read[[]pcp.Pool](t, "pools.json"), testView),
		"sessions.txt": sessionsTable(read[[]pcp.Session](t, "sessions.json"), testView),
		"clients.txt":  sessionsTable(busySessions(), testView),
		"history.txt":  historyTable(testChanges(), testView),
		"events.txt":   eventLines(read[[]pcp.Event](t, "events.json"), testView),
	} {
		golden(t, name, text)
		if strings.HasPrefix(name, "health") {
			text, _, _ = strings.Cut(text, "\n\n") // remarks are never shortened
		}
		fits(t, name, text)
	}
}

// TestWideTables checks the tables with very long values.
func TestWideTables(t *testing.T) {
	long := "database-server-17.frankfurt.example.com"
	lag, age, timeline, progress, took := uint64(1<<63), 1e9, uint32(4294967295), 0.5, 60.0
	since := time.Date(2025, 12, 31, 0, 0, 0, 0, time.UTC)
	node := pcp.Node{
		Name: long, Address: long + ":5432", Status: "recovering", Role: "primary", Weight: 1000, Timeline: &timeline,
		LagBytes: &lag, LagSeconds: &age, ReplicationState: "streaming", SyncState: "potential", Since: since,
	}
	member := pcp.Member{
		Name: long, Address: "[2001:db8::1234:5678]:9000", State: "follower", Witness: true, Differs: "backends, vip",
		VIP: []string{"10.77.0.100/24", "2001:db8::ffff:100/64", "10.77.0.101/24"},
	}
	lsn := "FFFFFFFF/FFFFFFFF"
	health := pcp.Health{
		Name: long, Status: "recovering", LSN: &lsn, Took: &took, Error: strings.Repeat("no route to host, ", 6) + "none",
		Checks: pcp.Checks{Total: 1 << 30, Fail: 1 << 30, LastFail: &since},
		Agent:  &pcp.Agent{Server: "starting", Task: "rebuild", Progress: &progress, Trouble: "a\x1b[2Jb"},
	}
	for name, text := range map[string]string{
		"nodes-wide.txt":    nodesTable([]pcp.Node{node}, testView),
		"watchdog-wide.txt": watchdogTable(pcp.Watchdog{Paused: &pcp.Pause{Since: since, Reason: "ordered by root"}, Members: []pcp.Member{member}}, testView),
		"health-wide.txt":   healthTable([]pcp.Health{health}, testView),
		"pools-wide.txt":    poolsTable([]pcp.Pool{{Backend: long, Database: long, User: long, Idle: 99999, Used: 99999, Waiting: 99999, Size: 99999}}, testView),
		"sessions-wide.txt": sessionsTable([]pcp.Session{{
			ID: 1 << 63, User: long, Database: long, Client: long, Application: "psql\nü\t", State: "idle in transaction", Backend: long, Began: since,
		}}, testView),
	} {
		golden(t, name, text)
		if strings.HasPrefix(name, "health") {
			text, _, _ = strings.Cut(text, "\n\n") // remarks are never shortened
		}
		fits(t, name, text)
	}
}

func TestUnits(t *testing.T) {
	for n, want := range map[uint64]string{
		0: "0 B", 999: "999 B", 1000: "1.0 kB", 9949: "9.9 kB", 9950: "10 kB", 999_499: "999 kB", 999_500: "1.0 MB",
		16 << 20: "17 MB", 1 << 40: "1.1 TB", 1<<64 - 1: "18 EB",
	} {
		if got := size(n); got != want {
			t.Errorf("%d is %q, want %q", n, got, want)
		}
	}
	for s, want := range map[float64]string{0: "0.0s", 0.04: "0.0s", 1.25: "1.2s", 99.94: "99.9s", 100: "2m", 3600: "1h", 1e6: "12d"} {
		if got := seconds(s); got != want {
			t.Errorf("%g s are %q, want %q", s, got, want)
		}
	}
}

// statusOf returns the status output for the golden responses of package pcp.
func statusOf(t *testing.T) string {
	t.Helper()
	s := pcp.Status{Nodes: read[[]pcp.Node](t, "nodes.json"), Watchdog: read[pcp.Watchdog](t, "watchdog.json")}
	s.Problems = []pcp.Problem{
		{Kind: "node_quarantined", Node: "h3", Text: "this member cannot reach the server: connection refused"},
		{Kind: "member_lost", Member: "h3", Text: "the leader has no contact with this member"},
	}
	return statusText(NewStatus(s), testView)
}

// TestStatusProblems checks that conditions that need an operator are listed as problems, and the others as
// notes.
func TestStatusProblems(t *testing.T) {
	s := NewStatus(pcp.Status{Problems: []pcp.Problem{
		{Kind: "writes_fail", Node: "h1", Text: "no client can write: its disk is full"},
		{Kind: "not_replaced", Node: "h1", Text: "told by its status"},
		{Kind: "paused", Text: "nobody can write", Note: true},
	}})
	_, text, _ := strings.Cut(statusText(s, testView), "\n\n")
	if !strings.HasSuffix(text, "\nh1: no client can write: its disk is full\nnote: nobody can write\n") || len(s.Trouble) != 1 || len(s.Notes) != 1 {
		t.Errorf("%+v, %+v\n%s", s.Trouble, s.Notes, text)
	}
}

// busySessions returns two blocked sessions and an idle one.
func busySessions() []pcp.Session {
	slow, long, idle := 9.0, 130.0, 3600.0
	began := testView.now.Add(-time.Hour)
	return []pcp.Session{
		{
			Member: "h3", ID: 45, User: "app", Database: "app", Client: "10.77.0.1:52366", Application: "nightly", State: "active", StateSeconds: &long,
			Began: began, Backend: "h1", ServerPIDs: []uint32{22430}, RunsOn: "h1", WaitsFor: "lock", BlockedBy: []string{"h2/44", "pid 4711"},
			Statement: "ALTER TABLE orders ADD COLUMN total numeric",
		},
		{
			Member: "h3", ID: 46, User: "app", Database: "app", Client: "10.77.0.1:52362", Application: "export", State: "active", StateSeconds: &slow,
			Began: began, Backend: "h2", ServerPIDs: []uint32{22431}, RunsOn: "h2", WaitsFor: "client", Statement: "COPY orders TO STDOUT",
		},
		{Member: "h1", ID: 7, User: "app", Database: "app", Client: "10.77.0.50:40000", State: "idle", StateSeconds: &idle, Began: began},
	}
}

// TestPipe checks that output to a pipe has all columns at full width.
func TestPipe(t *testing.T) {
	golden(t, "clients-pipe.txt", sessionsTable(busySessions(), view{now: testView.now}))
}

func testChanges() []pcp.Change {
	at := testView.now
	return []pcp.Change{
		{At: at.Add(-48 * time.Hour), To: "h1", Timeline: 1, Kind: "unknown"},
		{
			At: at.Add(-12 * time.Hour), From: "h1", To: "h2", Timeline: 2, Kind: "failover", NoWrites: 2.3,
			Reason: "host lost: its host acknowledges nothing to h2, h3, and h1 is silent", Lost: &pcp.Loss{Transactions: 12, Bytes: 203456},
		},
		{At: at.Add(-11 * time.Hour), From: "h2", To: "h1", Timeline: 3, Kind: "switchover", Reason: "ordered by anna", By: "anna", NoWrites: 1.8, Lost: &pcp.Loss{}},
		{At: at.Add(-time.Minute), From: "h1", To: "h3", Timeline: 4, Kind: "failover", Reason: "no process: its agent sees that it does not run", NoWrites: 0.9, Unknown: "h1 is not back yet"},
	}
}

// TestHeadline checks that a primary that is down is shown as NO PRIMARY, and that a restarted primary shows
// the time of its promotion.
func TestHeadline(t *testing.T) {
	up, became := testView.now.Add(-time.Minute), testView.now.Add(-time.Hour)
	s := clusterStatus{Primary: "h1", Since: &up, Nodes: []pcp.Node{{Name: "h1", Status: "down"}}, Watchdog: pcp.Watchdog{Failover: true}}
	s.Change = &pcp.Change{At: became, From: "h2", To: "h1", Kind: "switchover", By: "anna"}
	for status, want := range map[string]string{
		"down": "NO PRIMARY: h1 down since " + shortTime(up, testView.now),
		"up":   "primary h1 since " + shortTime(became, testView.now) + "\nLast change of primary: switchover by anna",
	} {
		if s.Nodes[0].Status = status; headline(s, testView) != want {
			t.Errorf("%q, want %q", headline(s, testView), want)
		}
	}
}

func TestBrief(t *testing.T) {
	const connect, refused = "failed to connect to `user=a database=b`:", "10.77.0.12:5432 (h2): dial error: dial tcp 10.77.0.12:5432: connect: connection refused"
	for long, want := range map[string]string{
		"it does not run (" + connect + " " + refused + ")":                                               "it does not run (connect: connection refused)",
		"h1 cannot connect to h2 (h2:5432): " + connect + "\n\t" + refused + "\n\t" + refused:             "h1 cannot connect to h2 (h2:5432): connect: connection refused",
		connect + "\n\t1.2.3.4:5 (h2): tls error: refused\n\t1.2.3.4:5 (h2): failed SASL auth: FATAL: no": "refused; FATAL: no",
		"failover begins: ordered by anna":                                                                "failover begins: ordered by anna",
	} {
		if got := pcp.Brief(long); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestLostMemberServesNoAddress(t *testing.T) {
	var s clusterStatus
	s.Watchdog.Members = []pcp.Member{{Name: "h1", State: "leader", VIP: []string{"a"}}, {Name: "h3", State: "lost", VIP: []string{"b"}}}
	if got, want := strings.Join(s.virtualIPs(), "; "), "a on h1; b not served (h3 is lost)"; got != want {
		t.Errorf("virtualIPs() = %q, want %q", got, want)
	}
}
