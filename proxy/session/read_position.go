package session

import (
	"math"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// readPosition is the WAL position that a standby must have replayed before the session may read from it. The
// position covers everything that the session has seen or written on other servers. It is stored as a
// sampling round (see package health), because each round corresponds to a WAL position.
type readPosition struct {
	answeredBy uint64 // server run that sent the session's last response
	standby    string // name of the standby that responded last
	standbyRun uint64 // server run of that standby

	// primaryReads counts the reads sent to the primary because the standby was not known to have caught up.
	// After maxPrimaryReads such reads, a read waits for the next sample instead.
	primaryReads, maxPrimaryReads int32
	waiting                       bool // the queued messages are waiting for a WAL position sample

	// notified is true if the primary has sent a notification since a standby was last known to have caught
	// up.
	notified bool
	// firstRead is true until the session's first read, if Start.FirstReadWaits is set. That read waits for a
	// sample instead of going to the primary, because many sessions read only once.
	firstRead bool

	set   bool
	round uint64 // a standby must have replayed a later sampling round than this
}

// noteResponse advances the read position after the server in slot has responded. Before any other server
// serves a read, it must replay a sample taken after this moment.
func (pl *router) noteResponse(slot Slot) {
	position := &pl.readPosition
	position.answeredBy = pl.exchange.conn(slot).run
	if slot == Standby {
		position.standby, position.standbyRun = pl.exchange.conn(slot).backend, position.answeredBy
	}
	if position.notified { // the standby's response may be older than the notification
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

// noteNotification advances the read position after a notification from the primary, because the client may
// want to read the change that it announces.
func (pl *router) noteNotification() {
	pl.readPosition.notified = true
	pl.noteResponse(Primary)
}

// minPrimaryReads and primaryReadsCap are the lower and upper limits of maxPrimaryReads. Taking a sample is
// slower than a read on the primary, so reads do not always wait for one. But each response from the primary
// advances the read position, so a session that reads continuously would never return to a standby without
// waiting.
const (
	minPrimaryReads = 4
	primaryReadsCap = 4096
)

// begin initializes the read position from the last write of the user's earlier sessions.
func (pl *router) begin(s *Start) {
	position := &pl.readPosition
	position.firstRead = s.FirstReadWaits
	if s.Written {
		position.set, position.round, position.primaryReads = true, s.Mark, minPrimaryReads
	}
}

// StopWaiting ends the wait for a WAL position sample and sends the waiting read to the primary, unless the
// primary is draining. Because the standby may be far behind, more reads than before will use the primary
// before the next wait.
func (c *Core) StopWaiting() {
	if c.router.stopWaiting() {
		c.resumeReplay()
	}
}

// stopWaiting implements StopWaiting. It returns true if a failed visibility check should now be retried.
func (pl *router) stopWaiting() (again bool) {
	position := &pl.readPosition
	switch {
	case pl.readQueued():
	case pl.awaitsVisibilityRetry():
		position.waiting = false
		return true
	case position.waiting:
		// do not back off if the read waited for another reason, such as a busy pool
		if position.primaryReads >= position.maxPrimaryReads {
			position.maxPrimaryReads = min(4*position.maxPrimaryReads, primaryReadsCap)
		}
		position.waiting, position.primaryReads, position.firstRead = false, 0, false
		pl.input.batch.readsOnPrimary = true
	}
	return false
}

// readQueued reports whether a read is waiting for a standby to catch up while the primary is draining.
func (pl *router) readQueued() bool {
	return pl.draining && pl.readPosition.waiting && !pl.awaitsVisibilityRetry() && len(pl.input.queued) > 0
}

// caughtUp reports whether the standby is known to have replayed the session's read position. If not, it
// requests a new sample. run is the standby's server run, or 0 if unknown.
func (pl *router) caughtUp(backend string, run uint64) bool {
	position := &pl.readPosition
	if !position.set || (run != 0 && run == position.answeredBy) || !pl.env.ReadsOwnWrites() {
		return true
	}
	return replayed(pl.env, backend, position.round+1)
}

// InFlight is the sampling round assigned to a write that has not completed. No sample can include such a
// write.
const InFlight = math.MaxUint64

// hasOthersWrites reports whether the standby has replayed other sessions' writes to the tables that the
// queued messages read. Only writes known at the first check for the batch count, unless one of them was
// still in flight.
func (pl *router) hasOthersWrites(backend string) bool {
	b := &pl.input.batch
	if b.writesRound == InFlight {
		b.writesRound = 0
		tx := pl.exchange.standbyTx()
		snapshot := tx.snapshot && !tx.answered
		for i := range pl.input.queued {
			m := &pl.input.queued[i]
			if m.typ == pgwire.Parse && i+1 < len(pl.input.queued) && pl.input.queued[i+1].typ == pgwire.Bind && pl.input.queued[i+1].st == m.st {
				continue // the Bind that follows has stricter requirements
			}
			snapshot = snapshot || m.beginsReadOnlyTx() && m.verdict.Effects&lb.EffectIsolation != 0
			if tables, ok := m.reads(); ok {
				if snapshot {
					tables = lb.Tables{} // any table, because the whole transaction uses this snapshot
				}
				b.writesRound = max(b.writesRound, pl.env.LastWrite(tables))
			}
		}
	}
	return replayed(pl.env, backend, b.writesRound)
}

// clockSkewed reports whether the queued messages depend on the current time and the standby's clock is
// skewed.
func (pl *router) clockSkewed(backend string) bool {
	return dependsOnTime(pl.input.queued) && pl.env.ClockOff(backend)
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
		if v := queued[i].verdict; v != nil && v.Clock {
			return true
		}
	}
	return false
}

// replayed reports whether the standby has replayed the sample of the given round or a later one, and
// requests a new sample if that could help. Round 0 is always satisfied.
func replayed(env Env, backend string, round uint64) bool {
	if round == 0 {
		return true
	}
	if s := env.Samples(); s != nil {
		for i := range s.Replayed {
			if r := &s.Replayed[i]; r.Backend == backend && r.Round >= round {
				return true
			}
		}
	}
	if round != InFlight {
		env.RequestSample()
	}
	return false
}

// mustWait reports whether a read should wait for a new sample instead of going to the primary, when its
// standby is not known to have caught up.
//
// written means that other sessions have written to the tables being read. They may do so continuously, so
// the read normally does not wait. crowded means that the primary would not respond soon, because it is
// draining or its pool has a long queue. The read then waits, since a sample arrives sooner and a response
// from the primary would send the next reads there too.
func (position *readPosition) mustWait(written, crowded bool) bool {
	position.maxPrimaryReads, position.waiting = max(position.maxPrimaryReads, minPrimaryReads), false
	switch {
	case crowded, position.firstRead:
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

// standbyMayHaveRestarted reports whether the standby may have restarted since it was chosen, in which case
// its replay position may have moved backward. In session mode this matters only if the standby sent the
// session's last response.
func (pl *router) standbyMayHaveRestarted() bool {
	position, b, s := &pl.readPosition, &pl.input.batch, pl.exchange.conn(Standby)
	relies := pl.exchange.pooled() || s.backend == position.standby && position.standbyRun == position.answeredBy
	return b.slot == Standby && relies && pl.exchange.busy() != Standby && !pl.exchange.inStandbyTx() && !b.begun() && s.run != position.answeredBy && b.standbyRun != s.run
}
