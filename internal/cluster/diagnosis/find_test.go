package diagnosis

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

var testStart = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

func apply(t *testing.T, s *cluster.State, c cluster.Command) {
	t.Helper()
	next, err := cluster.Apply(*s, c)
	if err != nil {
		t.Fatal(err)
	}
	*s = next
}

// TestReminders checks that a pause, a detach and "failover off" are notes at first, and become problems when
// they may have been forgotten.
func TestReminders(t *testing.T) {
	at := testStart
	s := &cluster.State{Format: cluster.Format}
	for _, c := range []cluster.Command{
		{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "h1"}, {Name: "h2"}}},
		{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusUp},
		{Kind: cluster.KindTrouble, Backend: "h1", Problem: cluster.ProblemDiskFilling, Reason: "/data"},
		{Kind: cluster.KindDetach, Backend: "h2"},
		{Kind: cluster.KindSetFailover, Off: true},
		{Kind: cluster.KindPause},
	} {
		at = at.Add(time.Minute)
		c.At = at
		apply(t, s, c)
	}
	for after, want := range map[time.Duration][]string{
		0:             {"disk_filling h1 3m0s false", "detached h2 4m0s true", "failover_off  5m0s true", "paused  6m0s true"},
		2 * time.Hour: {"disk_filling h1 3m0s false", "detached h2 4m0s false", "failover_off  5m0s false", "paused  6m0s false"},
	} {
		var got []string
		for _, f := range Recorded(s, at.Add(after)) {
			got = append(got, fmt.Sprintf("%s %s %v %t", f.Kind, f.Backend, f.Since.Sub(testStart), f.Note))
		}
		if !slices.Equal(got, want) {
			t.Errorf("after %v: got %q, want %q", after, got, want)
		}
	}
}

// TestExpectedDuration checks that an operator can set and extend the expected duration of a pause or a detach.
func TestExpectedDuration(t *testing.T) {
	at := testStart
	s := &cluster.State{Format: cluster.Format, Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Status: cluster.StatusUp}, {Name: "h2", Status: cluster.StatusUp}}}
	for _, duration := range []time.Duration{3 * time.Hour, 5 * time.Hour} {
		end := at.Add(duration)
		apply(t, s, cluster.Command{Kind: cluster.KindPause, At: at, Until: end})
		apply(t, s, cluster.Command{Kind: cluster.KindDetach, Backend: "h2", At: at, Until: end})
		for now, note := range map[time.Time]bool{end.Add(-time.Second): true, end: false} {
			got := Recorded(s, now)
			if len(got) != 2 || slices.ContainsFunc(got, func(f Finding) bool { return f.Note != note || !f.Since.Equal(testStart) }) {
				t.Errorf("at %v: got %+v, want two findings since %v with Note %t", now, got, testStart, note)
			}
		}
		at = at.Add(time.Hour)
	}
}

