package failover

import (
	"testing"
	"time"
)

// TestSilenceCountsFromLastResponse has a primary that has not responded to any member for five seconds.
func TestSilenceCountsFromLastResponse(t *testing.T) {
	seconds := func(p *pass) int { return int(p.silentFor(p.state.Backend("h1")).Seconds()) }
	checkHostsVariants(t, seconds, func(c *threeHosts) { c.probes("h1", probeTimesOut(5*time.Second)) }, []hostsVariant[int]{
		{"all have lost contact together", nil, 5},
		{"one had lost it long before", func(c *threeHosts) { c.probes("h1", probeTimesOut(40*time.Second), "m3") }, 5},
	})
}
