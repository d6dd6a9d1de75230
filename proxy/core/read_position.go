package core

import (
	"cmp"
	"math"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// readPosition is the WAL position that a standby must have replayed before the session may read from it. The
// position covers everything that the session has seen or written on other servers. Package health samples
// the servers' WAL positions in numbered rounds, and the position is stored as the number of such a round.
type readPosition struct {
	// answeredBy identifies the server that sent the session's last response. The ID changes when that server
	// restarts.
	answeredBy uint64
	standby    string // name of the standby that responded last
	standbyRun uint64 // run ID of the standby that responded last; changes when it restarts

	// primaryReads counts the reads sent to the primary because the standby was not known to have caught up.
	// After maxPrimaryReads such reads, the next read waits for a new sample of the WAL positions, so that
	// the session can return to the standby.
	primaryReads, maxPrimaryReads int32
	waiting                       bool // the queued messages are waiting for a WAL position sample
	metOutage                     bool // they have waited in their transaction while the primary was absent (outage.go)

	// notified is true if the client has received a notification (NOTIFY) from the primary since a standby
	// was last known to have caught up.
	notified bool
	// firstRead is true until the session's first read, if Start.FirstReadWaits is set. If no standby is
	// known to have caught up, that read waits for a new WAL position sample instead of going to the primary,
	// because many sessions read only once.
	firstRead bool
	// firstTx is the same for the first transaction that may write, whose first read chooses the server for all
	// its reads. A framework that connects for each request runs queries of its own before that transaction.
	// Both are cleared when a wait times out, so that a lagging standby delays such a request only once.
	firstTx bool

	set   bool
	round uint64 // a standby must have replayed a WAL position that was sampled after this round
}

// noteResponse advances the read position after the server in slot has responded. From now on, any other
// standby must replay a WAL position sampled after this moment before it serves the session, unless
// Env.ReadsOwnWrites is false.
func (pl *router) noteResponse(slot Slot) {
	position := &pl.readPosition
	position.answeredBy = pl.exchange.conn(slot).run
	if slot == Standby {
		position.standby, position.standbyRun = pl.exchange.conn(slot).backend, position.answeredBy
	}
	// The client has received a notification from the primary, and a standby's response may predate the
	// change that it announced. So treat the primary as the server that responded last.
	if position.notified {
		position.answeredBy = pl.exchange.conn(Primary).run
	}
	position.set, position.round = true, pl.env.Mark()
	if slot == Standby && pl.env.MonotonicReads() {
		pl.monotonic.unconfirmed, pl.monotonic.asking = true, false
	}
}

// answeredLast reports whether the session's last response came from the server of s.
func (pl *router) answeredLast(s *server) bool { return pl.readPosition.answeredBy == s.run }

// waitForSample sets whether the queued messages are waiting for a WAL position sample.
func (pl *router) waitForSample(on bool) { pl.readPosition.waiting = on }

// allTables is the argument of Env.NoteWrites for a write to unknown tables. It must not be modified.
var allTables = []lb.Tables{{}}

// noteNotification advances the read position after a notification from the primary, because the client may
// want to read the change that it announces. The client may do so on another connection, and the sender may have
// bypassed this member, so the notification also counts as a write to all tables.
func (pl *router) noteNotification() {
	pl.env.NoteWrites(allTables)
	pl.readPosition.notified = true
	pl.noteResponse(Primary)
}

// minPrimaryReads and primaryReadsCap are the lower and upper bounds of maxPrimaryReads, the number of reads
// that go to the primary before one waits for the standby to catch up.
//
// Most reads do not wait, because sampling the WAL positions is slower than a read on the primary. But some
// must. Each response from the primary advances the position that the standby must reach, so a session that
// reads continuously would otherwise never return to the standby.
const (
	minPrimaryReads = 4
	primaryReadsCap = 4096
)

// begin initializes the read position from the last write of the user's earlier sessions.
func (pl *router) begin(s *Start) {
	position := &pl.readPosition
	position.firstRead, position.firstTx = s.FirstReadWaits, s.FirstReadWaits
	if s.Written {
		position.set, position.round, position.primaryReads = true, s.Mark, minPrimaryReads
	}
}

// StopWaiting ends the wait for a WAL position sample and sends the waiting read to the primary. The read
// keeps waiting if the primary accepts no new work (SetDraining). A timeout suggests that the standby is far
// behind, so the session then sends more reads to the primary before it waits again.
func (c *Core) StopWaiting() {
	if c.router.stopWaiting() {
		c.resumeReplay()
	}
}

// stopWaiting ends the wait for a WAL position sample. It returns true if the batch was waiting to check
// again whether the commits seen on a standby are visible on the primary.
func (pl *router) stopWaiting() (again bool) {
	position := &pl.readPosition
	switch {
	case pl.readQueued():
	case pl.awaitsVisibilityRetry():
		position.waiting = false
		return true
	case position.waiting:
		// Make later reads wait less often, but only if this read waited because the session had reached
		// maxPrimaryReads. It may also have waited for another reason, such as a busy pool.
		if position.primaryReads >= position.maxPrimaryReads {
			position.maxPrimaryReads = min(4*position.maxPrimaryReads, primaryReadsCap)
		}
		position.waiting, position.primaryReads = false, 0
		position.firstRead, position.firstTx = false, false
		pl.input.batch.readsOnPrimary = true
	}
	return false
}

// readQueued reports whether a read is waiting for a standby to catch up, because the primary cannot take it.
func (pl *router) readQueued() bool {
	if !pl.draining && !pl.queuedInTx() {
		return false
	}
	return pl.readPosition.waiting && !pl.awaitsVisibilityRetry() && len(pl.input.queued) > 0
}

// caughtUp reports whether the standby is known to have replayed everything that the session has seen or
// written. If not, it requests a new sample of the WAL positions. It always returns true if
// Env.ReadsOwnWrites is false. run is an ID that changes when the standby restarts, or 0 if unknown.
func (pl *router) caughtUp(backend string, run uint64) bool {
	position := &pl.readPosition
	if !position.set || (run != 0 && run == position.answeredBy) || !pl.env.ReadsOwnWrites() {
		return true
	}
	return pl.replayed(backend, position.round+1, pl.monotonic.unconfirmed)
}

// InFlight stands in for the WAL sampling round of a write that has not completed. It is higher than any real
// round, because no standby can be known to have replayed such a write.
const InFlight = math.MaxUint64

// hasOthersWrites reports whether the standby has replayed other sessions' writes to the tables that the
// queued messages read. The required position is computed once per batch, so later writes do not raise it. It
// is computed again only while one of the writes is still in flight.
func (pl *router) hasOthersWrites(backend string) bool {
	b := &pl.input.batch
	if b.writesRound == InFlight {
		b.writesRound = pl.lastWrite()
	}
	has := pl.replayed(backend, b.writesRound, false)
	// A commit may have begun during the wait. The standby must not show it before the primary does.
	if has && pl.readPosition.waiting && pl.lastWrite() == InFlight {
		b.writesRound = InFlight
		return false
	}
	return has
}

// lastWrite returns the highest result of Env.LastWrite for the queued messages.
func (pl *router) lastWrite() (round uint64) {
	if pl.input.batch.hasSetter {
		round = pl.schemaRound()
	}
	snapshot := pl.needsSnapshot()
	for i := range pl.input.queued {
		m := &pl.input.queued[i]
		if m.typ == pgwire.Parse && i+1 < len(pl.input.queued) && pl.input.queued[i+1].typ == pgwire.Bind && pl.input.queued[i+1].st == m.st {
			continue // skip the Parse, because the Bind that follows depends on at least the same writes
		}
		snapshot = snapshot || m.beginsStandbyTx() && m.verdict.Effects&lb.EffectIsolation != 0
		if tables, ok := m.reads(); ok || snapshot && m.typ == pgwire.Parse && takesSnapshot(*m) {
			if snapshot {
				tables = lb.Tables{} // the zero value means all tables: later statements will use this snapshot too
			}
			round = max(round, pl.env.LastWrite(tables))
		}
	}
	return round
}

// resultDiffers reports whether the queued messages depend on the standby's skewed clock, or on something else that differs
// on its host.
func (pl *router) resultDiffers(backend string) bool {
	return dependsOnTime(pl.input.queued) && pl.env.ClockOff(backend) || pl.hostDiffers(backend)
}

// reads returns the tables on which the response to the message depends, or false if it depends on none. A
// portal uses the snapshot of its Bind, so Execute adds no dependency. Parse and Describe depend on the
// schema but not on rows: the client relies on the described columns, even if it then writes to the table.
func (m *message) reads() (tables lb.Tables, ok bool) {
	v := m.verdict
	defined := m.typ == pgwire.Parse || m.typ == pgwire.Describe && m.stmt
	switch {
	case (defined || m.typ == pgwire.Bind) && m.st != nil:
		v = m.st.verdict
	case m.typ != pgwire.Query && m.typ != pgwire.Bind:
		return lb.Tables{}, false
	}
	switch {
	case v == nil:
		return lb.Tables{}, true
	case needsNoData(v):
		return lb.Tables{}, false
	}
	tables = v.Reads
	tables.Schema = tables.Schema || m.st != nil && m.st.userTypes
	if defined {
		tables = lb.Tables{Known: true, Schema: tables.Schema || !tables.Known || len(tables.Buckets) > 0}
		return tables, tables.Schema
	}
	return tables, true
}

// dependsOnTime reports whether the result of any of the messages depends on the server's clock.
func dependsOnTime(queued []message) bool {
	for i := range queued {
		if queued[i].usesClock() {
			return true
		}
	}
	return false
}

// replayed reports whether the standby has the commits that the primary showed in the given round or a later one. With
// allWAL, it must have all WAL of that round, which includes the commits that only another standby showed. If not, it
// requests a new sample, unless round is InFlight. It returns true for round 0.
//
// The standby's address may lead to several servers. A sample of one does not count for the session's connection
// to another.
func (pl *router) replayed(backend string, round uint64, allWAL bool) bool {
	if round == 0 {
		return true
	}
	if s := pl.env.Samples(); s != nil {
		for i := range s.Replayed {
			if r := &s.Replayed[i]; r.Backend == backend {
				b := &pl.input.batch
				b.sampledRun = cmp.Or(b.sampledRun, r.Server) // all checks for a batch must concern one server
				reached := r.Round >= round || !allWAL && r.CommitRound >= round
				if reached && r.Server == b.sampledRun && !pl.sampledElsewhere(backend) {
					return true
				}
			}
		}
	}
	if round != InFlight {
		pl.env.RequestSample(backend, round)
	}
	return false
}

// sampledElsewhere reports whether the session has a connection to the named standby, and the position that was
// checked for the batch is that of another server behind the same address.
func (pl *router) sampledElsewhere(backend string) bool {
	s, sampled := pl.exchange.conn(Standby), pl.input.batch.sampledRun
	return sampled != 0 && sampled != s.run && s.attached() && s.backend == backend
}

// mustWait decides what a read does when its standby is not known to have caught up. It returns true to wait
// for a new WAL position sample, and false to use the primary.
//
// written means that the standby lacks other sessions' writes to the tables being read. Such writes may never
// stop, so only a first read waits for them. It does not if one is still running (inFlight), which may take long.
//
// always makes the read wait in any case. It is set if Env.ReadsAllWrites is true, unless inFlight is. It is also set if the
// primary would not respond soon, because it accepts no new work or its pool has a long queue. The sample is
// then likely to arrive sooner. And a response from the primary would advance the read position, so that the
// next reads would go to the primary too.
func (position *readPosition) mustWait(written, inFlight, always bool) bool {
	position.maxPrimaryReads, position.waiting = max(position.maxPrimaryReads, minPrimaryReads), false
	switch {
	case always, position.firstRead && !inFlight:
	case written:
		return false
	case position.primaryReads < position.maxPrimaryReads:
		position.primaryReads++
		return false
	}
	position.waiting = true
	return true
}

// standbyCaughtUp resets the waiting state after a standby is found to have replayed the session's read
// position.
func (position *readPosition) standbyCaughtUp() {
	position.waiting, position.primaryReads, position.maxPrimaryReads = false, 0, minPrimaryReads
	position.notified, position.firstRead = false, false
}

// standbyMayHaveRestarted reports whether the standby may have restarted since it was chosen for the batch. A
// restart can move its replay position backward, so the batch must be routed again. In session mode this
// matters only if the standby sent the session's last response. It also returns true if the standby was chosen by
// the position of another server than the one that the connection leads to.
func (pl *router) standbyMayHaveRestarted() bool {
	position, b, s := &pl.readPosition, &pl.input.batch, pl.exchange.conn(Standby)
	relies := pl.exchange.pooled() || s.backend == position.standby && position.standbyRun == position.answeredBy
	return b.slot == Standby && (relies && s.run != position.answeredBy && b.standbyRun != s.run || pl.sampledElsewhere(s.backend)) &&
		pl.exchange.busy() != Standby && !pl.exchange.standbyHasTx() && !b.begun()
}
