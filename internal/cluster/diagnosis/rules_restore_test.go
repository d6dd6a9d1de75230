package diagnosis

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestRestoreIsNoCrash has an agent that takes the attempt for a crash recovery without progress.
func TestRestoreIsNoCrash(t *testing.T) {
	for _, tt := range []struct {
		next   string
		server cluster.ServerState
		want   string
	}{
		{"begin", cluster.ServerStarting, "restore begin has not finished"},
		{"try", cluster.ServerMissing, "run pgproxy restore try"},
		{"try", cluster.ServerStarting, "try has not succeeded yet"},
		{"accept", cluster.ServerStarting, "inspect the recovered data"},
		{"accept", cluster.ServerStopped, "run pgproxy restore try"},
		{"", cluster.ServerStarting, "accept or cancel"},
	} {
		work := cluster.Work{Kind: cluster.WorkCrashRecovery, For: time.Hour, Idle: time.Hour}
		s := Snapshot{Now: time.Now(), State: &cluster.State{
			Former: "h1", Restore: &cluster.Restore{Backend: "h1"}, Backends: []cluster.Backend{{Name: "h1", Agent: "h1", Status: cluster.StatusDown}},
			Problems: []cluster.Problem{{Kind: cluster.ProblemNotReplaced, Backend: "h1"}},
		}, Reports: cluster.Reports{"h1": {Report: cluster.Report{Local: &cluster.Local{Backend: "h1", Server: tt.server, RestoreNext: tt.next, Work: work}}}}}
		if got := Find(s); len(got) != 1 || got[0].Kind != "restore" || !strings.Contains(got[0].Public, tt.want) {
			t.Errorf("before %q with a %v server, Find = %+v, want only the restore with %q", tt.next, tt.server, got, tt.want)
		}
		b := &s.State.Backends[0]
		if task, why := s.Task(b), Explain(s.State, b, cluster.Observation{}).Text; task != "" || why != "a restore is under way" {
			t.Errorf("the server has the task %q and the reason %q, want none and the restore", task, why)
		}
	}
}
