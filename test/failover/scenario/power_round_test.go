package scenario

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

func TestCheckSpan(t *testing.T) {
	row := func(timeline string, sent, done int64) ledger.Row {
		return ledger.Row{Server: "10.0.0.1/" + timeline, Sent: time.Unix(sent, 0), Done: time.Unix(done, 0)}
	}
	for name, c := range map[string]struct {
		lost []ledger.Row
		want bool
	}{
		"at the limit":     {[]ledger.Row{row("1", 0, 0), row("1", 10, 10)}, true},
		"beyond the limit": {[]ledger.Row{row("1", 0, 0), row("1", 5, 5), row("1", 11, 11)}, false},
		"slow responses":   {[]ledger.Row{row("1", 0, 2), row("1", 11, 13)}, true},
		"two failovers":    {[]ledger.Row{row("1", 0, 0), row("1", 8, 8), row("2", 20, 20), row("2", 28, 28)}, true},
	} {
		if err := checkSpan(c.lost, 10*time.Second); (err == nil) != c.want {
			t.Errorf("%s: got %v, want allowed = %t", name, err, c.want)
		}
	}
}

func TestLastReplacement(t *testing.T) {
	blackout := time.Unix(100, 0)
	for _, c := range []struct {
		text string
		at   int64
		want bool
	}{
		{"failover: promote: it has WAL up to 0/2058BC0 on timeline 1", 99, true},
		{"failover: promote: it has WAL up to 0/2058BC0 on timeline 1", 101, false},
		{"failover begins: host lost", 99, false},
		{"takes over without h1: h1 was switched off", 99, true},
		{"takes over without h2: h2 was switched off", 99, false},
	} {
		if got := lastReplacement([]event{{At: time.Unix(c.at, 0), Text: c.text}}, "h1", blackout); got.IsZero() == c.want {
			t.Errorf("%q at %d: got %v, want a replacement = %t", c.text, c.at, got, c.want)
		}
	}
}

func TestReturnedInTime(t *testing.T) {
	h1, leader := &rig.Host{IP: "10.0.0.1"}, time.Unix(100, 0)
	for after, want := range map[time.Duration]bool{-time.Minute: true, shortStartWait - bootMargin - time.Second: true, shortStartWait: false} {
		b := blackout{plan: powerPlan{{host: h1, launch: time.Second}}, booted: map[*rig.Host]time.Time{h1: leader.Add(after)}}
		b.moments[afterLeader] = leader
		if got := b.returnedInTime(h1.IP); got != want {
			t.Errorf("a boot %v after the first leader: got %t, want %t", after, got, want)
		}
	}
}
