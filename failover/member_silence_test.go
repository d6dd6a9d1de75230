package failover

import (
	"math"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// TestSilenceIsMeasuredInLeases checks that a longer lease lets a member be silent for longer before it
// counts as unreachable.
func TestSilenceIsMeasuredInLeases(t *testing.T) {
	for _, tt := range []struct {
		lease, silent time.Duration
		want          bool
	}{
		{time.Second, 600 * time.Millisecond, true},
		{time.Second, 800 * time.Millisecond, false},
		{10 * time.Second, 2500 * time.Millisecond, true},
		{10 * time.Second, 8 * time.Second, false},
		{200 * time.Millisecond, 600 * time.Millisecond, true},
	} {
		in := Input{
			Now: testStart, Since: testStart.Add(-time.Minute), Lease: tt.lease, State: new(cluster.State),
			Reports: map[string]cluster.Reported{"m2": {At: testStart.Add(-tt.silent)}},
		}
		if got := in.present("m2"); got != tt.want {
			t.Errorf("lease %v, silent for %v: there is %v", tt.lease, tt.silent, got)
		}
	}
}

// TestProbeCountsUntilTheNextReport checks that a healthy member's probe does not expire between two reports,
// even if the next probe took all its time and just missed a report.
func TestProbeCountsUntilTheNextReport(t *testing.T) {
	state := newState(t, "h1")
	b := &state.Backends[0]
	for _, lease := range []time.Duration{200 * time.Millisecond, time.Second, 4 * time.Second, time.Minute} {
		for _, timeout := range []time.Duration{100 * time.Millisecond, time.Second} {
			report := cluster.Reported{At: testStart.Add(-timing.New(timing.Settings{Lease: lease}).ReportInterval())}
			report.Probes = []cluster.ProbeResult{{Backend: b.Name, Address: b.Address, Age: time.Second + timeout}}
			p := pass{in: Input{
				Now: testStart, State: &state, Lease: lease, Interval: time.Second, Timeout: timeout,
				Voters: []string{"m1"}, Reports: map[string]cluster.Reported{"m1": report},
			}}
			if got := len(p.memberProbes(b)); got != 1 {
				t.Errorf("lease %v, health.timeout %v: got %d probes, want 1", lease, timeout, got)
			}
		}
	}
}

// TestLooksAgainWhenAMemberIsSilent checks that the leader of a healthy cluster decides again exactly when
// the first member would count as unreachable.
func TestLooksAgainWhenAMemberIsSilent(t *testing.T) {
	state := newState(t, "h1", "h2")
	seen := []cluster.Observation{is("h1", cluster.RolePrimary, 1), is("h2", cluster.RoleStandby, 1)}
	for i := range seen {
		seen[i].Address = seen[i].Backend
	}
	voters := []string{"m1", "m2", "m3"}
	reports := func(at time.Time) map[string]cluster.Reported {
		all := make(map[string]cluster.Reported)
		for _, m := range voters {
			all[m] = reportOf(at, math.MaxUint64, seen)["m1"]
		}
		return all
	}
	in := Input{
		Now: testStart, Since: testStart.Add(-time.Minute), Self: "m1", State: &state, Voters: voters, Reports: reports(testStart),
		Interval: time.Second, Timeout: time.Second, Lease: time.Second, StartWait: time.Minute,
	}
	state = applyAll(t, state, Decide(in).Commands)
	for i := range state.Backends {
		state.Backends[i].Agent = voters[i]
	}
	goneAfter := in.timers().Absent()
	if got := in.recheckAfter(Decide(in)); got != goneAfter {
		t.Fatalf("with all there it looks again after %v, want %v; %+v", got, goneAfter, Decide(in))
	}
	silent := in.Reports["m1"]
	for _, tt := range []struct {
		after time.Duration
		asked bool
		want  time.Duration
	}{
		{500 * time.Millisecond, false, 200 * time.Millisecond},
		{goneAfter - 1, false, 1},
		{goneAfter, true, tick},
	} {
		in.Now = testStart.Add(tt.after)
		in.Reports = reports(in.Now)
		in.Reports["m1"] = silent
		d := Decide(in)
		if got := in.recheckAfter(d); len(d.Probe) > 0 != tt.asked || got != tt.want {
			t.Errorf("%v after its last report: asks for %v, looks again after %v, want %v", tt.after, d.Probe, got, tt.want)
		}
	}
	state.Backends[1].Status = cluster.StatusDetached
	in.Reports = reports(in.Now)
	if got := in.recheckAfter(Decide(in)); got != tick {
		t.Errorf("with a detached backend it looks again after %v", got)
	}
}
