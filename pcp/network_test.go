package pcp

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
)

// reportingDeps returns the member h1 of a cluster without servers.
func reportingDeps(reports cluster.Reports, membership WatchdogStatus) *Deps {
	return &Deps{
		Member: "h1", Cluster: clustertest.NewLog(cluster.State{}),
		Reports:      func(context.Context) (map[string]cluster.Reported, error) { return reports, nil },
		Watchdog:     func() WatchdogStatus { return membership },
		LeaseEnd:     func() time.Time { return time.Now().Add(time.Hour) },
		Observations: func() map[string]cluster.Observation { return nil },
	}
}

// TestNetworkProblems checks which faults of links and interfaces are problems, and that the status port shows
// the same ones.
func TestNetworkProblems(t *testing.T) {
	down := func(to, address string, d time.Duration) cluster.MemberLink {
		return cluster.MemberLink{To: to, Address: address, State: cluster.LinkDown, For: d, Why: "no response"}
	}
	reports := cluster.Reports{}
	for _, r := range []cluster.Report{
		{Member: "h1", Up: time.Hour},
		{
			Member: "h2", Up: time.Hour,
			MemberLinks: []cluster.MemberLink{
				down("h1", "a:1", time.Minute), down("h1", "b:1", time.Minute), down("h1", "brief:1", time.Second),
				down("lost", "c:1", time.Minute), down("new", "d:1", time.Minute),
				{To: "h1", Address: "e:1", State: cluster.LinkUnused},
			},
			Interfaces: []cluster.InterfaceFault{{Interface: "eth0", Gateways: "10.0.0.1", For: time.Minute}, {Interface: "eth2", For: time.Second}},
		},
		{Member: "lost", Up: time.Hour, MemberLinks: []cluster.MemberLink{down("h1", "a:1", time.Minute)}},
		{Member: "new", Up: time.Second},
	} {
		reports[r.Member] = cluster.Reported{Report: r, At: time.Now()}
	}
	d := reportingDeps(reports, WatchdogStatus{
		Members: []MemberStatus{{Name: "h1", State: "leader"}, {Name: "h2", State: "follower"}, {Name: "lost", State: "lost"}, {Name: "new", State: "follower"}},
		Links:   []cluster.MemberLink{{To: "h2", Address: "f:1", State: cluster.LinkUp}},

		Interfaces: []cluster.InterfaceFault{{Interface: "eth1", For: time.Minute}},
	})
	want := []string{
		"gateway_unreachable h2: there is no response from the gateway 10.0.0.1 on eth0; check that network",
		"link_down h2: it cannot reach h1 at a:1 (no response), h1 at b:1 (no response); check that network",
		"no_carrier h1: there is no carrier on eth1; check the cable and the switch port",
	}
	for _, d := range []Deps{*d, d.Public()} {
		w := d.Status(t.Context()).Watchdog
		var got []string
		for _, p := range w.Problems {
			got = append(got, p.Kind+" "+p.Member+": "+p.Text)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
		if m := w.Members; len(m[0].Links) != 1 || len(m[1].Links) != 6 || m[2].Links != nil {
			t.Errorf("links: %+v", m)
		}
	}
}

// The metrics and the status page use the public status, which must show the problem but not the agent's output.
func TestTwoHostsFaultIsPublicWithoutItsText(t *testing.T) {
	report := cluster.Report{Member: "h1", TwoHostsFault: "/usr/sbin/fence_ipmilan for h2: exit status 1: hunter2"}
	d := reportingDeps(cluster.Reports{"h1": {Report: report, At: time.Now()}}, WatchdogStatus{}).Public()
	got := d.Status(t.Context()).Watchdog.Problems
	if len(got) != 1 || got[0].Kind != "two_hosts_unready" || strings.Contains(got[0].Text, "hunter2") {
		t.Errorf("got %+v", got)
	}
}
