package patroni

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

var (
	testStart     = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)
	defaultTimers = timers{TTL: 30 * time.Second, LoopWait: 10 * time.Second, RetryTimeout: 10 * time.Second}
	errTimeout    = errors.New("no response in time")
)

// TestLeaseEndsBeforeKey polls a model of Patroni's leader. Its loop stops renewing the key at one time, and
// its API falls silent at another. The lease must hold while the leader is healthy, and must never outlast the
// key.
func TestLeaseEndsBeforeKey(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string, least, most time.Duration) time.Duration {
			return time.Duration(rapid.Int64Range(least.Milliseconds(), most.Milliseconds()).Draw(t, name)) * time.Millisecond
		}
		var tm timers
		tm.LoopWait, tm.RetryTimeout = draw("loop_wait", time.Second, 15*time.Second).Truncate(time.Second), draw("retry_timeout", 3*time.Second, 15*time.Second).Truncate(time.Second)
		tm.TTL = tm.LoopWait + 2*tm.RetryTimeout + draw("spare", 0, 20*time.Second).Truncate(time.Second) // Patroni's own rule
		firstRun := testStart.Add(-draw("phase", 0, tm.LoopWait))
		fault := rapid.SampledFrom([]string{"frozen", "cut from the store", "loop hangs"}).Draw(t, "fault")
		fails := testStart.Add(draw("fails", 0, 4*tm.LoopWait))
		if fault == "loop hangs" {
			fails = fails.Add(tm.LoopWait) // the age of the key is unknown until a run of the loop has been seen
		}
		lastRun := firstRun.Add(fails.Sub(firstRun) / tm.LoopWait * tm.LoopWait)
		expires := lastRun.Add(tm.TTL)

		// claimsUntil is when the API stops responding with 200.
		claimsUntil, silent := fails, fails
		switch fault {
		case "cut from the store":
			claimsUntil = lastRun.Add(tm.LoopWait + tm.RetryTimeout)
			silent = fails.Add(draw("silent", 0, 2*tm.TTL))
		case "loop hangs":
			claimsUntil = expires
			silent = fails.Add(draw("silent", 0, 2*tm.TTL))
		}

		s := &server{}
		k := knowledge{stored: stored{Timers: tm}, servers: map[string]*server{"h1": s}}
		for now := testStart; now.Before(expires.Add(tm.TTL)); {
			answered := now.Add(draw("delay", 0, 200*time.Millisecond))
			run := firstRun.Add(answered.Sub(firstRun) / tm.LoopWait * tm.LoopWait)
			if run.After(lastRun) {
				run = lastRun
			}
			var err error
			if !answered.Before(silent) {
				err = errTimeout
			}
			k.hear(s, suspend.Instant{Time: now}, status{Leader: answered.Before(claimsUntil), Role: "master", LastSeen: run.Unix()}, err)
			until := k.leases(answered)["h1"].until
			if until.After(expires) {
				t.Fatalf("at %v, the lease lasts %v longer than the key", now.Sub(testStart), until.Sub(expires))
			}
			now = now.Add(k.pollInterval())
			if answered.Before(fails) && !until.After(now.Add(k.requestTimeout())) {
				t.Fatalf("at %v, the lease on a healthy leader ends before the next response is due", now.Sub(testStart))
			}
		}
	})
}

