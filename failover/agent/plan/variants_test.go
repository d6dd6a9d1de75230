package plan

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// A variant changes a fact of a rule's base situation, and states the result. A string that ends in "..." states only
// the beginning of the result.
type variant struct {
	name   string
	change func(*View)
	want   any
}

// checkVariants applies base and then each variant to a new healthyStandbyView, and checks the result.
func checkVariants[T any](t *testing.T, result func(View) T, base func(*View), variants []variant) {
	t.Helper()
	for _, c := range variants {
		v := healthyStandbyView()
		base(&v)
		if c.change != nil {
			c.change(&v)
		}
		got, want := fmt.Sprint(result(v)), fmt.Sprint(c.want)
		if start, partial := strings.CutSuffix(want, "..."); got != want && !(partial && strings.HasPrefix(got, start)) {
			t.Errorf("%s: got %q, want %q", c.name, got, want)
		}
	}
}

// healthyStandbyView returns the view of h2, which streams from h1. It was the primary itself on timeline 1, until h1
// was promoted at 0/80. h3 is another standby.
func healthyStandbyView() View {
	return View{
		Now: scriptStart, QuorumUntil: scriptStart.Add(time.Second), Backend: "h2", Tried: map[Action]Attempt{},
		Managed: true, FenceAfter: 10 * time.Second, StartWait: time.Minute, RestartWait: 5 * time.Second,
		State: &cluster.State{
			Format: cluster.Format, SystemID: 7, Primary: "h1", Timeline: 2, History: forksAt(0x80),
			PrimaryTerms: []cluster.PrimaryTerm{{Timeline: 1, Backend: "h2"}, {Timeline: 2, Backend: "h1"}},
			Backends: []cluster.Backend{
				{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
				{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
				{Name: "h3", Status: cluster.StatusUp, Role: cluster.RoleStandby},
			},
		},
		Server: Server{
			State: cluster.ServerStandby, SystemID: 7, Timeline: 2, History: forksAt(0x80), End: 0x900, RecordedTimeline: 2,
			Rewindable: true, StandbySignal: true, Follows: "h1", Receiver: true, Streaming: true,
		},
	}
}

// forksAt returns a history in which the timelines 1, 2 and so on end at the given positions.
func forksAt(ends ...cluster.LSN) (history []cluster.Fork) {
	for i, end := range ends {
		history = append(history, cluster.Fork{Timeline: uint32(i + 1), End: end})
	}
	return history
}

func ownBackend(v *View) *cluster.Backend { return v.State.Backend(v.Backend) }

// serverForkedAt puts the server on the timeline that follows forksAt(ends...).
func serverForkedAt(v *View, ends ...cluster.LSN) {
	v.Server.Timeline, v.Server.History = uint32(len(ends)+1), forksAt(ends...)
}

// clusterForkedAt puts the cluster on the timeline that follows forksAt(ends...).
func clusterForkedAt(v *View, ends ...cluster.LSN) {
	v.State.Timeline, v.State.History = uint32(len(ends)+1), forksAt(ends...)
}

func notStreaming(v *View) { v.Server.Receiver, v.Server.Streaming = false, false }

// serverBecomes changes the state of the server, which no longer replicates.
func serverBecomes(v *View, state cluster.ServerState) {
	notStreaming(v)
	v.Server.State, v.Server.Follows, v.Server.Clean, v.Server.WasPrimary = state, "", false, false
}

func runsAsPrimary(v *View) {
	serverBecomes(v, cluster.ServerPrimary)
	v.Server.StandbySignal = false
}

func stoppedAsStandby(v *View) {
	serverBecomes(v, cluster.ServerStopped)
	v.Server.Clean, v.DownSince = true, v.Now
}

func stoppedAsPrimary(v *View) {
	stoppedAsStandby(v)
	v.Server.WasPrimary = true
}

func controlFileUnreadable(v *View) { v.Server = Server{State: cluster.ServerStopped} }

func dataDirectoryMissing(v *View) { v.Server = Server{State: cluster.ServerMissing} }

func markedForRebuild(v *View) { ownBackend(v).Rebuild = true }

// rebuildRequested begins the rebuild 8, which does not yet rule out the old data.
func rebuildRequested(v *View) {
	ownBackend(v).Status, ownBackend(v).Recovery = cluster.StatusRecovering, &cluster.Recovery{ID: 8}
}

func removedFromCluster(v *View) {
	v.State.Backends = []cluster.Backend{v.State.Backends[0], v.State.Backends[2]}
}

func noPrimaryRecorded(v *View) { v.State.Primary, v.State.Former = "", v.State.Primary }

func majorityLost(v *View) { v.QuorumUntil = v.Now.Add(-time.Hour) }

// recordedAsPrimary makes h2 the running primary of timeline 2, and h1 its standby.
func recordedAsPrimary(v *View) {
	runsAsPrimary(v)
	v.State.Primary, v.State.PrimaryTerms[1].Backend = "h2", "h2"
	v.State.Backends[0].Role, v.State.Backends[1].Role = cluster.RoleStandby, cluster.RolePrimary
}

// ownsSharedDisk puts h1 and h2 on a DRBD disk, which h2 has mounted.
func ownsSharedDisk(v *View) {
	v.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h2", Term: 1, Current: []string{"h1", "h2"}}
	v.Disk = DiskView{Shared: true, Usable: true}
}

// operationReaches begins the operation 5, which replaces the recorded primary.
func operationReaches(v *View, kind cluster.OperationKind, phase cluster.Phase) {
	v.State.Operation = &cluster.Operation{ID: 5, Kind: kind, Phase: phase, Old: v.State.Primary}
	if v.State.Operation.BarrierBegun() {
		noPrimaryRecorded(v)
	}
}

// stepFails records failures of the next step, which is retried after 10 s unless the failure is final.
func stepFails(v *View, times int, final bool) {
	s := Next(*v)
	v.Tried[s.Action] = Attempt{For: s.For, Err: "disk error", Count: times, Final: final, Again: v.Now.Add(10 * time.Second)}
}

func timePasses(v *View, d time.Duration) { v.Now, v.QuorumUntil = v.Now.Add(d), v.QuorumUntil.Add(d) }
