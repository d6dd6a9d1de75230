package planned

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// viewOf returns a healthy cluster with the primary h1 and the given standbys.
func viewOf(standbys ...string) View {
	v := View{Now: time.Unix(1e9, 0), State: &cluster.State{Format: cluster.Format, Epoch: 9, Primary: "h1"}, Reports: cluster.Reports{}, Observed: map[string]cluster.Observation{}}
	for _, name := range append([]string{"h1"}, standbys...) {
		b, l := cluster.Backend{Name: name, Agent: name, Status: cluster.StatusUp, Role: cluster.RoleStandby}, &cluster.Local{Backend: name, Server: cluster.ServerStandby}
		if name == "h1" {
			b.Role, l.Server = cluster.RolePrimary, cluster.ServerPrimary
		}
		v.State.Backends = append(v.State.Backends, b)
		v.Reports[name] = cluster.Reported{At: v.Now, Report: cluster.Report{Member: name, Epoch: 9, Local: l}}
		v.Observed[name] = cluster.Observation{Ready: true, Streaming: name != "h1"}
	}
	return v
}

// lacking returns the report on a server with one defect.
func lacking(a cluster.Ability, peer string) *cluster.Readiness {
	return &cluster.Readiness{Defects: []cluster.Defect{{Blocks: a, Peer: peer, Text: "broken"}}}
}

func TestStandbys(t *testing.T) {
	want := []string{"preferred", "plain", "lags-bytes", "lags-an-hour", "replays", "remote", "loses-slot", "differs", "delayed", "never", "full", "stopped", "silent"}
	// The best standbys come last in the list of backends, and only the barred ones are in order.
	listed := slices.Clone(want)
	slices.Reverse(listed[:8])
	v := viewOf(listed...)
	v.State.Sites = map[string]string{"h1": "east"}
	for _, name := range want {
		v.State.Sites[name] = "east"
		v.State.Backend(name).Preference.Rank = 5
	}
	v.State.Backend("plain").Preference.Rank = 0
	v.Observed["preferred"] = cluster.Observation{Ready: true, Streaming: true, LagBytes: 1 << 20, LagSeconds: 2}
	v.Observed["lags-bytes"] = cluster.Observation{Ready: true, Streaming: true, LagBytes: 1 << 30}
	v.Observed["lags-an-hour"] = cluster.Observation{Ready: true, Streaming: true, LagSeconds: 3600}
	v.agent("replays").ReplayTime = time.Minute
	v.State.Sites["remote"] = "west"
	v.Slots = []cluster.SlotCopies{{Ready: slices.DeleteFunc(slices.Clone(want), func(name string) bool { return name == "loses-slot" })}}
	v.agent("differs").MissingExtensions = []string{"postgis"}
	v.agent("delayed").Delayed = true
	v.State.Backend("never").Preference.Rank = -1
	v.agent("full").Storage = "the disk is full"
	v.Observed["stopped"] = cluster.Observation{}
	delete(v.Reports, "silent")

	var ready, others []string
	for _, s := range v.Standbys() {
		if s.Ready() && others == nil {
			ready = append(ready, s.Name)
		} else {
			others = append(others, s.Name)
		}
	}
	if !slices.Equal(ready, want[:8]) || len(others) != len(want[8:]) {
		t.Errorf("the ready standbys are %q, followed by %q; want %q and %q", ready, others, want[:8], want[8:])
	}
	if got := v.Successor(func(s Standby) bool { return slices.Contains(want[8:], s.Name) }); got != "" {
		t.Errorf("Successor() among the unfit standbys = %q, want none", got)
	}
}

const wantMatrix = `
                        promote  rescue  handover  leave   restart  automatic  upgrade  recover
nothing                 .        .       .         .       .        .          .        .
failover                no       no      no        no      no       no         no       .
switchover              no       no      no        no      no       no         no       .
upgrade                 no       no      no        no      no       no         no       .
restore                 no       no      no        no      no       no         no       no
restart of a standby    no       .       .         no      no       no         no       .
running restart         no       .       .         no      no       no         no       .
restart just begun      no       .       .         no      no       no         no       .
interrupted restart     .        .       .         .       .        no         .        .
h1 cannot start         defect   .       .         .       defect   .          .        .
h1 cannot follow h2     defect   .       .         .       .        .          .        .
h2 cannot lead          defect   .       .         defect  .        .          .        .
h3 cannot follow h1     .        .       .         .       defect   defect     .        .
h3 cannot follow any    defect   .       .         defect  defect   defect     .        .
h3 is down and broken   .        .       .         .       .        .          .        .
rebuild                 .        .       .         .       .        no         no       .
failover off            .        .       no        .       .        no         no       .
pause                   .        .       .         .       .        no         no       .
primary down            .        .       .         .       no       no         no       .
`

