package diagnosis

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestNeverReached(t *testing.T) {
	const address = "10.0.0.9/24"
	for _, c := range []struct {
		name   string
		change func(holder, other *cluster.Report)
		want   string
	}{
		{"no holder was reached", func(_, _ *cluster.Report) {}, "address_unconfirmed"},
		{"the previous holder was reached", func(h, _ *cluster.Report) { h.OnceReached = []string{address} }, "address_unavailable"},
		{"a client came before the move", func(h, _ *cluster.Report) { h.Outcome = &cluster.Outcome{Served: time.Hour} }, "address_unconfirmed"},
		{"a client came after it", func(h, _ *cluster.Report) { h.Outcome = &cluster.Outcome{Served: 30 * time.Second} }, ""},
		{"the address is for replication", func(h, _ *cluster.Report) { h.Links[0].Replication = true }, ""},
		{"the attempts have just begun", func(_, o *cluster.Report) { o.NeverReached[0].For = time.Second }, ""},
		{"the member connects", func(_, o *cluster.Report) { o.NeverReached = nil }, ""},
	} {
		holder := cluster.Report{Links: []cluster.Link{{Address: address, Held: true}}}
		other := cluster.Report{NeverReached: []cluster.Unreached{{Address: address, Holder: "h2", For: time.Minute}}}
		c.change(&holder, &other)
		got := ""
		for _, f := range addresses(&Snapshot{
			Now: testStart, Reports: cluster.Reports{"h1": {At: testStart, Report: other}, "h2": {At: testStart, Report: holder}},
			State: &cluster.State{Addresses: []cluster.Address{{Address: address, Holder: "h2", Since: testStart.Add(-time.Minute)}}},
		}) {
			got += f.Kind
		}
		if got != c.want {
			t.Errorf("%s: the finding is %q, want %q", c.name, got, c.want)
		}
	}
}
