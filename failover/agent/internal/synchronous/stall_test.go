package synchronous

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestStalledStandby(t *testing.T) {
	type look struct {
		second                 int
		primary, flush, replay cluster.LSN
		commitWaits, stalled   bool
	}
	for name, looks := range map[string][]look{
		"idle primary":    {{0, 10, 10, 10, false, false}, {60, 10, 10, 10, false, false}, {61, 20, 10, 10, false, false}},
		"stream stalls":   {{0, 10, 10, 10, false, false}, {2, 20, 10, 10, false, false}, {3, 20, 10, 10, false, true}, {4, 20, 15, 15, false, false}},
		"slow but moving": {{0, 90, 10, 10, false, false}, {2, 90, 11, 11, false, false}, {4, 90, 12, 12, false, false}},
		"replay is held":  {{0, 10, 10, 10, false, false}, {30, 20, 20, 10, false, false}},
		"commit waits for replay": {
			{0, 10, 10, 10, false, false},
			{4, 20, 20, 10, true, true},
			{9, 30, 30, 15, false, true}, // the commit no longer waits, because the standby is no longer synchronous
			{10, 30, 30, 20, false, false},
		},
	} {
		var all stalls
		for _, l := range looks {
			now, s := time.Unix(int64(l.second), 0), plan.Sender{PID: 7, Priority: 1, Flush: l.flush, Replay: l.replay}
			all = all.next([]plan.Sender{s}, l.primary, l.commitWaits, now)
			if got := all.stalled(&s, now); got != l.stalled {
				t.Errorf("%s, second %d: stalled is %t", name, l.second, got)
			}
		}
	}
}

func TestOnlyStuckSenderOfReplacedStandbyIsEnded(t *testing.T) {
	g := &cluster.Guarantee{Rule: cluster.SyncRule{Method: cluster.SyncFirst}, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h3"}}}
	v := plan.GuaranteeView{State: &cluster.State{Guarantee: g}, Primary: true, Setting: g.Setting(), Senders: []plan.Sender{
		{PID: 2, Name: "h2", Slot: plan.SlotName("h2"), Priority: 1, Stalled: true},
		{PID: 3, Name: "h3", Slot: plan.SlotName("h3"), Priority: 1, Stalled: true},
		{PID: 4, Name: "h4", Slot: plan.SlotName("h4"), Stalled: true},
		{PID: 5, Name: "h5", Slot: plan.SlotName("h5"), Priority: 1},
	}}
	if got := v.StuckSenders(); !slices.Equal(got, []int{2}) {
		t.Errorf("got %v", got)
	}
}

// TestReplayLags checks that an idle primary is not searched for waiting commits.
func TestReplayLags(t *testing.T) {
	now := time.Now()
	senders := []plan.Sender{{PID: 1, Priority: 1, Flush: 5, Replay: 5}}
	seen, later := stalls(nil).next(senders, 5, false, now), now.Add(guaranteeInterval)
	if seen.replayLags(senders, later) {
		t.Error("a standby that has replayed all its WAL lags")
	}
	if senders[0].Flush = 6; !seen.replayLags(senders, later) {
		t.Error("a standby that does not replay its new WAL does not lag")
	}
}
