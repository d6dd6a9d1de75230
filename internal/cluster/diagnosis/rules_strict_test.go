package diagnosis

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCommitsWouldWait(t *testing.T) {
	for _, tt := range []struct {
		status                cluster.Status
		since                 time.Duration
		strict, streams, want bool
	}{
		{cluster.StatusDown, time.Minute, true, true, true},
		{cluster.StatusDown, time.Second, true, false, false},
		{cluster.StatusDown, time.Minute, false, false, false},
		{cluster.StatusDetached, time.Minute, true, true, false},
		{cluster.StatusDetached, time.Minute, true, false, true},
		{cluster.StatusUp, time.Minute, true, true, false},
	} {
		l := &cluster.Local{Backend: "h1"}
		if tt.streams {
			l.Followers = []string{"h2"}
		}
		s := Snapshot{Now: testStart, Reports: cluster.Reports{"h1": {At: testStart, Report: cluster.Report{Local: l}}}, State: &cluster.State{
			Primary:   "h1",
			Guarantee: &cluster.Guarantee{Rule: cluster.SyncRule{Strict: tt.strict}, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}},
			Backends: []cluster.Backend{
				{Name: "h1", Agent: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
				{Name: "h2", Status: tt.status, Since: testStart.Add(-tt.since)},
			},
		}}
		if got := commitsWouldWait(&s); (len(got) == 1) != tt.want {
			t.Errorf("got %v for %+v", got, tt)
		}
	}
}

func TestNoAdviceToStreamFromALostPrimary(t *testing.T) {
	for status, want := range map[cluster.Status]bool{cluster.StatusUp: true, cluster.StatusDown: false} {
		s := &cluster.State{Primary: "h1", Guarantee: &cluster.Guarantee{Suspended: testStart}, Backends: []cluster.Backend{{Name: "h1", Status: status}}}
		if got := Recorded(s, testStart); len(got) != 1 || strings.Contains(got[0].Text, "is streaming") != want {
			t.Errorf("the primary is %v: got %v, want one finding that asks for a streaming standby: %t", status, got, want)
		}
	}
}
