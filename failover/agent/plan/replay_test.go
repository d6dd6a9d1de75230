package plan

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCommitsNeed(t *testing.T) {
	own := cluster.Sync{Method: cluster.SyncFirst, Num: 1}
	on, strict := &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1}}, &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1, Strict: true}}
	for _, tt := range []struct {
		name  string
		state cluster.State
		other cluster.Status
		want  bool
	}{
		{"asynchronous", cluster.State{}, cluster.StatusDown, false},
		{"own list", cluster.State{Sync: own}, cluster.StatusDown, true},
		{"own list with another standby", cluster.State{Sync: own}, cluster.StatusUp, false},
		{"on", cluster.State{Sync: own, Guarantee: on}, cluster.StatusDown, false},
		{"strict", cluster.State{Sync: own, Guarantee: strict}, cluster.StatusDown, true},
		{"strict is suspended", cluster.State{Sync: own, Guarantee: strict, StrictSuspended: scriptStart}, cluster.StatusDown, false},
		{"strict with another standby", cluster.State{Sync: own, Guarantee: strict}, cluster.StatusUp, false},
	} {
		tt.state.Backends = []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
			{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
			{Name: "h3", Status: tt.other, Role: cluster.RoleStandby},
		}
		if got := CommitsNeed(&tt.state, "h2"); got != tt.want {
			t.Errorf("%s: CommitsNeed = %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestCommitsNeedTheOnlySynchronousStandby(t *testing.T) {
	s := &cluster.State{Guarantee: &cluster.Guarantee{Rule: cluster.SyncRule{Standbys: 1, Strict: true}}, Backends: []cluster.Backend{
		{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
		{Name: "h3", Status: cluster.StatusUp, Role: cluster.RoleStandby, Preference: cluster.Preference{Async: true}},
	}}
	if !CommitsNeed(s, "h2") {
		t.Error("CommitsNeed = false, want true, because the other standby has synchronous: false")
	}
}

// replayingView returns the view of h2, which was restored for the rebuild request 3 and has replayed half of its WAL.
func replayingView() View {
	return View{
		Now: scriptStart, Backend: "h2", Managed: true,
		State: &cluster.State{Primary: "h1", SystemID: 7, Timeline: 2, Backends: []cluster.Backend{
			{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
			{Name: "h2", Status: cluster.StatusRecovering, Rebuild: true, Recovery: &cluster.Recovery{ID: 3}},
		}},
		Server: Server{State: cluster.ServerStandby, SystemID: 7, Timeline: 2, Follows: "h1", Replayed: 200, ReplayTimeline: 2},
		Files:  Files{Rebuilt: 3, Replay: Replay{From: 100, To: 300, Timeline: 2}},
	}
}

// TestReplayStandstill checks whether the minute between two observations counts against the replay.
func TestReplayStandstill(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*View)
		counts bool
	}{
		"nothing happens":                     {func(*View) {}, true},
		"the replay advances":                 {func(v *View) { v.Server.Replayed++ }, false},
		"a starting server fetches WAL":       {func(v *View) { v.Server = Server{State: cluster.ServerStarting, WAL: &cluster.WALExtent{Low: 250}} }, false},
		"a starting server's WAL is unknown":  {func(v *View) { v.Server = Server{State: cluster.ServerStarting} }, true},
		"a running server only receives WAL":  {func(v *View) { v.Server.WAL = &cluster.WALExtent{Low: 250} }, true},
		"pg_basebackup has replaced the data": {func(v *View) { v.Files.Replay = Replay{} }, false},
		"there is no cluster state":           {func(v *View) { v.State = nil }, false},
		"the backend was removed":             {func(v *View) { v.State.Backends = v.State.Backends[:1] }, false},
		"the rebuild is no longer recorded":   {func(v *View) { v.State.Backends[1].Recovery = nil }, false},
	} {
		v := replayingView()
		v.Replay.Observe(&v, false)
		v.Now = v.Now.Add(time.Minute)
		c.change(&v)
		if v.Replay.Observe(&v, false); (v.Replay.stalled == time.Minute) != c.counts {
			t.Errorf("%s: the standstill is %v, want the minute to count: %t", name, v.Replay.stalled, c.counts)
		}
	}
}

// TestLinkedStandbyStarts checks when a standby that has kept its table files starts despite its mark for a rebuild (S14).
func TestLinkedStandbyStarts(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*View)
		want   bool
	}{
		"the primary is down":              {func(*View) {}, true},
		"the primary is up":                {func(v *View) { v.State.Backends[0].Status = cluster.StatusUp }, false},
		"a failover is in progress":        {func(v *View) { v.State.Operation = &cluster.Operation{ID: 5, Phase: cluster.PhaseDetach} }, false},
		"the data is a restored backup":    {func(v *View) { v.Files.Replay.Linked = false }, false},
		"an operator has cleared the mark": {func(v *View) { v.State.Backends[1].Rebuild = false }, false},
		"the server already runs":          {func(v *View) { v.Server.State = cluster.ServerStandby }, false},
		"an in-place rebuild has begun":    {func(v *View) { v.Files.Marker = true }, false},
		"a base backup is being moved in":  {func(v *View) { v.Files.Moving = true }, false},
		"an operator has stopped it":       {func(v *View) { v.Stopped = StoppedByOperator }, false},
	} {
		v := replayingView()
		v.Files.Replay.Linked, v.Server.State, v.State.Backends[0].Status = true, cluster.ServerStopped, cluster.StatusDown
		c.change(&v)
		if got := v.startsLinked(v.State.Backend("h2")); got != c.want {
			t.Errorf("%s: startsLinked() = %t, want %t", name, got, c.want)
		}
	}
}

