package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// reportSilence has a member report a silence of 4 s that ended ago, or that lasts if ago is 0.
func (c *threeHosts) reportSilence(member string, ago time.Duration) {
	silence := cluster.Silence{Member: member, ID: 1, Kind: cluster.SilenceDisk, For: 4 * time.Second}
	c.reports[member].Silences = []cluster.ReportedSilence{{Silence: silence, Ago: ago}}
}

func TestToleranceOfSilentMember(t *testing.T) {
	down := func(to string, d time.Duration) cluster.MemberLink {
		return cluster.MemberLink{To: to, State: cluster.LinkDown, For: d}
	}
	lost := down("m1", 10*time.Second)
	links := func(ofThird ...cluster.MemberLink) func(*threeHosts) {
		return func(c *threeHosts) {
			c.reports["m2"].MemberLinks, c.reports["m3"].MemberLinks = []cluster.MemberLink{lost}, ofThird
		}
	}
	checkHostsVariants(t, func(p *pass) bool { return p.silent("m1") }, func(c *threeHosts) {
		c.State.Tolerance = 3 * time.Second
		c.lastReported("m1", time.Second)
	}, []hostsVariant[bool]{
		{"the member has not reported for a second", nil, true},
		{"it reports", func(c *threeHosts) { c.lastReported("m1", 0) }, false},
		{"it has given up", func(c *threeHosts) { c.lastReported("m1", 5*time.Second) }, false},
		{"it has no vote", func(c *threeHosts) { c.Voters = c.Voters[1:] }, false},
		{"it has stopped in order", func(c *threeHosts) { c.reports["m1"].Leaving = true }, false},
		{"a majority has long had no link to it", links(lost), false},
		{"one of them has other links too", links(lost, down("m2", time.Second), cluster.MemberLink{To: "m1", State: cluster.LinkUnused}), false},
		{"one of them has lost its link lately", links(down("m1", 9*time.Second)), true},
		{"one of them reports no link", links(), true},
		{"one of them is silent too", func(c *threeHosts) { links(lost)(c); c.lastReported("m3", time.Second) }, true},
	})
}

func TestToleranceAfterSilence(t *testing.T) {
	type phase struct{ interrupted, settling bool }
	rule := func(p *pass) phase { return phase{p.interrupted("m1"), p.settling("m1")} }
	checkHostsVariants(t, rule, func(c *threeHosts) { c.State.Tolerance = 3 * time.Second }, []hostsVariant[phase]{
		{"there was no silence", nil, phase{}},
		{"the member does not report", func(c *threeHosts) { c.lastReported("m1", time.Second) }, phase{true, true}},
		{"it reports that its disk hangs", func(c *threeHosts) { c.reportSilence("m1", 0) }, phase{true, true}},
		{"that has just ended", func(c *threeHosts) { c.reportSilence("m1", time.Second) }, phase{settling: true}},
		{"that is long over", func(c *threeHosts) { c.reportSilence("m1", time.Minute) }, phase{}},
		{"that was its last report, long ago", func(c *threeHosts) { c.reportSilence("m1", 0); c.lastReported("m1", time.Minute) }, phase{}},
	})
}

func TestToleranceIsRecorded(t *testing.T) {
	recorded := func(p *pass) time.Duration { recordTolerance(p); return p.state.Tolerance / time.Second }
	checkHostsVariants(t, recorded, func(c *threeHosts) { c.State.Tolerance, c.Tolerance = 3*time.Second, 5*time.Second }, []hostsVariant[time.Duration]{
		{"pgproxy manages failover", nil, 5},
		{"Patroni does", func(c *threeHosts) { c.Mode = ModePatroni }, 5},
		{"there is no failover", func(c *threeHosts) { c.Mode = ModeOff }, 5},
		{"another tool promotes at any time", func(c *threeHosts) { c.Mode = ModeExternal }, 0},
		{"a silent member counts on the old value", func(c *threeHosts) { c.lastReported("m1", time.Second) }, 3},
	})
}

func TestToleranceRecordsSilences(t *testing.T) {
	recorded := func(p *pass) (silences int) {
		recordSilences(p)
		for _, c := range p.commands {
			silences += len(c.Silences)
		}
		return silences
	}
	checkHostsVariants(t, recorded, func(c *threeHosts) { c.reportSilence("m1", 2*time.Second) }, []hostsVariant[int]{
		{"a silence has ended", nil, 1},
		{"other members may yet report theirs", func(c *threeHosts) { c.reportSilence("m1", time.Second) }, 0},
		{"another member has reported one", func(c *threeHosts) { c.reportSilence("m3", time.Second) }, 2},
		{"the first is recorded already", func(c *threeHosts) {
			c.reportSilence("m3", 2*time.Second)
			c.State.Silences = []cluster.Silence{c.reports["m1"].Silences[0].Silence}
		}, 1},
		{"the silence of a voter lasts", func(c *threeHosts) { c.reportSilence("m3", 0) }, 0},
		{"that of a member without a vote lasts", func(c *threeHosts) { c.reportSilence("m3", 0); c.Voters = c.Voters[:2] }, 1},
		{"the report is stale", func(c *threeHosts) { c.lastReported("m1", time.Minute) }, 0},
		{"a switchover is in progress", (*threeHosts).beginSwitchover, 0},
	})
}
