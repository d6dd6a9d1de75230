package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestHistoryNamesEmptiedTables(t *testing.T) {
	got := historyTable([]pcp.Change{{From: "h1", To: "h2", Kind: "upgrade", Lost: new(pcp.Loss), EmptiedUnlogged: true}}, view{})
	if strings.Contains(got, "nothing") || !strings.Contains(got, "has emptied all unlogged tables") {
		t.Errorf("the history is\n%s\nwant it to say that the unlogged tables were emptied, and not that nothing was lost", got)
	}
}

func TestHistorySaysWhoAndWhat(t *testing.T) {
	last := testView.now.Add(-time.Minute)
	for want, c := range map[string]pcp.Change{
		"failover by anna (promote --accept-loss): host lost": {Kind: "failover", By: "anna", Command: "promote --accept-loss", Reason: "host lost"},
		"outage ended by anna (takeover): no majority":        {Kind: "outage", By: "anna", Command: "takeover", Reason: "no majority"},
		"change by anna (adopt)\n":                            {Kind: "unknown", By: "anna", Command: "adopt"},
		"restart by anna":                                     {Kind: "switchover", By: "anna", Restart: true},
		"may have lost the commits after " + timestamp(last):  {MissingAfter: last, Unknown: "h1 is not back yet"},
		"has lost commits after " + timestamp(last):           {MissingAfter: last, Lost: &pcp.Loss{Transactions: 3}},
		"no acknowledged commit; discarded commits that were unacknowledged or had synchronous_commit off: 8": {Protected: true, Lost: &pcp.Loss{Bytes: 9}, Unacknowledged: 8},
	} {
		c.From, c.To = "h1", "h2"
		if got := historyTable([]pcp.Change{c}, view{}); !strings.Contains(got, want) {
			t.Errorf("the history is\n%s\nwant it to contain %q", got, want)
		}
	}
	if full := []pcp.Change{{OlderMissing: true}, {}}; historyGap(full) == "" || historyGap(full[1:]) != "" {
		t.Errorf("the notes are %q for a full history and %q for a shorter one, want only the first", historyGap(full), historyGap(full[1:]))
	}
}

// TestEventsSayIfCutOff has events of three, two and one hours ago. Some of those before the second have been dropped.
func TestEventsSayIfCutOff(t *testing.T) {
	ago := func(minutes time.Duration) time.Time { return testView.now.Add(-minutes * time.Minute) }
	all := []pcp.Event{{At: ago(180), MissingUntil: ago(150)}, {At: ago(120)}, {At: ago(90), Internal: true}, {At: ago(60)}}
	for f, want := range map[eventFilter]struct {
		events int
		note   bool
	}{
		{}: {3, true}, {internal: true}: {4, true}, {since: 12 * time.Hour}: {3, true}, {since: 140 * time.Minute}: {2, false},
		{last: 2}: {2, false}, {last: 3}: {3, true}, {onlyNew: true}: {0, false},
	} {
		if events, note := len(f.apply(all, testView.now)), f.gap(all, testView.now); events != want.events || (note != "") != want.note {
			t.Errorf("%+v: got %d events and the note %q, want %+v", f, events, note, want)
		}
	}
}
