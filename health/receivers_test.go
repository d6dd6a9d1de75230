package health

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestReconnectingStandbyIsNoOutsideReceiver checks the moment in which a standby has several connections to its primary.
func TestReconnectingStandbyIsNoOutsideReceiver(t *testing.T) {
	addr := netip.MustParseAddr("10.0.0.3")
	got := receiversWithoutSlot([]replica{
		{appName: "h3", slot: "pgproxy_h3", state: "streaming", addr: addr},
		{appName: "h3", state: "startup", addr: addr},
		{appName: "h3_b3631656", state: "streaming", addr: addr},
		{appName: "reports", state: "streaming", addr: addr},
	}, []lastProbe{{obs: cluster.Observation{Backend: "h3"}, info: &serverInfo{slot: "pgproxy_h3"}}})
	if want := []string{"reports at 10.0.0.3"}; !slices.Equal(got, want) {
		t.Errorf("receiversWithoutSlot = %q, want %q", got, want)
	}
}
