package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Route records where the last batch that accessed data was sent, and why. SHOW pgproxy_route displays it.
type Route struct {
	Slot Slot // None if there has been no such batch
	Why  string
}

const reasonStandbyLags = "no standby has replayed yet what the session must see"

// LastRoute returns the route of the last batch that accessed data. pgproxy's own SHOW commands do not count.
func (c *Core) LastRoute() Route { return c.router.last() }

func (pl *router) last() Route { return pl.lastRoute }

// primaryReason returns the verdict's explanation of why the message's statement needs the primary, or "" if
// there is none.
func (m *message) primaryReason() string {
	switch {
	case m.st != nil && m.st.verdict != nil:
		return m.st.verdict.Why
	case m.verdict != nil:
		return m.verdict.Why
	}
	return ""
}

// noteRoute records the batch's route. It must be called before the batch changes the session's state.
func (pl *router) noteRoute(slot Slot) {
	if b := &pl.input.batch; b.kind != batchShows && (b.needsData || b.kind == batchWrites) {
		pl.lastRoute = Route{Slot: slot, Why: pl.whyRouted(slot)}
	}
}

func (pl *router) whyRouted(slot Slot) string {
	b, p := &pl.input.batch, pl.exchange.conn(Primary)
	switch {
	case slot == Standby:
		return "it only reads, and the standby has what the session must see"
	case p.attached() && p.tx != pgwire.TxIdle:
		return "it is in a transaction that may write"
	case b.hint == lb.ToPrimary:
		return "its comment says so"
	case b.primaryReason != "":
		return b.primaryReason
	case b.kind == batchWrites:
		return "it may write"
	case pl.settings.pinned(pinReads):
		return "the session keeps something in its connection that the statement may need"
	case b.candidate != "":
		return reasonStandbyLags
	}
	return "no standby takes reads of this session now: see balance, the weights and the lag"
}
