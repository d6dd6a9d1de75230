package proxy

import (
	"cmp"
	"time"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// CountConflict implements core.Env.
func (e *sessionEnv) CountConflict(standby string) {
	e.cluster.Conflicts.Note(standby, e.database.Name, time.Now())
}

// WhyPrimary implements core.Env.
func (e *sessionEnv) WhyPrimary() routing.Reason {
	switch why := e.whyUnbalanced(); {
	case why != routing.None:
		return why
	case e.fresh != nil && e.fresh.inSeries:
		return routing.Series
	case e.avoided != "" && e.time() < e.avoidedUntil:
	case e.readBackend == "" && e.redirectTarget == "":
		return routing.Weight
	case e.ReadsAllWrites(): // the chosen standby was recently late
		return routing.RecentWrite
	}
	return routing.NoStandby
}

// whyUnbalanced returns the reason why none of the session's reads can run on a standby now, or routing.None.
func (e *sessionEnv) whyUnbalanced() routing.Reason {
	e.updateRedirect()
	switch cfg, r := &e.cluster.Settings().Balance, e.cluster.Routing.Load(); {
	case cfg.Mode == lb.ModeOff || cfg.Consistency == lb.ConsistencyPrimary || e.redirectTarget == "primary":
		return routing.Configured
	case r == nil || len(r.Standbys) == 0:
		return routing.NoStandby
	case e.redirectTarget == "" || e.redirectTarget == "standby":
		if r.StandbyWeight == 0 {
			return routing.Configured
		}
	case e.redirectTarget == e.cluster.State().Primary:
		return routing.Configured
	}
	return routing.None
}

// CountRead implements core.Env.
func (e *sessionEnv) CountRead(read, example *lb.Verdict, route, preparation routing.Reason) {
	switch {
	case e.session.client.readOnly:
		route, example = routing.NoStandby, read
		if e.session.effectiveSlot(core.Primary) == core.Standby {
			route = routing.Standby
		}
	case route == routing.Standby, route == routing.Weight, route == routing.Series, route == routing.NoStandby, route == routing.Configured:
	default:
		if route == routing.Transaction && e.cluster.Settings().Balance.Transactions == lb.TransactionsUntilWrite {
			route = routing.TransactionMode // BalancesTx has refused the default isolation level
		}
		// Advice about the statement would be useless while no standby can run it.
		route = cmp.Or(e.whyUnbalanced(), route)
	}
	e.count(route, example)
	e.count(e.underSettings(preparation), read)
}

// underSettings returns the reason for a read's preparation, so that it does not advise a setting that is on already.
func (e *sessionEnv) underSettings(preparation routing.Reason) routing.Reason {
	switch preparation {
	case routing.None:
		return e.whyUnprepared()
	case routing.SimpleQuery:
		if e.prepare.declined != routing.None || e.ReplacesConstants() {
			return e.whyUnprepared()
		}
	case routing.BeforeWrite, routing.SimpleBeforeWrite:
		if e.cluster.Settings().Balance.Transactions == lb.TransactionsUntilWrite || e.session.client.readOnly {
			return routing.InTransaction
		}
		if e.ReplacesConstants() {
			return routing.BeforeWrite
		}
	default:
	}
	return preparation
}

func (e *sessionEnv) count(r routing.Reason, example *lb.Verdict) {
	if !e.database.Stats.CountRead(e.stats, r) {
		return
	}
	detail := ""
	// Without a summary the tokens are uncertain, so a name in Why could be part of a constant.
	if (r == routing.Function || r == routing.ServerSpecific || r == routing.Catalog) && example.Summary != "" {
		detail = example.Why
	}
	e.database.Stats.SetExample(r, example.Summary, detail)
}

// whyUnprepared returns why pool.prepare has not prepared a statement that qualifies.
func (e *sessionEnv) whyUnprepared() routing.Reason {
	why := e.prepare.declined
	e.prepare.declined = routing.None
	switch {
	case e.prepareRule() == nil:
		return cmp.Or(why, routing.PrepareOff)
	case why == routing.None:
		return routing.Ineligible
	}
	if proof, _, _ := e.database.PrepareProof(); proof == 0 {
		return routing.SchemaUnknown
	}
	return why
}
