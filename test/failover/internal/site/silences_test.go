package site

import (
	"testing"
	"time"
)

func TestParseSilence(t *testing.T) {
	for name, want := range map[string]Silence{
		"pause@primary":           {Pause, "primary", Short, 0},
		"blackout@all:2s":         {Blackout, "all", "", 2 * time.Second},
		"disk-stall@leader:crash": {DiskStall, "leader", Crash, 0},
	} {
		if got, err := ParseSilence(name); got != want || err != nil {
			t.Errorf("ParseSilence(%q) = %v, %v, want %v", name, got, err, want)
		}
	}
	for _, name := range []string{"pause", "pause@h1", "pause@all:", "pause@all:0s", "pause@all:long", "host-cut@primary"} {
		if got, err := ParseSilence(name); err == nil {
			t.Errorf("ParseSilence(%q) = %v, want an error", name, got)
		}
	}
}

func TestDrawSilences(t *testing.T) {
	plans := DrawSilences(1, 3, SilenceRounds)
	if !plans[1].Site.TwoMembers() || !plans[2].Site.HasSites() {
		t.Errorf("got %v, want two members in the second plan and sites in the third", plans)
	}
	for _, p := range plans {
		kinds := map[string]bool{}
		for _, name := range p.Faults {
			s, err := ParseSilence(name)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if kinds[s.Class] = true; s.Class == Short {
				kinds[s.Event] = true
			}
		}
		if len(kinds) != len(events)+len(classes) {
			t.Errorf("got %v, want each class, and each event as a short one", p.Faults)
		}
	}
}
