package timing

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

const ms = time.Millisecond

// TestDefaults compares every duration without a tolerance with its value in the manual and in released versions, whose members must
// work next to this one.
func TestDefaults(t *testing.T) {
	timers := New(Settings{ProbeInterval: time.Second, ProbeTimeout: time.Second, HungAfter: 3 * time.Second, DiskWait: 10 * time.Second, FenceAfter: 10 * time.Second})
	got := map[string]time.Duration{
		"FirstReport(false)": timers.FirstReport(false), "FirstReport(true)": timers.FirstReport(true),
		"HostLost(false)": timers.HostLost(false), "HostLost(true)": timers.HostLost(true),
		"HostFrozen after 59 s": timers.AfterPromotion(59 * time.Second).HostFrozen(), "HostFrozen after 60 s": timers.AfterPromotion(time.Minute).HostFrozen(),
	}
	for method, value := range reflect.ValueOf(timers).Methods() {
		if duration, ok := reflect.TypeAssert[func() time.Duration](value); ok {
			got[method.Name] = duration()
		}
	}
	wantMillis := map[string]int64{
		"Heartbeat": 200, "LeaderLease": 200, "LeaderWrite": 2000, "Election": 600, "ElectionWait": 2000, "LeaderSearch": 3000, "CatchUpWait": 2000,
		"Lease": 1000, "ReportInterval": 250, "Call": 500, "NestedCall": 333, "Confirmation": 1000, "MaxRoundTrip": 100, "FenceAfter": 10000,
		"Absent": 700, "FirstReport(false)": 150, "FirstReport(true)": 700, "FirstAgentReport": 700, "FirstPrimaryReport": 300,
		"FirstPrimaryProbe": 2000, "FirstHandover": 2000, "Rejoin": 3000, "ProcessEnded": 500, "RequestGap": 666, "Disconnected": 1000,
		"Stranded": 1000, "Replaceable": 2000, "AgentGone": 3000, "SynchronousMemberGone": 5000, "PartnerSilence": 2000, "Probation": 15000,
		"ProbeExpiry": 3500, "ProbeDispute": 2000, "StopReport": 300, "PathLost": 700, "HostLost(false)": 2000, "HostLost(true)": 1000,
		"HungAfter": 3000, "HostFrozen": 4000, "HostFrozen after 59 s": 10000, "HostFrozen after 60 s": 4000, "HungWithoutAgent": 30000,
		"DiskWait": 10000, "StandbyDisconnected": 1000, "StandbyConnect": 3000, "StandbyUnreached": 3000,
		"GiveUp": 0, "NoMajority": 2000, "DiskStall": 10000, "DiskHangs": 10000, "FenceAfterOfPair": 10000, "SiteCut": 5000,
		"Blocked": 8000, "BlockageJudged": 11000, "Resigned": 3000,
	}
	for name, d := range got {
		if d.Milliseconds() != wantMillis[name] {
			t.Errorf("%s = %v, want %d ms", name, d, wantMillis[name])
		}
	}
	if len(got) != len(wantMillis) {
		t.Errorf("got %d durations, want %d", len(got), len(wantMillis))
	}
}

