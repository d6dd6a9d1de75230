package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLoginTurns checks that the members take turns testing a login every ten seconds, and that the next
// member tries early if a login gets no response or the server is stopping.
func TestLoginTurns(t *testing.T) {
	in := Input{State: new(cluster.State), Now: testStart, Since: testStart.Add(-time.Hour), Interval: time.Second, Voters: []string{"m3", "m1", "m2"}}
	b := &cluster.Backend{Name: "h1", Agent: "m1", Status: cluster.StatusUp}
	waits := map[string]bool{}
	last, local, refused := loginTurn{}, cluster.Local{}, ""
	step := func(after time.Duration, want string) {
		t.Helper()
		in.Now = in.Now.Add(after)
		in.Reports = map[string]cluster.Reported{}
		for _, m := range []string{"m1", "m2", "m3"} {
			r := cluster.Reported{At: in.Now}
			if r.Probes = []cluster.ProbeResult{{Backend: "h1", Evidence: cluster.Evidence{}}}; waits[m] {
				r.Probes[0].Evidence.NoLogin = time.Second
			}
			r.Local, r.Probes[0].StartsOrStops = &local, m == refused
			in.Reports[m] = r
		}
		next, due := last.next(&in, b)
		if due != (want != "") || due && next.member != want {
			t.Errorf("%v after the last turn: %+v, %v, want %q", after, next, due, want)
		}
		last = next
	}
	step(0, "m1")
	step(time.Second, "m2") // m1 is on the server's own host
	waits["m2"] = true
	step(time.Second/2, "")
	step(time.Second/2, "m3")
	step(time.Second, "")
	step(9*time.Second, "m1")
	waits["m2"], local.Postmaster = false, cluster.PostmasterStopping
	step(time.Second, "m2")
	refused, local.Postmaster = "m2", cluster.PostmasterUnknown
	step(time.Second, "m3")
	step(time.Second, "")
	in.Voters = []string{"m1"}
	step(10*time.Second, "m1")
	b.Status = cluster.StatusDetached
	step(time.Minute, "")
}
