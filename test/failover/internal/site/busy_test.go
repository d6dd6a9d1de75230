package site

import (
	"testing"
	"time"
)

func TestParseBusy(t *testing.T) {
	for name, want := range map[string]Busy{
		"slow-replay+promote":         {SlowReplay, "promote", 0},
		"slow-checkpoint+restart:20s": {SlowCheckpoint, "restart", 20 * time.Second},
		"slow-replay":                 {},
		"slow-link+promote":           {},
		"slow-replay+promote:0s":      {},
		"slow-replay+promote:long":    {},
		"many-sessions+promote:20s":   {},
	} {
		if got, err := ParseBusy(name); got != want || (err != nil) != (want == Busy{}) {
			t.Errorf("ParseBusy(%q) = %v, %v, want %v", name, got, err, want)
		}
	}
}

func TestDrawBusyHasEveryPair(t *testing.T) {
	pairs := map[Busy]bool{}
	for _, p := range DrawBusy(1, len(changes), BusyRounds) {
		for _, name := range p.Faults {
			b, err := ParseBusy(name)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			pairs[b] = true
		}
	}
	if want := len(conditions) * len(changes); len(pairs) != want {
		t.Errorf("got %d pairs, want %d: %v", len(pairs), want, pairs)
	}
}
