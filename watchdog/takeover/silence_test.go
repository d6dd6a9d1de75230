package takeover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestWaitForSilentPartner checks that the tolerance delays a takeover only if the partner may be silent.
func TestWaitForSilentPartner(t *testing.T) {
	s := Situation{
		Mode: PrimaryContinues, Member: "h1", Paired: true, Voters: []string{"h1", "h2"},
		State: &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1", Status: cluster.StatusUp}}},
	}
	for _, c := range []struct {
		name    string
		contact Contact
		want    time.Duration
	}{
		{"silent", Contact{}, 5 * time.Second},
		{"killed", Contact{ProcessEnded: true}, 2 * time.Second},
		{"responds, but gives no lease", Contact{Responds: true}, 7 * time.Second},
	} {
		w := Watch{Timers: Timers{Wait: 2 * time.Second}.Agreed(Timers{Silence: 5 * time.Second})}
		got := time.Duration(0)
		for ; got < time.Minute; got += time.Second {
			c.contact.Ended = time.Unix(1, 0).Add(got)
			if w.Observe(c.contact, false); w.Next(s) == Continue {
				break
			}
		}
		if got != c.want {
			t.Errorf("%s: the member continues after %v, want %v", c.name, got, c.want)
		}
	}
}
