package pcp

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
)

// TestCutOff checks that a member without a majority marks every response, reports no roles, and rejects
// commands.
func TestCutOff(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	if _, err := c.Nodes(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.cutOff.Store(int64(time.Minute))
	nodes, err := c.Nodes(t.Context())
	cut, ok := errors.AsType[*CutOff](err)
	if !ok || cut.Member != "h1" || cut.Primary != "h1" || time.Since(cut.Since) < time.Minute || strings.Join(cut.Others, " ") != "h2 h3 w" {
		t.Fatalf("nodes: %v, want a CutOff", err)
	}
	if text := cut.Error(); !strings.HasPrefix(text, "h1 HAS NO MAJORITY since ") || !strings.HasSuffix(text, " Repeat your command on h2 or h3 or w. If the lost hosts are off, run pgproxy takeover on a host with a usable server.") {
		t.Errorf("it says %q", text)
	}
	for i, want := range []string{"up", "up", "unknown", "unknown"} { // h1 can reach its own server and h2
		if n := nodes[i]; n.Status != want || n.Role != "unknown" || n.LagBytes != nil {
			t.Errorf("%s is %s, %s, lag %v; want %s, unknown, nothing", n.Name, n.Status, n.Role, n.LagBytes, want)
		}
	}
	cut.New = true
	if text := cut.Error(); text != "h1 is waiting for h2 and h3 and w: a new cluster starts when all members are connected." {
		t.Errorf("before a new cluster it says %q", text)
	}
	if text := (&CutOff{Member: "h1", New: true}).Error(); text != "h1 has not joined a cluster yet: it is waiting for the other members to add it. If all hosts were reset, run pgproxy watchdog create." {
		t.Errorf("without its data it says %q", text)
	}
	if _, err := c.Events(t.Context()); !errors.As(err, &cut) {
		t.Errorf("events: %v, want a CutOff", err)
	}
	if _, err := c.SetFailover(t.Context(), false); err == nil || !strings.HasPrefix(err.Error(), "nothing was changed: h1 HAS NO MAJORITY") {
		t.Errorf("an order: %v", err)
	}
	if done, err := c.Resume(t.Context()); err == nil { // the member cannot know whether the cluster is paused
		t.Errorf("resume: %q", done)
	}
	if _, err := c.Kill(t.Context(), "", 9); err == nil || !strings.HasPrefix(err.Error(), "session 9 is not on h1, which cannot query the other members: h1 HAS NO MAJORITY") {
		t.Errorf("kill: %v", err)
	}
}

// TestCutOffNamesAwaitedSite checks that the long wait of a booted host is not described as failover.start_wait.
func TestCutOffNamesAwaitedSite(t *testing.T) {
	d := Deps{
		Member: "h1", Cluster: clustertest.NewLog(cluster.State{Epoch: 1}), LeaseEnd: func() time.Time { return time.Time{} },
		Watchdog: func() WatchdogStatus {
			return WatchdogStatus{Awaited: []string{"h3"}, AwaitedSite: "west", TakeoverOn: "h2"}
		},
	}
	got := d.cutOff().Error()
	for _, want := range []string{"24 hours for the site west", "If west is off", "pgproxy takeover on h2."} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want a text with %q", got, want)
		}
	}
}

// TestNoTakeoverWhileMajorityResponds checks the advice of the member h1 of four voters, which has no lease.
func TestNoTakeoverWhileMajorityResponds(t *testing.T) {
	const takeover = "run pgproxy takeover on h2."
	for _, tt := range []struct {
		name, up string
		awaited  []string
		empty    []string
		want     string
	}{
		{name: "a majority", up: "h2 h4", want: "a response from h2 and h4, so a majority"},
		{name: "a majority that starts", up: "h2 h4", awaited: []string{"h3"}, want: "continues after that wait"},
		{name: "a majority with a lost data_dir", up: "h2 h4", empty: []string{"h4"}, want: takeover},
		{name: "half", up: "h2", want: takeover},
		{name: "half that starts", up: "h2", awaited: []string{"h3"}, want: takeover},
		{name: "two links to one member", up: "h2 h2", want: takeover},
		{name: "members without a vote", up: "h2 joining listed", want: takeover},
	} {
		status := WatchdogStatus{TakeoverOn: "h2", Awaited: tt.awaited, Empty: tt.empty, Members: []MemberStatus{
			{Name: "joining", State: stateUnknown, NoVote: true}, {Name: "listed", State: stateNotMember},
		}}
		for _, name := range []string{"h1", "h2", "h3", "h4"} {
			status.Members = append(status.Members, MemberStatus{Name: name, State: stateUnknown})
			status.Links = append(status.Links, cluster.MemberLink{To: name, State: cluster.LinkDown})
		}
		for name := range strings.FieldsSeq(tt.up) {
			status.Links = append(status.Links, cluster.MemberLink{To: name, State: cluster.LinkUp})
		}
		d := Deps{
			Member: "h1", Cluster: clustertest.NewLog(cluster.State{Epoch: 1}), LeaseEnd: func() time.Time { return time.Time{} },
			Watchdog: func() WatchdogStatus { return status },
		}
		cut := d.cutOff()
		advisesTakeover := strings.Contains(cut.Error(), "takeover") || cut.TakeoverOn != ""
		if !strings.Contains(cut.Error(), tt.want) || advisesTakeover != (tt.want == takeover) {
			t.Errorf("%s: got %q with TakeoverOn %q, want only the advice %q", tt.name, cut, cut.TakeoverOn, tt.want)
		}
	}
}
