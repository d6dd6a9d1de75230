package takeover

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestStoppedServers(t *testing.T) {
	type (
		hosts  = map[string]Survivor
		probes = map[string]cluster.Observation
	)
	files := func(timeline uint32, end cluster.LSN) *cluster.WALExtent {
		return &cluster.WALExtent{Timeline: timeline, Low: end - 10, High: end}
	}
	stopped := func(timeline uint32, end cluster.LSN) Survivor {
		return Survivor{Data: Data{Stopped: true, WAL: files(timeline, end)}}
	}
	replaced := Situation{
		Member: "h2", State: &cluster.State{Epoch: 5, Primary: "h1", Timeline: 2}, Local: &cluster.Local{Server: cluster.ServerStopped, WasPrimary: true, Timeline: 1},
	}
	// h1 is the recorded primary, on timeline 2. The member's own server is stopped, and its WAL ends at 300.
	for _, c := range []struct {
		name, member  string
		on            hosts
		seen          probes
		best, refusal string
	}{
		{"all others are off", "h2", nil, nil, "h2", ""},
		{"the primary's port is closed", "h2", nil, probes{"h1": {Refused: true}}, "h1", "h1 was the last primary"},
		{"the primary hangs", "h2", hosts{"h1": {}}, nil, "h1", "start pgproxy on h1"},
		{"the primary's member is unfit", "h2", hosts{"h1": {Data: Data{Unfit: true}}}, nil, "h2", "start that server"},
		{"an unknown standby", "h1", hosts{"h2": {}}, nil, "h1", "pgproxy server start on h2"},
		{"a standby that still ran", "h2", hosts{"h3": {Data: Data{WAL: files(2, 200)}}}, nil, "h2", "cannot be read"},
		{"a standby behind", "h2", hosts{"h3": stopped(2, 200)}, nil, "h2", ""},
		{"a standby ahead", "h2", hosts{"h3": stopped(2, 400)}, nil, "h3", "h3 is stopped, and has more WAL than h2"},
		{"a running standby ahead", "h2", nil, probes{"h3": {Alive: true, Ready: true, Timeline: 2, LSN: 400}}, "h3", ""},
		{"the same last record", "h2", hosts{"h3": stopped(2, 300)}, nil, "h2", "only while both servers run"},
		{"the primary and its standby", "h1", hosts{"h2": stopped(2, 300)}, nil, "h1", ""},
		{"the primary has lost WAL", "h1", hosts{"h2": stopped(2, 400)}, nil, "h1", "has more WAL than h1; start pgproxy on h2 and take over there with --accept-loss --ignore-stopped"},
		{"a later timeline", "h1", hosts{"h2": stopped(3, 200)}, nil, "h2", "timeline 3"},
		{"a missed failover", "h1", hosts{"h2": {Data: Data{Epoch: 9, Primary: "h2", Timeline: 3, Stopped: true}}}, nil, "h2", "h2 was the last primary"},
		{"a replaced primary", "h1", hosts{"h2": {Data: Data{Epoch: 1, Primary: "h2", Timeline: 1, Stopped: true}}}, nil, "h1", ""},
		{"a replaced primary and a standby", "h2", hosts{"h3": {Data: Data{Epoch: 1, Primary: "h3", Timeline: 1, Stopped: true}}}, nil, "h2", ""},
		{"a primary that knows of its replacement", "h1", hosts{"h2": {Data: replaced.Data()}}, nil, "h1", ""},
		{"a witness", "w", hosts{"h2": stopped(2, 200), "h3": stopped(2, 300)}, nil, "h3", ""},
		{"a lone witness", "w", nil, nil, "", ""},
	} {
		s := Situation{Member: c.member, Survivors: c.on, State: &cluster.State{Epoch: 5, Primary: "h1", Timeline: 2}}
		for _, name := range []string{"h1", "h2", "h3"} {
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: name, Agent: name})
		}
		s.Local = map[string]*cluster.Local{"h1": {WALLimit: 300}, "h2": {WAL: files(2, 300)}}[c.member]
		if got := s.BestHost(c.seen); got != c.best {
			t.Errorf("%s: BestHost() = %q, want %q", c.name, got, c.best)
		}
		if _, _, got := s.CompareStopped(c.seen); !strings.Contains(got, c.refusal) || c.refusal == "" && got != "" {
			t.Errorf("%s: the refusal is %q, want %q", c.name, got, c.refusal)
		}
	}
}
