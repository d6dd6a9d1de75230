package watchdog

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyThePrimaryContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) { g.cfg.TwoHosts = TwoHostsPrimaryContinues }, "h1", "h2")
		h1, h2 := g.members["h1"], g.members["h2"]
		time.Sleep(time.Second)
		h2.cutOff()
		time.Sleep(2 * time.Second)
		neverLeases(10*time.Second, h2)
		h1.leases("h1")
		g.network.heal()
		g.united(2)

		// The partner may have taken over while h1 was off.
		h2.stop()
		h1.stop()
		h1.start()
		neverLeases(2*testStartWait, h1)
	})
}

func TestDifferentModesTakeNoAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withServers(t, func(g *group) { g.members["h1"].tune = func(c *Config) { c.TwoHosts = TwoHostsPrimaryContinues } }, "h1", "h2")
		h1 := g.members["h1"]
		g.until("h1 reports the difference", func() bool { return h1.twoHostsFault() != "" })
		g.members["h2"].stop()
		time.Sleep(2 * time.Second)
		neverLeases(10*time.Second, h1)
	})
}
