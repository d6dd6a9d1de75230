package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestMaxLossQuarantinesKeptCommits(t *testing.T) {
	const keeps = "has commits that the cluster lacks"
	limit := func(c *threeHosts) { c.State.MaxLoss = time.Minute }
	checkHostsVariants(t, proposesIn(quarantineKeptCommits), limit, []hostsVariant[bool]{
		{"a server keeps commits", func(c *threeHosts) { c.local("m3").Keeps = keeps }, true},
		{"its report is stale", func(c *threeHosts) { c.local("m3").Keeps = keeps; c.lastReported("m3", time.Second) }, false},
		{"it has since been adopted as the primary", func(c *threeHosts) { c.local("m1").Keeps = keeps }, false},
		{"a switchover is in progress", func(c *threeHosts) { c.local("m3").Keeps = keeps; c.beginSwitchover() }, false},
		{"another tool manages failover", func(c *threeHosts) { c.local("m3").Keeps, c.Mode = keeps, ModeExternal }, false},
		{"there is no primary", func(c *threeHosts) {
			c.local("m3").Keeps = keeps
			c.apply(cluster.Command{Kind: cluster.KindClearPrimary})
		}, false},
	})
	checkHostsVariants(t, proposesIn(quarantineKeptCommits), func(c *threeHosts) {
		limit(c)
		c.backend("h3").Status = cluster.StatusQuarantined
		c.apply(cluster.Command{Kind: cluster.KindTrouble, Backend: "h3", Problem: cluster.ProblemCommitsKept, Reason: keeps})
	}, []hostsVariant[bool]{
		{"a restarted agent has not examined the commits", nil, false},
		{"a higher limit has made them expendable", func(c *threeHosts) { c.local("m3").Expendable = true }, true},
	})
}

func TestMaxLossDelaysRebuild(t *testing.T) {
	waits := func(p *pass) bool { b := p.state.Backend("h3"); return p.mayHaveKeptCommits(b, p.agentReport(b)) }
	checkHostsVariants(t, waits, func(c *threeHosts) {
		c.State.MaxLoss, c.backend("h3").Rebuild, c.backend("h3").Diverged = time.Minute, true, true
	}, []hostsVariant[bool]{
		{"the server has diverged", nil, true},
		{"it needs the rebuild for another reason", func(c *threeHosts) { c.backend("h3").Diverged = false }, false},
		{"there is no limit", func(c *threeHosts) { c.State.MaxLoss = 0 }, false},
		{"its commits are within the limit", func(c *threeHosts) { c.local("m3").Expendable = true }, false},
	})
}
