package pcp

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Downgrade is like AcceptLoss for a standby that still has the major version from before an upgrade. It discards every
// commit since that upgrade. The caller must have made sure that the primary's host is off.
func (c *Client) Downgrade(ctx context.Context, node string, fn func(Event) error) (string, error) {
	return c.Switchover(ctx, node, SwitchoverOptions{AcceptLoss: true, HostOff: true}, fn)
}

// downgradeCommand returns the command that makes node the primary with the old version's data (S14). If node has the new
// version's data instead, the command promotes that. present lists the members that are in contact with the leader.
func downgradeCommand(state *cluster.State, reports cluster.Reports, present []string, node string, hostOff bool) (cluster.Command, error) {
	c := cluster.Command{Kind: cluster.KindDowngrade, Expect: state.Epoch, Backend: node}
	old, lost := state.OldVersion(), state.Backend(state.LastPrimary())
	if old == nil || lost == nil {
		return c, conflict("--host-is-off applies only between the commit of a major upgrade and the first rebuilt standby; nothing was changed")
	}
	version, upgraded := 0, ""
	for _, b := range state.Backends {
		l := agentReport(reports, b.Agent, b.Name)
		if l == nil || b.Status == cluster.StatusDetached || !slices.Contains(present, b.Agent) {
			continue
		}
		if state.OnlyUpgraded(&b, l) && upgraded != node {
			upgraded = b.Name
		}
		if l.OldVersion != 0 {
			c.Due, version = append(c.Due, b.Name), l.OldVersion
		}
	}
	c.Silent = max(time.Since(lost.Since), 0)
	switch first := state.Backend(old.Standby); {
	case slices.Contains(present, lost.Agent):
		return c, conflict("only %s has the commits since the upgrade, and its host is running; start its server, or switch the host off to give them up", lost.Name)
	case upgraded == node && !hostOff:
		return cluster.Command{Kind: cluster.KindAcceptLoss, Backend: node, Override: true}, nil
	case upgraded != "" && !slices.Contains(c.Due, upgraded):
		return c, conflict("%s has every commit from before the upgrade, but only with the new version; promote it and omit --host-is-off, "+
			"or give it up with pgproxy detach %[1]s", upgraded)
	case !slices.Contains(c.Due, node):
		return c, conflict("%s has no data of the old version that could be promoted and does not run with the new one, or it is detached or does not report", node)
	case node != old.Standby && slices.Contains(c.Due, old.Standby):
		return c, conflict("%s may lack commits from before the upgrade; promote %s, which has them all", node, old.Standby)
	case node != old.Standby && first != nil && first.Status != cluster.StatusDetached:
		return c, conflict("%s may lack commits from before the upgrade that only %s has; bring that host back, or give them up with pgproxy detach %[2]s", node, first.Name)
	case !hostOff:
		return c, conflict("promoting %s returns the cluster to PostgreSQL %d, and discards every commit since the upgrade; make sure that the host of %s is off, and add --host-is-off",
			node, version, lost.Name)
	}
	return c, nil
}
