package check

import (
	"log/slog"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestDefectsNeedConfirmation gives the watch a series of results.
func TestDefectsNeedConfirmation(t *testing.T) {
	w := Keeper{deps: Deps{Log: slog.New(slog.DiscardHandler)}, interval: time.Minute, delay: 5 * time.Second}
	defect := &result{found: map[checkPart][]cluster.Defect{partLogin: {{Blocks: cluster.CanStart, Text: "refused"}}}}
	busy, clean := &result{undecided: map[checkPart]bool{partLogin: true, partServer: true}}, &result{}
	for i, step := range []struct {
		result   *result
		reported int // -1 for no report
		wait     time.Duration
	}{
		{busy, -1, w.delay},
		{defect, -1, w.delay},
		{clean, 0, w.interval},
		{defect, 0, w.delay},
		{busy, 0, w.interval},
		{defect, 0, w.delay},
		{defect, 1, 2 * w.delay},
		{busy, 1, 2 * w.delay},
		{clean, 0, w.interval},
	} {
		wait, reported := w.record(step.result, time.Now()), -1
		if latest := w.latest.Load(); latest != nil {
			reported = len(latest.defects)
		}
		if reported != step.reported || wait != step.wait {
			t.Errorf("step %d: %d defects and the next check in %v, want %d and %v", i, reported, wait, step.reported, step.wait)
		}
	}
}

// TestWaitsFromStart checks that the first fixed minor release of each major version needs no update, and
// neither do later major versions.
func TestWaitsFromStart(t *testing.T) {
	for version, want := range map[uint64]string{150012: "15.13", 150013: "", 150018: "", 130020: "13.21", 170004: "17.5", 170005: "", 180000: ""} {
		if got := releaseWithSyncFix(version); got != want {
			t.Errorf("%d: update to %q, want %q", version, got, want)
		}
	}
}
