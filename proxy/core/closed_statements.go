package core

import (
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A Close or DEALLOCATE reaches only the server that runs its batch, or none if the core answers it. In session mode, the
// session's other connection may have the statement too, and drivers do not use a name twice. So the core compares the
// connection's statements with the session's, and closes those that the session no longer has:
//
//  1. Before a batch, if the session has dropped at least one statement for every sweepRatio that the connection has, or
//     if the batch may read pg_prepared_statements. That batch does not find the statements of auto_prepare.go either.
//  2. While the connection is idle, if the session has also dropped at least minIdleSweep statements.
//
// A comparison therefore takes constant time for each dropped statement, and needs no list of their names. In transaction
// mode, a connection keeps only shared statements when it is released (release.go).
const (
	sweepRatio   = 8
	minIdleSweep = 64
)

// droppedSince returns the number of statements that the session has dropped since s was last compared.
func (n *statements) droppedSince(s *server) int { return int(n.dropped - s.droppedSeen) }

// sweepBeforeBatch applies rule 1. No client message may be in flight on s. listed is true if the batch may read
// pg_prepared_statements.
func (n *statements) sweepBeforeBatch(s *server, listed bool) {
	dropped := n.droppedSince(s)
	if n.store == nil && (dropped > 0 && (listed || dropped*sweepRatio >= len(s.names)) || listed && n.hasAuto) {
		n.closeDropped(s, listed)
	}
}

// sweepIdle applies rule 2 to the connection in slot.
func (c *Core) sweepIdle(slot Slot) {
	s := c.exchange.conn(slot)
	if c.statements.droppedSince(s) < minIdleSweep || !s.idle() || s.tx != pgwire.TxIdle {
		return
	}
	if c.phase == sessionOpen && c.Idle() && !c.input.batch.flushed && (slot == Standby || !c.router.isDraining()) {
		c.statements.sweepBeforeBatch(s, false)
	}
}

// closeDropped closes the statements on s that the session no longer has. It keeps those for plain reads, unless
// listed is true.
func (n *statements) closeDropped(s *server, listed bool) {
	s.droppedSeen = n.dropped
	if s.mostNames = max(s.mostNames, len(s.names)); len(s.names) < s.mostNames/sweepRatio {
		// The time to iterate over a map depends on the largest size that it has had.
		s.names, s.mostNames = maps.Collect(maps.All(s.names)), len(s.names)
	}
	var names []string
	for name := range s.names {
		if n.known[name] == nil && (listed || !strings.HasPrefix(name, autoPrefix)) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return
	}
	slices.Sort(names)
	for _, name := range names {
		s.closeStatement(name)
	}
	s.injectSync()
}
