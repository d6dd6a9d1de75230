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

const reasonStandbyLags = "no standby has yet replayed the WAL that the session must see"

// LastRoute returns the route of the last batch that accessed data. pgproxy's own SHOW commands do not count.
func (c *Core) LastRoute() Route { return c.router.last() }

func (pl *router) last() Route { return pl.lastRoute }

// primaryReason returns the classifier's explanation of why the message's statement needs the primary, or ""
// if there is none.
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
		return "the statement only reads, and the standby has replayed the WAL that the session must see"
	case p.attached() && p.tx != pgwire.TxIdle:
		return "the statement is in a transaction that may write"
	case b.hint == lb.ToPrimary:
		return "a comment hint in the statement requests the primary"
	case b.primaryReason != "":
		return b.primaryReason
	case b.kind == batchWrites:
		return "the statement may write"
	case pl.settings.pinned(pinReads):
		return "the session has state on the primary that the statement may need, such as a temporary table"
	case b.candidate != "":
		return reasonStandbyLags
	}
	return "no standby is available for this session's reads: check the balance settings, the weights and the replication lag"
}
