package failover

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestDecideIsSafe runs Decide on random reachable states and random observations. It checks that Apply
// accepts every proposed command and that Decide reaches a fixed point. It also checks that Decide never
// adopts a server that is dead, belongs to another cluster, is on an older timeline, or is on the recorded
// timeline without having been its primary.
func TestDecideIsSafe(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := []string{"h1", "h2", "h3"}
		var specs []cluster.Spec
		for _, n := range names {
			specs = append(specs, cluster.Spec{Name: n, Address: n + ":5432"})
		}
		s := applyAll(t, cluster.State{}, []cluster.Command{{Kind: cluster.KindConfigure, At: testStart, Backends: specs}})
		mode := rapid.SampledFrom([]Mode{ModeManaged, ModeExternal, ModeOff}).Draw(t, "mode")
		now := testStart
		var known Known
		var learnt cluster.State
		for range 12 {
			now = now.Add(time.Duration(rapid.IntRange(1, 40).Draw(t, "seconds")) * time.Second)
			in := Input{Now: now, State: &s, Mode: mode, Retries: 1, StartWait: time.Minute, Voters: []string{"m1"}, Interval: time.Second, Timeout: time.Second}
			known = known.Learn(&learnt, &s, now)
			learnt, in.Known = s, known
			seen := map[string]cluster.Observation{}
			for _, n := range names {
				if o, ok := drawObservation(t, n); ok {
					seen[n] = o
				}
			}
			in.Reports = reportOf(now, s.Epoch, slices.Collect(maps.Values(seen)))
			before := s
			d := Decide(in)
			s = applyAll(t, s, d.Commands)
			in.Known = in.Known.Learn(&before, &s, in.Now)
			for _, c := range d.Commands {
				checkAdoption(t, in, seen[c.Backend], before, c)
			}
			works := s.Primary != "" && s.Backend(s.Primary).Status != cluster.StatusDown
			if works == (d.Waiting != "") {
				t.Fatalf("primary %q, but waiting %q", s.Primary, d.Waiting)
			}
			if again := Decide(in); len(again.Commands) > 0 {
				t.Fatalf("does not settle: %v, then %v", d.Commands, again.Commands)
			}
			for _, b := range s.Backends {
				o := seen[b.Name]
				if b.Status == cluster.StatusUp && o.Ready && o.Role == cluster.RolePrimary && b.Name != s.Primary && s.Timeline != 0 {
					t.Fatalf("false primary %s is up", b.Name)
				}
			}
		}
	})
}

func drawObservation(t *rapid.T, name string) (cluster.Observation, bool) {
	o := cluster.Observation{Backend: name, Address: name + ":5432"}
	switch rapid.SampledFrom([]string{"none", "dead", "starting", "primary", "primary", "standby", "standby"}).Draw(t, name) {
	case "none":
		return o, false
	case "dead":
		o.Failures = rapid.IntRange(1, 3).Draw(t, "failures")
		return o, true
	case "starting":
		o.Alive = true
		return o, true
	case "primary":
		o.Role = cluster.RolePrimary
	case "standby":
		o.Role = cluster.RoleStandby
	}
	o.Alive, o.Ready = true, true
	o.SystemID = rapid.SampledFrom([]uint64{7, 7, 7, 7, 8}).Draw(t, "system")
	o.Timeline = rapid.Uint32Range(1, 4).Draw(t, "timeline")
	return o, true
}

func checkAdoption(t *rapid.T, in Input, o cluster.Observation, before cluster.State, c cluster.Command) {
	if c.Kind != cluster.KindAdoptPrimary {
		return
	}
	was := before.LastPrimary()
	switch {
	case !o.Ready || o.Role != cluster.RolePrimary:
		t.Fatalf("%v: not a primary", c)
	case before.SystemID != 0 && o.SystemID != before.SystemID:
		t.Fatalf("%v: foreign", c)
	case o.Timeline < before.Timeline:
		t.Fatalf("%v: timeline went back from %d", c, before.Timeline)
	case o.Timeline == before.Timeline && was != "" && was != c.Backend:
		t.Fatalf("%v: the primary of that timeline was %s", c, was)
	case in.Mode == ModeOff && was != "" && was != c.Backend:
		t.Fatalf("%v: mode off follows nobody", c)
	}
}