// TestRules checks the texts of the rules, and the conditions that suppress a finding. TestEveryKindInEveryOutput in
// package member provokes each kind once.
func TestRules(t *testing.T) {
	const hidden = " " + public.Hidden
	now := testStart.Add(time.Hour)
	down := func(s *Snapshot) {
		s.State.Backends[1].Status = cluster.StatusDown
		s.State.Events = []cluster.Event{{Kind: cluster.EventNodeDown, Backend: "h2", Reason: "not seen by h1: alice"}}
	}
	agent := func(s *Snapshot, l cluster.Local) {
		l.Backend = "h2"
		s.Reports["h2"] = cluster.Reported{At: now, Report: cluster.Report{Local: &l}}
	}
	takeover := func(s *Snapshot, age time.Duration) {
		s.State.Backends[1].Status = cluster.StatusWaiting
		s.State.Operation = &cluster.Operation{Kind: cluster.Failover, Old: "h1", Candidate: "h2", Began: now.Add(-age)}
		agent(s, cluster.Local{Disk: &cluster.LocalDisk{Trouble: "alice"}})
	}
	for name, tt := range map[string]struct {
		change func(*Snapshot)
		want   []string // for each finding: its kind and subject, its text, and its public text if that differs
	}{
		"healthy": {func(*Snapshot) {}, nil},
		"down":    {down, []string{"node_down h2", "the server is down: not seen by h1: alice", "the server is down: not seen by h1" + hidden}},
		"down, event forgotten": {func(s *Snapshot) {
			s.State.Backends[1].Status = cluster.StatusDown
			s.Observations["h2"] = cluster.Observation{At: now, Err: errors.New("alice")}
		}, []string{"node_down h2", "the server is down: alice", "the server is down: its health check fails" + hidden}},
		"down, but responds": {func(s *Snapshot) {
			down(s)
			s.Observations["h2"] = cluster.Observation{At: now, Alive: true, Ready: true, Role: cluster.RoleStandby}
		}, []string{"node_down h2", "the server is running again, but does not stream from h1"}},
		"down, streams on an old timeline": {func(s *Snapshot) {
			down(s)
			s.State.Timeline = 3
			s.Observations["h2"] = cluster.Observation{At: now, Alive: true, Ready: true, Role: cluster.RoleStandby, Streaming: true, Timeline: 2}
		}, []string{"node_down h2", "the server is running again, but does not stream from h1"}},
		"down, but streams": {func(s *Snapshot) {
			down(s)
			s.State.Timeline, s.State.Events[0].Reason = 3, ""
			s.State.Events[0].Cause = &cause.Cause{Code: cause.NoNewConnections, Members: []string{"h1", "h3"}}
			s.Observations["h2"] = cluster.Observation{At: now, Alive: true, Ready: true, Role: cluster.RoleStandby, Streaming: true, Timeline: 3}
		}, []string{"node_down h2", "blocked: it is running, but h1, h3 cannot open a new connection to it"}},
		"down, rewinding": {func(s *Snapshot) { down(s); agent(s, cluster.Local{Task: "rewind"}) }, nil},
		"down, starting":  {func(s *Snapshot) { down(s); agent(s, cluster.Local{Server: cluster.ServerStarting}) }, nil},
		"down, explained": {func(s *Snapshot) {
			down(s)
			s.State.Problems = []cluster.Problem{{Kind: cluster.ProblemRecoveryWaits, Backend: "h2", Detail: "alice"}}
		}, []string{
			"recovery_waits h2", "the rebuild of the server is not making progress: alice", "the rebuild of the server is not making progress:" + hidden,
		}},
		"no majority": {func(s *Snapshot) {
			down(s)
			s.CutOff, s.Members[1].Lost, s.State.Backends[0].Role = true, true, cluster.RoleUnknown
		}, nil},
		"taking over a disk": {func(s *Snapshot) { takeover(s, time.Second) }, nil},
		"taking over a disk for too long": {func(s *Snapshot) { takeover(s, 2*operationGrace) }, []string{
			"operation_late ", "the failover is taking longer than expected; see pgproxy events",
			"agent h2", "alice", "its agent reports an error" + hidden,
		}},
		"fencing fails": {func(s *Snapshot) { s.FenceError = "alice" }, []string{"two_hosts_unready h1", "fencing has failed: alice", "fencing has failed" + hidden}},
		"a disk of two hosts has failed": {func(s *Snapshot) { s.Broken, s.Healthy = "h2", "h1" }, []string{
			"two_hosts_unready h2",
			"the cluster cannot record any change, because this member's data_dir takes no writes; repair it, or switch h2 off and run pgproxy takeover on h1",
		}},
		"certificates": {func(s *Snapshot) {
			server, ldap := cluster.CertificateFault{Backend: "h2", Rejected: true, Text: "alice"}, cluster.CertificateFault{Text: "bob"}
			s.Reports["h1"] = cluster.Reported{At: now, Report: cluster.Report{Certificates: []cluster.CertificateFault{server}}}
			s.Reports["h3"] = cluster.Reported{At: now, Report: cluster.Report{Certificates: []cluster.CertificateFault{server, ldap}}}
		}, []string{
			"certificate_rejected h2", "a certificate fails verification on h1, h3: alice", "a certificate fails verification on h1, h3" + hidden,
			"certificate_expires h3", "a certificate is about to expire: bob", "a certificate is about to expire" + hidden,
		}},
		"another lease": {func(s *Snapshot) {
			for member, lease := range map[string]string{"h1": "3s", "h2": "1s", "h3": "1s"} {
				s.Reports[member] = cluster.Reported{At: now, Report: cluster.Report{Keys: map[string]string{"watchdog.lease": lease}}}
			}
		}, []string{"keys_differ h1", "watchdog.lease is 3s on h1, but 1s on h2, h3; make the configuration files equal, and restart pgproxy where you change one"}},
	} {
		s := Snapshot{
			Now: now, Member: "h1", Members: []Member{{Name: "h1"}, {Name: "h2"}}, Reports: cluster.Reports{}, Observations: map[string]cluster.Observation{},
			State: &cluster.State{Primary: "h1", Backends: []cluster.Backend{
				{Name: "h1", Agent: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
				{Name: "h2", Agent: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
			}},
		}
		tt.change(&s)
		var got []string
		for _, f := range Find(s) {
			got = append(got, slices.Compact([]string{f.Kind + " " + f.Backend + f.Member, f.Text, f.Public})...)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
