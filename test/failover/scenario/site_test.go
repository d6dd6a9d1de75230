package scenario

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// TestDrawsCoverPairs checks the promise of docs/dev/testing.md: 30 installations contain every possible pair of
// values, and every possible pair of a value and one of siteFaults. Every basic fault occurs too.
func TestDrawsCoverPairs(t *testing.T) {
	record := func(pairs map[[2]string]bool, s site.Site, faults []string) {
		for _, a := range s {
			for _, b := range slices.Concat(s[:], faults) {
				pairs[[2]string{a, b}], pairs[[2]string{b, b}] = true, true
			}
		}
	}
	want := map[[2]string]bool{}
	for _, s := range site.All() {
		first, rest := Menu(s)
		record(want, s, first)
		for _, f := range rest {
			want[[2]string{f, f}] = true
		}
	}
	for seed := uint64(1); seed <= 3; seed++ {
		got := map[[2]string]bool{}
		for _, p := range site.Draw(seed, 30, 6, Menu) {
			record(got, p.Site, p.Faults)
		}
		for pair := range want {
			if !got[pair] {
				t.Errorf("seed %d: %v never occurs, want it at least once", seed, pair)
			}
		}
	}
}

func TestDrawsRepeat(t *testing.T) {
	plans := site.Draw(1, 3, 6, Menu)
	if got := site.Draw(1, 4, 6, Menu)[:3]; !reflect.DeepEqual(got, plans) {
		t.Errorf("a longer run begins with %v, want %v", got, plans)
	}
	if got := site.Draw(2, 3, 6, Menu); reflect.DeepEqual(got, plans) {
		t.Errorf("two seeds give %v, want different plans", got)
	}
	for _, want := range site.All() {
		if got, err := site.Parse(want.String()); got != want || err != nil {
			t.Errorf("Parse(%q) = %v, %v, want the same site", want, got, err)
		}
	}
	// The name seeds the faults, so a new property must not change the names of the sites that lack it.
	const fence = "fence/on/equal/one-network/own-files/same"
	if got, err := site.Parse("fence/own-files"); got.String() != fence || err != nil {
		t.Errorf("Parse(fence/own-files) = %v, %v, want %s", got, err, fence)
	}
	for _, name := range []string{"four", "five/two_hosts-differs", "wait/strict/excluded"} {
		if got, err := site.Parse(name); err == nil {
			t.Errorf("Parse(%q) = %v, want an error", name, got)
		}
	}
}

// TestAllowedWaits also checks that the manual lists each situation in which the test tolerates a long outage.
func TestAllowedWaits(t *testing.T) {
	hosts := []*rig.Host{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}
	const primary, standby = 0, 1
	for _, c := range []struct {
		site, part string
		host       int
		want       wait
	}{
		{"three/strict", "power", primary, ""},
		{"three/strict/excluded", "power", standby, waitStrict},
		{"witness", "power", primary, ""},
		{"witness/off/excluded", "power", primary, waitExcluded},
		{"fence", "disk of h1", primary, ""},
		{"primary_continues", "network", standby, ""},
		{"primary_continues", "network", primary, waitPrimaryHost},
		{"wait", "server of h1", primary, ""},
		{"wait", "power", standby, waitTwoHosts},
	} {
		s, err := site.Parse(c.site)
		chaos := Chaos{plan: &site.Plan{Site: s}}
		if got := chaos.allowedWait(injection{part: c.part, host: hosts[c.host]}, hosts[:s.Servers()], hosts[primary]); got != c.want || err != nil {
			t.Errorf("%s, %s on %s: got %q (%v), want %q", c.site, c.part, hosts[c.host].Name, got, err, c.want)
		}
	}
	manual, err := os.ReadFile("../../../docs/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range []wait{waitMajority, waitTwoHosts, waitPrimaryHost, waitSlowDevice, waitHang, waitIsolated, waitExcluded, waitStrict, waitRepeated, waitKey, waitLease} {
		if !strings.Contains(string(manual), string(w)) {
			t.Errorf("troubleshooting.md lacks the situation %q, want it there", w)
		}
	}
}

func TestFencesJustified(t *testing.T) {
	h1, h2 := &rig.Host{Name: "h1"}, &rig.Host{Name: "h2"}
	for _, c := range []struct {
		part   string
		fenced []*rig.Host
		want   bool
	}{
		{"disk of h1", []*rig.Host{h1}, true},
		{"disk of h1", []*rig.Host{h2}, false},
		{"load", []*rig.Host{h1}, false},
		{"network", []*rig.Host{h2}, true},
		{"network", []*rig.Host{h2, h1}, false},
	} {
		if err := fencesJustified(c.fenced, []injection{{part: c.part, host: h1}}); (err == nil) != c.want {
			t.Errorf("%s, fenced %s: got %v, want justified = %t", c.part, names(c.fenced), err, c.want)
		}
	}
}

func TestLongestOutage(t *testing.T) {
	row := func(second int64, o ledger.Outcome) ledger.Row {
		return ledger.Row{Done: time.Unix(second, 0), Outcome: o}
	}
	rows := []ledger.Row{row(1, ledger.Acked), row(40, ledger.Acked), row(50, ledger.Failed), row(61, ledger.Acked), row(62, ledger.Acked)}
	if got, want := longestOutage(rows, time.Unix(30, 0)), 21*time.Second; got != want {
		t.Errorf("longestOutage = %v, want %v", got, want)
	}
}