func TestLeases(t *testing.T) {
	responses := map[string]status{
		"leader":         {Leader: true, Role: "master"},
		"primary":        {Role: "primary"},
		"replica":        {Role: "replica"},
		"paused-leader":  {Leader: true, Role: "master", Paused: true},
		"paused-primary": {Role: "master", Paused: true},
		"paused":         {Role: "replica", Paused: true},
		"foreign":        {Leader: true, Role: "master", Patroni: struct{ Scope, Name, Version string }{Scope: "other"}},
	}
	failures := map[string]error{"refused": syscall.ECONNREFUSED, "silent": errTimeout}
	for _, test := range []struct {
		name    string
		rounds  []string // what h1, h2 and h3 respond, once per second
		repeat  int      // additional seconds with the last responses
		want    string
		trouble string
	}{
		{"healthy", []string{"leader replica replica"}, 60, "h1", ""},
		{"brief silence", []string{"leader replica replica", "silent replica replica"}, 6, "h1", "the Patroni of h1"},
		{"long silence", []string{"leader replica replica", "silent replica replica"}, 7, "", "no backend is known"},
		{"demoted", []string{"leader replica replica", "primary replica replica"}, 0, "", "no backend is known"},
		{"replaced while silent", []string{"leader replica replica", "silent leader replica"}, 0, "h2", "the Patroni of h1"},
		{"two leaders", []string{"leader leader replica"}, 0, "", "h1 and h2 each claim"},
		{"another cluster", []string{"replica foreign replica"}, 0, "", `belongs to the Patroni cluster "other"`},
		{"paused", []string{"paused-leader paused paused"}, 60, "h1", ""},
		{"paused, leader's Patroni stopped", []string{"paused-leader paused paused", "refused paused paused"}, 60, "h1", ""},
		{"paused, key expired", []string{"paused-primary paused paused"}, 0, "h1", ""},
		{"paused, all stopped", []string{"paused-leader paused paused", "refused refused refused"}, 60, "h1 h2 h3", ""},
		{"paused, one request fails", []string{"refused refused paused", "refused refused silent"}, 0, "h1 h2 h3", "the Patroni of h3"},
		{"resumed, then silent", []string{"refused refused paused", "refused refused replica", "refused refused silent"}, 0, "", "the Patroni of h3"},
		{"paused, then cut off", []string{"paused-leader paused paused", "silent silent silent"}, 7, "", "the Patroni of h1"},
		{"resumed", []string{"refused paused paused", "refused replica paused"}, 0, "", "the Patroni of h1"},
		{"all stopped without a pause", []string{"leader replica replica", "refused refused refused"}, 7, "", "the Patroni of h1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			k := knowledge{stored: stored{Scope: "lab", Timers: defaultTimers}, servers: map[string]*server{"h1": {}, "h2": {}, "h3": {}}}
			now := testStart
			for _, round := range append(test.rounds, slices.Repeat(test.rounds[len(test.rounds)-1:], test.repeat)...) {
				now = now.Add(time.Second)
				for i, word := range strings.Fields(round) {
					got := responses[word]
					if got.Patroni.Scope == "" {
						got.Patroni.Scope = "lab"
					}
					k.hear(k.servers[[]string{"h1", "h2", "h3"}[i]], suspend.Instant{Time: now}, got, failures[word])
				}
			}
			if got := strings.Join(slices.Sorted(maps.Keys(k.leases(now))), " "); got != test.want {
				t.Errorf("leases on %q, want %q", got, test.want)
			}
			if got := strings.Join(k.troubles(now), "; "); !strings.Contains(got, test.trouble) || test.trouble == "" && got != "" {
				t.Errorf("the trouble is %q, want %q", got, test.trouble)
			}
		})
	}
}

// TestRaisedTTL checks that a higher ttl lengthens no lease while the key may still have the old one.
func TestRaisedTTL(t *testing.T) {
	k := knowledge{stored: stored{Timers: defaultTimers}}
	raised := timers{TTL: 5 * time.Minute, LoopWait: 10 * time.Second, RetryTimeout: 10 * time.Second}
	k.setTimers(raised, testStart)
	if got := k.timersAt(testStart.Add(29 * time.Second)); got != defaultTimers {
		t.Errorf("just after the change, the timers are %+v", got)
	}
	if got := k.timersAt(testStart.Add(30 * time.Second)); got != raised {
		t.Errorf("after the old ttl, the timers are %+v", got)
	}
	if k.setTimers(defaultTimers, testStart.Add(time.Minute)); k.timersAt(testStart.Add(time.Minute)) != defaultTimers {
		t.Error("a lower ttl does not apply immediately")
	}
}
