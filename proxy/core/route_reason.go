package core

import (
	"cmp"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// Route records where the last batch that accessed data was sent, and why. SHOW pgproxy_route displays it.
type Route struct {
	Slot Slot // None if there has been no such batch
	Why  string
}

// primaryCause explains why the reads of the current batch run on the primary, although a standby could run each of
// them alone. Later batches of the same transaction or pipeline inherit it.
type primaryCause struct {
	reason routing.Reason
	by     *lb.Verdict // the statement that is responsible, or nil
}

// LastRoute returns the route of the last batch that accessed data. pgproxy's own SHOW commands do not count.
func (c *Core) LastRoute() Route { return c.router.last() }

func (pl *router) last() Route { return Route{Slot: pl.lastSlot, Why: pl.lastWhy} }

// statementVerdict returns the verdict on the statement that the message uses, or nil if there is none.
func (m *message) statementVerdict() *lb.Verdict {
	if m.st != nil && m.st.verdict != nil {
		return m.st.verdict
	}
	return m.verdict
}

// noteRoute records the batch's route. It must be called before the batch changes the session's state.
func (pl *router) noteRoute(slot Slot) {
	b, p := &pl.input.batch, pl.exchange.conn(Primary)
	switch {
	case slot == Standby:
		// This applies if the work leaves the standby without being routed again.
		pl.cause, pl.txSets = primaryCause{reason: routing.StandbyError}, b.hasSetter || pl.exchange.standbyTx().sets
	case p.attached() && p.tx != pgwire.TxIdle, pl.exchange.busy() == Primary, pl.exchange.txMoving():
	default:
		pl.noteCause()
	}
	if b.kind != batchShows && (b.needsData || b.kind == batchWrites) {
		pl.lastSlot, pl.lastWhy = slot, pl.whyRouted(slot)
	}
}

func (pl *router) whyRouted(slot Slot) string {
	switch b := &pl.input.batch; {
	case slot == Standby:
		return routing.Standby.Meaning()
	case b.hint == lb.ToPrimary:
		return "a comment hint in the statement requests the primary"
	case pl.cause.reason == routing.Transaction, pl.cause.reason == routing.RepeatableRead,
		pl.cause.reason == routing.TransactionMode && pl.cause.by != b.notRead:
		// The transaction had chosen the primary before this batch.
	case b.notRead != nil && b.notRead.Why != "" && !(b.setterFits() && pl.exchange.txMoving()):
		return b.notRead.Why
	}
	return pl.cause.reason.Meaning()
}

// noteCause records why the queued messages start work on the primary, or move their transaction there.
func (pl *router) noteCause() {
	b := &pl.input.batch
	pl.cause, pl.txSets = primaryCause{}, pl.exchange.standbyTx().sets
	switch c := &pl.cause; {
	case b.hint == lb.ToPrimary:
		c.reason = routing.Configured
	case pl.settings.pinned(pinReads):
		c.reason = routing.SessionState
	case b.setterRefused != routing.None:
		c.reason, c.by = b.setterRefused, b.notRead
	case b.setterFits() && pl.exchange.inStandbyTx():
		c.reason = pl.whyNoStandby()
	case b.notRead != nil && pl.exchange.inStandbyTx():
		c.reason, c.by = b.notRead.Reason, b.notRead
		if c.reason <= routing.Standby {
			c.reason = routing.TransactionMode
		}
	case b.unmovable != routing.None:
		c.reason, c.by = b.unmovable, pl.input.queued[0].statementVerdict()
	case b.kind == batchWrites:
		c.reason = routing.Batch
	default:
		c.reason = pl.whyNoStandby()
	}
}

// whyNoStandby returns why no standby runs the queued messages, although they only read.
func (pl *router) whyNoStandby() routing.Reason {
	b, s := &pl.input.batch, pl.exchange.conn(Standby)
	switch {
	case b.connectFailures > 0:
		return routing.NoStandby
	case b.primaryChosen:
		return pl.env.WhyPrimary()
	case b.candidate != "" || b.readsOnPrimary:
		return routing.RecentWrite
	case pl.tooLarge():
		return routing.Batch
	case pl.primaryOnlyTx():
		return routing.StandbyError
	case pl.hostDiffers(""):
		return routing.HostDiffers
	case dependsOnTime(pl.input.queued) && (!s.attached() || pl.env.ClockOff(s.backend)):
		return routing.Clock
	}
	return routing.RecentWrite
}

// countReads counts the reads among the queued messages, which are about to be sent. prepared is true if they use
// a statement that the core has prepared.
func (pl *router) countReads(prepared bool) {
	for i := range pl.input.queued {
		m := &pl.input.queued[i]
		if m.typ != pgwire.Query && m.typ != pgwire.Bind || m.counted {
			continue
		}
		m.counted = true
		v := m.statementVerdict()
		if v == nil {
			continue
		}
		own := v.Reason
		if v.Effects == lb.EffectExecute && pl.exchange.executesRead(v) || v.Conditions != nil && pl.txSets {
			own = routing.Standby
		}
		route, example := routing.Standby, v
		switch {
		case pl.input.batch.slot == Standby:
		case own == routing.Standby, pl.cause.reason == routing.SetConfig && own != routing.None && own != routing.Lock:
			route, example = cmp.Or(pl.cause.reason, routing.Batch), cmp.Or(pl.cause.by, v)
		default:
			route = own
			pl.noteNotRead(m, v)
		}
		if own != routing.None {
			pl.env.CountRead(v, example, route, pl.preparation(m, v, prepared))
		}
	}
}

// executesRead reports whether the EXECUTE with the verdict v runs a prepared read.
func (x *exchange) executesRead(v *lb.Verdict) bool {
	st := x.statements.lookup([]byte(v.Name))
	return v.Inner && st != nil && st.verdict != nil && (st.verdict.Read || st.verdict.Inner)
}

// noteNotRead updates the cause for the reads that follow m on the primary. v is the verdict on its statement.
func (pl *router) noteNotRead(m *message, v *lb.Verdict) {
	b := &pl.input.batch
	switch {
	case m.setter != nil && b.setterRefused != routing.SetConfig:
		pl.txSets = true
	case v.Effects&lb.EffectSetConfig != 0, v.Effects&(lb.EffectSetLocal|lb.EffectCustom) == lb.EffectSetLocal|lb.EffectCustom:
		pl.cause = primaryCause{routing.SetConfig, v}
	case v.Effects&lb.EffectBegin != 0:
		if b.kind == batchWrites && !b.beginsBalanced && b.hint != lb.ToPrimary {
			pl.cause = pl.causeOfBegin(v)
		}
	case pl.cause.reason == routing.SetConfig: // the advice for any other reason would not move the reads
	case v.Effects&lb.EffectIsolation != 0:
		pl.cause = primaryCause{routing.TransactionMode, v}
	case v.Reason == routing.Lock, v.Effects&lb.EffectLockTable != 0, v.Reason == routing.None && !needsNoData(v):
		pl.cause = primaryCause{reason: routing.AfterWrite}
	case v.Reason != routing.None && pl.cause.reason == routing.Transaction: // until_write would move here
		pl.cause = primaryCause{v.Reason, v}
	}
}

// causeOfBegin returns why the transaction that v begins cannot start on a standby.
func (pl *router) causeOfBegin(v *lb.Verdict) primaryCause {
	switch tag, _ := plainBegin(v); {
	case pl.snapshotNeedsPrimary(v):
		return primaryCause{routing.RepeatableRead, v}
	case tag == "":
		return primaryCause{routing.TransactionMode, v}
	case pl.settings.pinned(pinBound | pinReads):
		return primaryCause{reason: routing.SessionState}
	}
	return primaryCause{reason: routing.Transaction}
}

// preparation returns the last argument of ReadCounter.CountRead for the read in m, whose verdict is v.
func (pl *router) preparation(m *message, v *lb.Verdict, prepared bool) routing.Reason {
	switch {
	case prepared:
		return routing.ByProxy
	case m.typ == pgwire.Bind && m.name != "", v.Effects == lb.EffectExecute:
		return routing.ByClient
	case v.ReadsSetting, v.Partitions:
		return routing.Ineligible
	case pl.exchange.outsideServerTx(), pl.exchange.atRestWithTenant():
	case pl.cause.reason != routing.Transaction || !isIndependentRead(v):
		return routing.InTransaction
	case m.typ == pgwire.Query:
		return routing.SimpleBeforeWrite
	default:
		return routing.BeforeWrite
	}
	switch {
	case v.Unknown:
		return routing.SchemaUnknown
	case pl.settings.pinned(pinReads):
		return routing.Ineligible
	case m.typ == pgwire.Query && isPlainRead(v):
		return routing.SimpleQuery
	case m.st == nil || m.st.verdict == nil || !m.st.isPreparable():
		return routing.Ineligible
	}
	return routing.None
}