// TestRelations checks the relations on which the components rely, for all values that the keys may have.
func TestRelations(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string, least, most time.Duration) time.Duration {
			return time.Duration(rapid.Int64Range(least.Milliseconds(), most.Milliseconds()).Draw(t, name)) * ms
		}
		keys := map[string]time.Duration{}
		for _, r := range (Timers{}).Ranges() {
			keys[r.Key] = draw(r.Key, r.Min, r.Max)
		}
		s := Settings{
			Heartbeat: keys["heartbeat"], Lease: keys["lease"], FenceAfter: draw("fence_after", time.Second, time.Hour),
			ProbeInterval: draw("interval", 10*ms, time.Hour), ProbeTimeout: draw("timeout", 10*ms, time.Hour),
		}
		s.Tolerance, s.DiskWait = draw("tolerance", 0, MaxTolerance), draw("disk_wait", 0, time.Hour)
		c := New(s)
		leader := New(Settings{Lease: draw("the leader's lease", 200*ms, MaxLease)})
		roundTrip := draw("round trip", 0, time.Second)
		for _, r := range []struct {
			rule            string
			shorter, longer time.Duration
		}{
			{"a failed lease request can be repeated in time", c.ReportInterval() + c.Call() + 2*c.MaxRoundTrip(), c.Lease()},
			{"a lease request can open a connection", 4 * c.MaxRoundTrip(), c.Call()},
			{"a nested call ends before its caller gives up", c.NestedCall() + c.MaxRoundTrip(), c.Call()},
			{"one lost report makes no member absent", 2 * c.UnderLeader(leader.Lease()).ReportInterval(), leader.Absent()},
			{"one lost report leaves no stale report", 2 * c.ReportInterval(), StaleReport},
			{"one lost report ends no synchronous role", 2 * c.ReportInterval(), c.SynchronousMemberGone()},
			{"one lost report restarts no probation", 2 * c.ReportInterval(), c.RequestGap()},
			{"a running process does not count as ended", 2 * c.ReportInterval(), c.ProcessEnded()},
			{"a member at another site can connect to a new leader", 4 * c.MaxRoundTrip(), c.FirstReport(true)},
			{"a probe counts until the next one is reported", s.ProbeInterval + s.ProbeTimeout + c.ReportInterval(), c.ProbeExpiry()},
			{"a confirmation outlasts no lease (S3)", c.Confirmation(), c.Lease()},
			{"a member continues alone only after its partner's lease (S12)", c.Lease(), c.PartnerSilence()},
			{"no connection outlives a demotion (S7)", c.GiveUp(), c.FenceAfter()},
			{"the tolerance leaves a takeover its time before the demotion (S12)", s.FenceAfter - c.PartnerSilence(), c.FenceAfterOfPair() - c.Tolerating(c.PartnerSilence())},
			{"a tolerated pause is no evidence against a host", s.Tolerance, min(c.HostLost(true), c.HostFrozen(), c.DiskHangs(), c.DiskStall())},
			{"a stall below disk_wait ends no member", s.DiskWait, c.DiskStall()},
			{"a tolerated silence turns no client away", c.GiveUp(), c.SiteCut()},
			{"a member gives up before its own connections time out", c.GiveUp(), LongestStall},
			{"only a disconnected member is replaced", c.Disconnected(), c.Replaceable()},
			{"a command that has found a leader has time left", c.LeaderSearch() + time.Second, CommandTimeout},
			{"the timers for a round trip allow it", roundTrip, c.ForRoundTrip(roundTrip).MaxRoundTrip()},
		} {
			if r.shorter > r.longer {
				t.Errorf("%s: got %v, want at most %v", r.rule, r.shorter, r.longer)
			}
		}
		if err := c.Check(); err != nil {
			_, advised, _ := strings.Cut(err.Error(), "set watchdog.lease to at least ")
			if s.Lease, err = time.ParseDuration(advised); err != nil || s.Lease > MaxLease || New(s).Check() != nil {
				t.Errorf("with the advised lease %q: Check() = %v, want a valid lease and no error", advised, New(s).Check())
			}
		}
	})
}

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		heartbeat, lease time.Duration
		want             string
	}{
		{0, 0, ""},
		{8 * time.Second, 40 * time.Second, ""},
		{time.Second, 0, "which interrupts the sessions on the primary; set watchdog.lease to at least 5s"},
		{8 * time.Second, 12 * time.Second, "lets its agent demote it; set watchdog.lease to at least 40s"},
	} {
		err := New(Settings{Heartbeat: c.heartbeat, Lease: c.lease, FenceAfter: 10 * time.Second}).Check()
		if (err == nil) != (c.want == "") || err != nil && !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("heartbeat %v, lease %v: Check() = %v, want %q", c.heartbeat, c.lease, err, c.want)
		}
	}
}
