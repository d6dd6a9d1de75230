package scenario

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

func fakeTarget(lasts time.Duration) target {
	return target{Run: &Run{}, host: &rig.Host{Name: "h1"}, other: &rig.Host{Name: "h2"}, lasts: lasts}
}

// brokenRule fails the test unless err mentions rule. If rule is empty, err must be nil.
func brokenRule(t *testing.T, what string, err error, rule string) {
	t.Helper()
	if (err == nil) != (rule == "") || err != nil && !strings.HasPrefix(err.Error(), rule) {
		t.Errorf("%s: %v, want %q", what, err, rule)
	}
}

func TestOneServerAcknowledges(t *testing.T) {
	start := time.Now()
	wrote := func(servers ...string) (rows []ledger.Row) {
		for i, server := range servers {
			at := start.Add(time.Duration(i) * time.Second)
			rows = append(rows, ledger.Row{ID: int64(i), Sent: at, Done: at.Add(time.Millisecond), Outcome: ledger.Acked, Server: server})
		}
		return rows
	}
	brokenRule(t, "a failover", oneServerEach(wrote("h1/00000001", "h1/00000001", "h2/00000002")), "")
	brokenRule(t, "two on one timeline", oneServerEach(wrote("h1/00000001", "h2/00000001")), "rule 2")
	brokenRule(t, "an old primary", oneServerEach(wrote("h1/00000001", "h2/00000002", "h1/00000001")), "rule 2")
}

func TestReplacedWithReason(t *testing.T) {
	tomorrow := time.Now().Add(24 * time.Hour) // a leader's clock may be wrong
	replaced := []event{{At: tomorrow, Epoch: 7, Backend: "h2", Text: "failover begins: before"}, {Epoch: 8, Backend: "h1", Text: "failover begins: hung"}}
	for what, c := range map[string]struct {
		fault string
		lasts time.Duration
		rule  string
	}{
		"killed":                 {"server-killed", 0, ""},
		"frozen":                 {"server-frozen", 4 * time.Second, ""},
		"frozen for a moment":    {"server-frozen", time.Second, "rule 3"},
		"cut off":                {"host-cut", 2 * time.Second, ""},
		"cut off from one":       {"pair-cut", 30 * time.Second, "rule 3"},
		"busy":                   {"overload", 30 * time.Second, "rule 3"},
		"stalled for one second": {"disk-stalled", time.Second, "rule 3"},
	} {
		chaos, err := NewChaos(1, []string{c.fault}, t.Logf)
		if err != nil {
			t.Fatal(err)
		}
		injections := []injection{chaos.faults[0].on(fakeTarget(c.lasts))}
		brokenRule(t, what, failoversJustified(replaced, 7, injections), c.rule)
		injections[0].mayReplace = strings.ReplaceAll(injections[0].mayReplace, "h1", "h3")
		brokenRule(t, what+", but another one", failoversJustified(replaced, 7, injections), "rule 3")
	}
}

func TestAlarmsJustified(t *testing.T) {
	alarm := []event{{Epoch: 8, Backend: "h2", Kind: "trouble", Problem: "not_ready"}}
	brokenRule(t, "a killed server", alarmsJustified(alarm, 7, []injection{{part: "server of h2"}}), "rule 23")
	brokenRule(t, "a full disk", alarmsJustified(alarm, 7, []injection{{part: "disk of h2"}}), "")
	brokenRule(t, "an earlier round", alarmsJustified(alarm, 8, nil), "")
}

func TestUsageExceeds(t *testing.T) {
	first := usage{goroutines: 50, descriptors: 40, memory: 60 << 20}
	brokenRule(t, "the same", first.exceeds(first), "")
	brokenRule(t, "goroutines", usage{200, 40, 60 << 20}.exceeds(first), "200 goroutines")
	brokenRule(t, "descriptors", usage{50, 200, 60 << 20}.exceeds(first), "200 descriptors")
	leak := usage{50, 40, 300 << 20}.exceeds(first)
	brokenRule(t, "memory", leak, "314572800 bytes")
	if late.Only(&late.Error{Bound: waitTimeout, Err: leak}) {
		t.Error("a leak counts as lateness")
	}
}

// TestDraw checks that NewChaos rejects an unknown fault name, and that clashes detects the faults that
// cannot be combined.
func TestDraw(t *testing.T) {
	if _, err := NewChaos(1, []string{"nothing"}, t.Logf); err == nil || !strings.Contains(err.Error(), "server-killed") {
		t.Errorf("the error of a wrong name is %v", err)
	}
	for _, c := range []struct {
		a, b    string
		clashes bool
	}{
		{"server of h1", "server of h2", false},
		{"server of h1", "server of h1", true},
		{"pgproxy of ", "pgproxy of h2", true},
		{"pgproxy of h2", "pgproxy of ", true},
		{"", "network", true},
		{"network", "operator", false},
	} {
		if got := (injection{part: c.a}).clashes(injection{part: c.b}); got != c.clashes {
			t.Errorf("%q and %q clash: %t", c.a, c.b, got)
		}
	}
	if a, b := (injection{part: "pgproxy of h1", wipesDataDir: true}), (injection{part: "pgproxy of h2", wipesDataDir: true}); !a.clashes(b) {
		t.Error("two of three members may forget all at once")
	}
	if a, b := (injection{part: "server of ", needs: "disk of "}), (injection{part: "disk of h1"}); !a.clashes(b) || !b.clashes(a) {
		t.Error("a part that one needs is broken beside it")
	}
}

// TestLostWithReason checks that an asynchronous failover excuses only the loss of the most recently
// acknowledged rows.
func TestLostWithReason(t *testing.T) {
	broken := time.Now()
	row := func(after time.Duration, server string) []ledger.Row {
		return []ledger.Row{{Done: broken.Add(after), Server: server}}
	}
	for _, c := range []struct {
		what string
		lost []ledger.Row
		want bool
	}{
		{"of the old primary", row(time.Second, "h1/00000001"), true},
		{"from before it was broken", row(-3*time.Second, "h1/00000001"), false},
		{"of the new primary", row(time.Second, "h2/00000002"), false},
	} {
		if got := lostWithReason(c.lost, broken, []string{"00000001", "00000002"}); got != c.want {
			t.Errorf("%s: %t, want %t", c.what, got, c.want)
		}
	}
}
