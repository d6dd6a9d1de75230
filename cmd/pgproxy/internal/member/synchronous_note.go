package member

import (
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/pcp"
)

// SynchronousNotes returns the notes of pgproxy check on what failover.synchronous: auto will change. It returns nil if the
// running member, which may be nil, has that value already.
func SynchronousNotes(cfg *configs.Config, running *pcp.Running) []string {
	const key = "failover.synchronous"
	managesStandbys := cfg.Failover.AutoSynchronous() && cfg.Agent != nil && cfg.Agent.Storage == nil && cfg.Watchdog != nil
	if !managesStandbys || running != nil && running.Keys[key] == configs.KeysOf(cfg)[key] {
		return nil
	}
	notes := []string{
		"failover.synchronous is auto, the default since 1.6.0: once all members run 1.6.0 or later and a standby has caught up, commits wait for a standby, " +
			"so that a failover loses none; to keep asynchronous replication, run pgproxy config set failover.synchronous=off",
		"each commit then costs a round trip and a flush on the nearest standby, however far away that is, and waits behind large batches; " +
			"two failures in a row can need an operator, and each standby's application_name gets a suffix",
	}
	if cfg.Site != "" && cfg.Failover.SynchronousSite != failover.SiteOther {
		notes = append(notes, "the loss of the primary's site then waits for an operator, unless commits are stored at another site; "+
			"to require that, run pgproxy config set failover.synchronous_site=other")
	}
	return notes
}
