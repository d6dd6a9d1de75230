package main

import (
	"os"
	"slices"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/pcp"
)

// upgradeNotes tells an operator who upgrades how release 1.6.0 changes access, reads, commits and switchovers. The notes end once the running
// member, which may be nil, shows that all members have that release. A host on which pgproxy has never run gets none.
func upgradeNotes(c *configs.Config, running *pcp.Running) (notes []string) {
	streams := c.Failover.Mode == failover.ModeManaged && c.Agent != nil && c.Agent.Storage == nil
	stored, _ := os.ReadDir(c.DataDir) // It does not exist before the first start.
	upgrades := running == nil && len(stored) > 0 || running != nil && running.Format < cluster.Release160
	// A running member of 1.6.0, which reports its format level, has its own note on the networks.
	if upgrades && (running == nil || running.Format == 0) && member.FromEarlierRelease(c.DataDir) && (c.Auth.Networks == "" || c.Metrics.Networks == "") {
		notes = append(notes, "since 1.6.0, the built-in rules and the status port admit only the members' networks, but the upgrade keeps them open to "+
			"every address; afterward, narrow that with pgproxy config set 'auth.networks=[NETWORK, ...]' 'metrics.networks=[NETWORK, ...]'")
	}
	if upgrades {
		notes = append(notes, consistencyNotes(c)...)
	}
	if !streams || !upgrades {
		return notes
	}
	if c.Failover.AutoSynchronous() {
		notes = append(notes, synchronousNotes(c)...)
	}
	notes = append(notes, "since 1.6.0, promote and leave refuse to empty unlogged tables without --lose-unlogged, and restart keeps the primary if such a table has rows")
	if c.Failover.LogicalSlots != cluster.SlotsOff {
		notes = append(notes, "since 1.6.0, promote and leave refuse to lose a logical slot without --lose-slots")
	}
	if c.Failover.LogicalSlots == "" {
		notes = append(notes, "with PostgreSQL 17 or later, pgproxy protects every logical slot once all members run 1.6.0: the consumer of a slot without "+
			"the failover flag has to reconnect once, and the standbys get hot_standby_feedback = on; failover.logical_slots: flagged leaves such slots alone")
	}
	return notes
}

// consistencyNotes describes what the new default of balance.consistency changes, if any cluster has that default.
func consistencyNotes(c *configs.Config) []string {
	isDefault := func(b lb.Config) bool { return !b.ConsistencySet && b.Mode != lb.ModeOff }
	inMain := c.HasMain() && !c.Witness() && isDefault(c.Balance)
	if !inMain && !slices.ContainsFunc(c.Clusters, func(e configs.ClusterConfig) bool { return isDefault(e.Balance) }) {
		return nil
	}
	notes := []string{"balance.consistency is cluster, the default since 1.6.0: a read on a standby first asks the primary for its WAL position, and reads wait while there is no primary; " +
		"if all backends are standbys, or to keep the former behavior, set balance.consistency: user"}
	if c.Site != "" {
		notes = append(notes, "at a site that is far from the primary, each read then has to ask the primary's site, and waits while that site is unreachable; "+
			"with balance.consistency: user, reads stay local, but can miss recent commits")
	}
	return notes
}

// synchronousNotes describes what failover.synchronous: auto changes.
func synchronousNotes(c *configs.Config) []string {
	notes := []string{
		"failover.synchronous is auto, the default since 1.6.0: once all members run 1.6.0 or later and a standby has caught up, commits wait for a standby, " +
			"so that a failover loses none; to keep asynchronous replication, run pgproxy config set failover.synchronous=off",
		"each commit then costs a round trip and a flush on the nearest standby, however far away that is, and waits behind large batches; " +
			"two failures in a row can need an operator, and each standby's application_name gets a suffix",
		"a backup then contains synchronous_standby_names; a job that restores it without pgproxy must reset that setting before it writes",
	}
	if c.Site != "" && c.Failover.ConfirmsAtAnySite() {
		notes = append(notes, "the loss of the primary's site then waits for an operator, unless commits are stored at another site; "+
			"to require that, run pgproxy config set failover.synchronous_site=other")
	}
	return notes
}