// TestOldDataOutlivesTheReplay checks rule 6 of S9.
func TestOldDataOutlivesTheReplay(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Server)
		want   Action
	}{
		"the server has caught up and streams": {func(*Server) {}, ActionCleanUp},
		"it does not stream":                   {func(s *Server) { s.Streaming = false }, ActionNone},
		"it has not replayed all WAL":          {func(s *Server) { s.Replayed-- }, ActionNone},
		"it has replayed an earlier timeline":  {func(s *Server) { s.ReplayTimeline = 1 }, ActionNone},
	} {
		v := replayingView()
		v.Server.Streaming, v.Server.Replayed = true, v.Files.Replay.To
		c.change(&v.Server)
		if s := Next(v); s.Action != c.want {
			t.Errorf("%s: Next() = %q, want %s", name, s, c.want)
		}
	}
}

// TestLeaderRecordsRebuildFirst checks which steps give way to a request to the leader.
func TestLeaderRecordsRebuildFirst(t *testing.T) {
	type change = func(*View)
	unrecorded := func(v *View) { v.State.Backends[1].Recovery = nil }
	switchover := func(v *View) { v.State.Operation = &cluster.Operation{ID: 5, Phase: cluster.PhaseCheckpoint} }
	noReplay := func(v *View) { v.Files.Replay = Replay{} }
	command := func(v *View) { v.HasCommand = true }
	newRequest := func(v *View) { v.State.Backends[1].Recovery.ID++ }
	for name, c := range map[string]struct {
		action  Action
		changes []change
		wants   string // beginning of the reason, or "" if the step is taken
	}{
		"a recorded replay":            {ActionFollow, nil, ""},
		"an unrecorded replay":         {ActionFollow, []change{unrecorded}, "the server was restored"},
		"there is no cluster state":    {ActionNone, []change{func(v *View) { v.State = nil }}, ""},
		"a switchover is in progress":  {ActionFollow, []change{unrecorded, switchover}, ""},
		"the backend was removed":      {ActionNone, []change{func(v *View) { v.State.Backends = v.State.Backends[:1] }}, ""},
		"the backend is detached":      {ActionNone, []change{unrecorded, func(v *View) { v.State.Backends[1].Status = cluster.StatusDetached }}, ""},
		"the server is the primary":    {ActionStartPrimary, []change{unrecorded, func(v *View) { v.State.Primary = "h2" }}, ""},
		"another tool manages roles":   {ActionNone, []change{unrecorded, func(v *View) { v.Managed = false }}, ""},
		"the server has caught up":     {ActionCleanUp, []change{unrecorded}, ""},
		"the server runs as a primary": {ActionStopHard, []change{unrecorded}, ""},

		"an unrecorded base backup":     {ActionRebuild, []change{noReplay, unrecorded}, ""},
		"an unrecorded rebuild command": {ActionRebuild, []change{noReplay, unrecorded, command}, "WAL is missing"},
		"the same during a switchover":  {ActionRebuild, []change{noReplay, unrecorded, command, switchover}, "WAL is missing"},
		"a recorded rebuild command":    {ActionRebuild, []change{noReplay, newRequest, command}, ""},

		"the restored server cannot catch up": {ActionRebuild, nil, "the restored server cannot catch up"},
		"the linked server cannot catch up":   {ActionRebuild, []change{func(v *View) { v.Files.Replay.Linked = true }}, NotLinked},
		"a base backup cannot catch up":       {ActionRebuild, []change{noReplay}, ""},
		"a new request replaces the restore":  {ActionRebuild, []change{newRequest}, ""},
	} {
		v, step := replayingView(), Step{Action: c.action, Why: "WAL is missing"}
		for _, change := range c.changes {
			change(&v)
		}
		switch got := v.askLeader(step); {
		case c.wants == "" && got != step:
			t.Errorf("%s: askLeader() = %q, want %q", name, got, step)
		case c.wants != "" && (got.Action != ActionNone || !strings.HasPrefix(got.Wants, c.wants)):
			t.Errorf("%s: askLeader() = %q, want a request because %s", name, got, c.wants)
		}
	}
}

// TestProgressOfEmptyReplay covers a backup of an idle primary, whose replay begins in the segment of its target.
func TestProgressOfEmptyReplay(t *testing.T) {
	v := replayingView()
	v.Files.Replay.From, v.Server = v.Files.Replay.To, Server{State: cluster.ServerStarting, Recovering: 256}
	v.Replay.Observe(&v, false)
	if l := Report(v); l.Task != cluster.TaskReplay || l.Progress != 1 {
		t.Errorf("the task is %q with the progress %v, want %q with 1", l.Task, l.Progress, cluster.TaskReplay)
	}
}
