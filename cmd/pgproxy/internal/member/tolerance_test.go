package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestOfflineLinks reports a held virtual IP once a second.
func TestOfflineLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o offlineLinks
		for i, c := range []struct {
			carrier, gateway   bool
			offline, outlasted time.Duration
		}{
			{true, true, 0, 0},
			{true, false, 2 * time.Second, 0},
			{false, false, 0, 0},
			{true, false, time.Second, 0},
			{true, true, 0, 2 * time.Second},
			{true, true, 0, 0},
		} {
			links := []cluster.Link{{Address: "a", Held: true, Carrier: c.carrier, Gateway: c.gateway}}
			if got := o.complete(links); got != c.outlasted || links[0].Offline != c.offline {
				t.Errorf("report %d: offline for %v and outlasted %v, want %v and %v", i, links[0].Offline, got, c.offline, c.outlasted)
			}
			time.Sleep(time.Second)
		}
	})
}
