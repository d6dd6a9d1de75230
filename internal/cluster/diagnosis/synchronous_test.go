package diagnosis

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestSynchronousNotInEffect(t *testing.T) {
	primary := func(s *Snapshot) *cluster.Local { return s.Reports["m1"].Local }
	for _, c := range []struct {
		name   string
		change func(*Snapshot)
		want   string // part of the text, or "" for no finding
	}{
		{"a standby is up", func(*Snapshot) {}, "no standby has caught up"},
		{"it has caught up", func(s *Snapshot) { primary(s).CaughtUp = []string{"h2"} }, "files differ"},
		{"the key is off", func(s *Snapshot) { s.AutoSync = false }, ""},
		{"a member may run 1.5.0", func(s *Snapshot) { s.State.Format = cluster.Release150 }, ""},
		{"the standby is being copied", func(s *Snapshot) { s.State.Backends[1].Status = cluster.StatusWaiting }, ""},
		{"the standby's agent does not report", func(s *Snapshot) { delete(s.Reports, "m2") }, ""},
		{"the primary's agent does not report", func(s *Snapshot) { delete(s.Reports, "m1") }, ""},
		{"the standby is delayed", func(s *Snapshot) { s.Reports["m2"].Local.Delayed = true }, "no standby has caught up"},
		{"commits would wait for that delay", func(s *Snapshot) { s.Reports["m2"].Local.Delayed, primary(s).RemoteApply = true, true }, ""},
		{"only an excluded standby is up", func(s *Snapshot) {
			s.State.Backends[1].Preference.Async = true
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: "h3", Agent: "m3"})
		}, ""},
		{"the primary has its own list", func(s *Snapshot) { primary(s).OwnSyncNames = true }, ""},
		{"on would drop a receiver", func(s *Snapshot) {
			s.Synchronous, s.AutoSync, primary(s).OwnSyncNames, primary(s).SyncReceivers = true, false, true, []string{"barman"}
		}, "lists a receiver"},
	} {
		s := &Snapshot{AutoSync: true, Reports: cluster.Reports{}, State: &cluster.State{Format: cluster.Release160, Primary: "h1", Timeline: 1, SystemID: 7}}
		for n, server := range map[string]cluster.ServerState{"1": cluster.ServerPrimary, "2": cluster.ServerStandby} {
			s.Reports["m"+n] = cluster.Reported{Report: cluster.Report{Local: &cluster.Local{Backend: "h" + n, Server: server, Timeline: 1, SystemID: 7}}}
		}
		s.State.Backends = []cluster.Backend{{Name: "h1", Agent: "m1", Status: cluster.StatusUp}, {Name: "h2", Agent: "m2", Status: cluster.StatusUp}}
		c.change(s)
		if got := synchronous(s); (len(got) == 0) != (c.want == "") || len(got) > 0 && !strings.Contains(got[0].Text, c.want) {
			t.Errorf("%s: the findings are %+v, want %q", c.name, got, c.want)
		}
	}
}
