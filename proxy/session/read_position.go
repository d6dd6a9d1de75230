package session

import (
	"math"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// readPosition is the log position that a standby must have replayed before the session may read from
// it. It covers everything that the session has seen or written on other servers. It is kept as a round
// of sampling (package health), since each round knows its log position.
type readPosition struct {
	answeredBy uint64 // run of the server that gave the last answer
	standby    string // the standby that answered last,
	standbyRun uint64 // and its run

	// primaryReads counts reads that went to the primary because the standby was not known to have
	// caught up. After maxPrimaryReads of them a read waits for the next sample instead.
	primaryReads, maxPrimaryReads int32
	waiting                       bool // for a sample; the queued messages wait, too

	// notified: the primary has sent a notification since a standby was last known to have caught up.
	notified bool
	// firstRead: the session has not read yet. Its first read waits for a sample instead of going to
	// the primary, because many sessions read once.
	firstRead bool

	set   bool
	round uint64 // the standby must have replayed the sample of a later round
}

// noteAnswer is called when the server in that slot has answered. All other servers must replay a
// sample that is taken after this moment.
func (pl *router) noteResponse(slot Slot) {
	position := &pl.readPosition
	position.answeredBy = pl.exchange.conn(slot).run
	if slot == Standby {
		position.standby, position.standbyRun = pl.exchange.conn(slot).backend, position.answeredBy
	}
	if position.notified { // the standby's answer may be older than the notification
		position.answeredBy = pl.exchange.conn(Primary).run
	}
	position.set, position.round = true, pl.env.Mark()
	if slot == Standby && pl.env.MonotonicReads() {
		pl.monotonic.unconfirmed, pl.monotonic.asking = true, false
	}
}

// answeredLast reports that the server has given the session's last answer.
func (pl *router) answeredLast(s *server) bool { return pl.readPosition.answeredBy == s.run }

// waitForSample has the queued messages wait for a sample, or not any more.
func (pl *router) waitForSample(on bool) { pl.readPosition.waiting = on }

// notified is called when the primary has sent a notification: the client may want to read what that
// tells of.
func (pl *router) noteNotification() {
	pl.readPosition.notified = true
	pl.noteResponse(Primary)
}

// minPrimaryReads and mostPrimaryReads bound maxPrimaryReads. A sample takes longer than a read. But
// each answer of the primary raises the session's readPosition, so that a session which reads without a
// pause would never come back from there.
const (
	minPrimaryReads = 4
	primaryReadsCap = 4096
)

// begin has the session begin where the user's last one ended.
func (pl *router) begin(s *Start) {
	position := &pl.readPosition
	position.firstRead = s.FirstReadWaits
	if s.Written {
		position.set, position.round, position.primaryReads = true, s.Mark, minPrimaryReads
	}
}

// StopWaiting has the primary take the read that waits, unless nothing may begin there. More of the reads
// that follow will go there than the last time, because the standby may be far behind.
func (c *Core) StopWaiting() {
	if c.router.stopWaiting() {
		c.resumeReplay()
	}
}

// stopWaiting does so, and returns true if it is time to ask again what the primary shows.
func (pl *router) stopWaiting() (again bool) {
	position := &pl.readPosition
	switch {
	case pl.readQueued():
	case pl.awaitsVisibilityRetry():
		position.waiting = false
		return true
	case position.waiting:
		if position.primaryReads >= position.maxPrimaryReads { // else it only waited because of the pool's queue
			position.maxPrimaryReads = min(4*position.maxPrimaryReads, primaryReadsCap)
		}
		position.waiting, position.primaryReads, position.firstRead = false, 0, false
		pl.input.batch.readsOnPrimary = true
	}
	return false
}

// readQueued reports that a read waits for a standby because nothing may begin on the primary.
func (pl *router) readQueued() bool {
	return pl.draining && pl.readPosition.waiting && !pl.awaitsVisibilityRetry() && len(pl.input.queued) > 0
}

// caughtUp reports that the standby is known to have replayed the session's readPosition. If it is not,
// caughtUp requests a sample. run is the server's run; 0: not known.
func (pl *router) caughtUp(backend string, run uint64) bool {
	position := &pl.readPosition
	if !position.set || (run != 0 && run == position.answeredBy) || !pl.env.ReadsOwnWrites() {
		return true
	}
	return replayed(pl.env, backend, position.round+1)
}

// InFlight is the round of a write that has not been answered: no sample has it.
const InFlight = math.MaxUint64

// writesSeen reports that the standby has what others had written to the tables of the queued reads
// when these were classified. Later writes need not be seen.
func (pl *router) hasOthersWrites(backend string) bool {
	b := &pl.input.batch
	if b.writesRound == InFlight {
		b.writesRound = 0
		tx := pl.exchange.standbyTx()
		snapshot := tx.snapshot && !tx.answered
		for i := range pl.input.queued {
			m := &pl.input.queued[i]
			if m.typ == pgwire.Parse && i+1 < len(pl.input.queued) && pl.input.queued[i+1].typ == pgwire.Bind && pl.input.queued[i+1].st == m.st {
				continue // that needs more
			}
			snapshot = snapshot || m.beginsReadOnlyTx() && m.verdict.Effects&lb.EffectIsolation != 0
			if tables, ok := m.reads(); ok {
				if snapshot {
					tables = lb.Tables{} // the rest of the transaction sees the same
				}
				b.writesRound = max(b.writesRound, pl.env.LastWrite(tables))
			}
		}
	}
	return replayed(pl.env, backend, b.writesRound)
}

// clockOff reports that the queued messages ask for the time, and that the standby's clock is off.
func (pl *router) clockSkewed(backend string) bool {
	return dependsOnTime(pl.input.queued) && pl.env.ClockOff(backend)
}

// reads returns what the answer to the message depends on, and false if it needs no data. A portal has the snapshot of its
// Bind, however often it is executed. To parse or describe a statement takes what is defined, and not the rows: the client
// relies on the columns that it is told of, also where a write to the table comes next.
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

// asksTime reports that the answer to these messages depends on the time.
func dependsOnTime(queued []message) bool {
	for i := range queued {
		if v := queued[i].verdict; v != nil && v.Clock {
			return true
		}
	}
	return false
}

// replayed reports that the standby has replayed the sample of that round or of a later one. 0: none is
// needed.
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

// mustWait decides about a read whose standby is not known to have caught up. true: the read
// waits for a sample; false: the primary takes it. written: others have written to what it reads, and
// may do so all the time. crowded: the primary would not answer soon. A wait for a connection to the primary takes longer than one for a sample.
// And each answer from there would send the session's next reads there, too. A primary on which nothing
// may begin would not answer before a pause has ended.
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

// standbyCaughtUp is called when a standby is known to have replayed the session's readPosition.
func (position *readPosition) standbyCaughtUp() {
	position.waiting, position.primaryReads, position.maxPrimaryReads = false, 0, minPrimaryReads
	position.notified, position.firstRead = false, false
}

// restarted reports that the standby may have been restarted since it was chosen, and so have gone back. Outside of
// transaction mode the choice depends on that only if the standby has given the session's last answer.
func (pl *router) standbyMayHaveRestarted() bool {
	position, b, s := &pl.readPosition, &pl.input.batch, pl.exchange.conn(Standby)
	relies := pl.exchange.pooled() || s.backend == position.standby && position.standbyRun == position.answeredBy
	return b.slot == Standby && relies && pl.exchange.busy() != Standby && !pl.exchange.inStandbyTx() && !b.begun() && s.run != position.answeredBy && b.standbyRun != s.run
}