// TestMatrix prints which change may begin in which situation. The target is h2, and a restart keeps the primary.
func TestMatrix(t *testing.T) {
	operation := func(k cluster.OperationKind) func(View) {
		return func(v View) { v.State.Operation = &cluster.Operation{Kind: k} }
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\n%22s\tpromote\trescue\thandover\tleave\trestart\tautomatic\tupgrade\trecover\n", "")
	for _, row := range []struct {
		name    string
		arrange func(View)
	}{
		{"nothing", func(View) {}},
		{"failover", operation(cluster.Failover)},
		{"switchover", operation(cluster.Switchover)},
		{"upgrade", operation(cluster.MajorUpgrade)},
		{"restore", func(v View) { v.State.Restore = &cluster.Restore{} }},
		{"restart of a standby", func(v View) { v.State.Restart = &cluster.Restart{Standby: "h3", Updated: "h3"} }},
		{"running restart", func(v View) {
			v.State.Restart, v.Reports["w"] = &cluster.Restart{ID: 9, Since: v.Now}, cluster.Reported{Report: cluster.Report{RestartRun: 9}}
		}},
		{"restart just begun", func(v View) { v.State.Restart = &cluster.Restart{ID: 10, Since: v.Now} }},
		{"interrupted restart", func(v View) { v.State.Restart = &cluster.Restart{ID: 9, Since: v.Now} }},
		{"h1 cannot start", func(v View) { v.agent("h1").Readiness = lacking(cluster.CanStart, "") }},
		{"h1 cannot follow h2", func(v View) { v.agent("h1").Readiness = lacking(cluster.CanFollow, "h2") }},
		{"h2 cannot lead", func(v View) { v.agent("h2").Readiness = lacking(cluster.CanLead, "") }},
		{"h3 cannot follow h1", func(v View) { v.agent("h3").Readiness = lacking(cluster.CanFollow, "h1") }},
		{"h3 cannot follow any", func(v View) { v.agent("h3").Readiness = lacking(cluster.CanFollow, "") }},
		{"h3 is down and broken", func(v View) {
			v.State.Backend("h3").Status, v.agent("h3").Readiness = cluster.StatusDown, lacking(cluster.CanFollow, "")
		}},
		{"rebuild", func(v View) { v.State.Backend("h3").Recovery = &cluster.Recovery{} }},
		{"failover off", func(v View) { v.State.FailoverOff = true }},
		{"pause", func(v View) { v.State.Paused = &cluster.Pause{} }},
		{"primary down", func(v View) { v.State.Backend("h1").Status = cluster.StatusDown }},
	} {
		v := viewOf("h2", "h3")
		row.arrange(v)
		fmt.Fprint(w, row.name)
		for k := Switchover; k <= Rebuild; k++ {
			c, verdict := Change{Kind: k}, "."
			if k <= Leave {
				c.Target = "h2"
			} else if k <= AutomaticRestart {
				c.Restarts = []string{"h1", "h2", "h3"}
			}
			if v.Obstacle(c) != "" {
				verdict = "defect"
			}
			if c.AcceptDefects = true; v.Obstacle(c) != "" {
				verdict = "no"
			}
			fmt.Fprint(w, "\t", verdict)
		}
		fmt.Fprintln(w)
	}
	if err := w.Flush(); err != nil || text.String() != wantMatrix {
		t.Fatalf("the matrix is%s%v\nwant%s", &text, err, wantMatrix)
	}
	t.Log(&text)
}

func TestRestartMayRepair(t *testing.T) {
	for blocks, want := range map[cluster.Ability]string{cluster.CanFollow: "", cluster.CanStart: "h2 could not start again: broken; --accept-defects proceeds anyway"} {
		v := viewOf("h2")
		v.agent("h2").Readiness = lacking(blocks, "")
		if got := v.Obstacle(Change{Kind: Restart, Restarts: []string{"h2"}, Repairs: []string{"h2"}}); got != want {
			t.Errorf("with a defect that blocks %d, Obstacle() = %q, want %q", blocks, got, want)
		}
	}
}
