package proxy

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// sessionEnv answers what a session's core asks of its surroundings. It is used
// under the session's lock. Times are monotonic's.
type sessionEnv struct {
	shared  *sessions
	session *clientSession
	now     int64 // of the turn under way; 0: not read yet
	shard   int   // of the metrics, in which the session counts
	// counted is where the statements of the server that was in each slot last are.
	slotCounters [session.Standby + 1]struct {
		backend string
		shard   *counterShard
	}
	database *databaseShard // where what the client does is counted, too

	settings lb.LexSettings
	catalog  *databaseCatalog
	rotation lb.Turn
	// forced is the target of the first redirect that matches; "" none.
	redirectTarget    string
	redirects         *lb.Redirects // that forced was taken from
	readBackendChosen bool          // a choice was made:
	readBackend       string        // the server of the session's reads, "" the primary,
	readBackendSince  int64         // at that time
	avoided           string        // a standby to which no connection could be made,
	avoidedUntil      int64         // and until when it is not tried again

	catalogWait *readOnlyWait // nil: no statement of a read-only session waits for the catalog

	userWrite           *userLastWrite // where the user's last write is noted; nil: the session has not written
	writes              *tableWrites   // of its database; nil: nobody has asked
	commit              sessionCommit  // what it is committing
	lastStandbyResponse int64          // when a standby has answered last
	batchSentAt         int64          // when the batch under way was sent
}

// shunTime is for how long a session does not try a standby again that refused it.
const standbyAvoidTime = time.Second

func newSessionEnv(sh *sessions, s *clientSession) *sessionEnv {
	e := &sessionEnv{
		shared:   sh,
		session:  s,
		shard:    int(s.id % uint64(sh.metrics.shards)),
		settings: lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true},
		catalog:  sh.catalogs.forDatabase(s.client.Database),
		rotation: lb.NewTurn(s.id % idRange),
	}
	sh.connector.OfferGuest(s.client.User, s.client.Database, s.client.Credential)
	if l := s.client.loop; l != nil { // where no other processor writes
		e.shard = l.index % sh.metrics.shards
	}
	e.database = sh.databases.of(s.client.Database, e.shard)
	e.database.add(statLogins, 1)
	return e
}

// tick gives the time of the core's calls that follow. A driver that has the time of its
// turn gives it before them. 0 ends a turn: who needs the time next reads the clock, once.
func (e *sessionEnv) setTime(now int64) { e.now = now }

// time returns the time of the turn.
func (e *sessionEnv) time() int64 {
	if e.now == 0 {
		e.now = monotonic()
	}
	return e.now
}

// redirect keeps forced in step with the configuration.
func (e *sessionEnv) updateRedirect() {
	if now := e.shared.redirects.Load(); now != e.redirects {
		e.redirects = now
		e.redirectTarget, _ = now.Match(e.session.client.User, e.session.client.Database, e.session.client.sentAppName)
	}
}

// scratch is as far from others that no two processors write to the same line of their caches.
type scratch struct {
	lb.Scratch
	_ [128]byte
}

// scratches are not each session's own: the one used last is in the processor's caches.
var scratches = sync.Pool{New: func() any { return new(scratch) }}

// ParameterStatus notes the settings that decide how a text is read: those that the client knows of.
func (e *sessionEnv) ParameterStatus(slot session.Slot, name, value []byte, own bool) {
	if sv := e.session.mu.servers[slot]; sv != nil {
		sv.serverConn.NoteParameter(string(name), string(value))
	}
	if !own {
		return
	}
	switch string(name) {
	case "standard_conforming_strings":
		e.settings.StandardConformingStrings = string(value) == "on"
	case "client_encoding":
		e.settings.SafeEncoding = safeEncoding(value)
	}
}

// safeEncoding reports that no byte below 128 is part of a longer character
// (PostgreSQL manual, "Character Set Support": the encodings that a server
// allows are safe).
func safeEncoding(name []byte) bool {
	for _, unsafe := range []string{"SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "UHC", "GB18030", "JOHAB"} {
		if bytes.EqualFold(name, []byte(unsafe)) {
			return false
		}
	}
	return true
}

// Show returns the SELECT that stands for one of pgpool's SHOW commands.
func (e *sessionEnv) Show(name string) string { return (&reporter{e.shared}).sql(name, e.session) }

// Samples returns the latest log positions, nil when they are not the recorded
// primary's.
func (e *sessionEnv) Samples() *cluster.Samples {
	samples, state := e.shared.sampler.Samples(), e.shared.cluster.State()
	if samples == nil || samples.Primary != state.Primary || samples.Timeline != state.Timeline {
		return nil
	}
	return samples
}

// Mark returns the round of sampling that has begun last.
func (e *sessionEnv) Mark() uint64 { return e.shared.sampler.Mark() }

// RequestSample asks for a new round.
func (e *sessionEnv) RequestSample() { e.shared.sampler.Request() }

// ReadsOwnWrites reports whether the session must see its writes and not go back in time.
func (e *sessionEnv) ReadsOwnWrites() bool {
	if e.session.client.readOnly {
		return false // it writes nothing, and stays with its standby
	}
	switch e.shared.cfg.Load().Balance.Consistency {
	case lb.ConsistencyUser, lb.ConsistencySession:
		return true
	case lb.ConsistencyEventual, lb.ConsistencyPrimary:
	}
	return false
}

// MonotonicReads: a session that must not go back in time asks.
func (e *sessionEnv) MonotonicReads() bool { return e.ReadsOwnWrites() }

// KeepsListening: the operator chooses.
func (e *sessionEnv) KeepsListening() bool {
	return e.shared.cfg.Load().Listen.OnFailover == ListenKeep
}

// Synchronous: the cluster has a guarantee.
func (e *sessionEnv) Synchronous() bool { return e.shared.cluster.State().Guarantee != nil }

// DenyOnStandby sends statements with that fingerprint to the primary for a while.
func (e *sessionEnv) DenyOnStandby(sql []byte) {
	now := e.time()
	e.shared.classifier.Load().Deny(e.session.client.Database, e.settings, sql, now, now+int64(denyTime))
	e.shared.denials.Add(1)
	denials := &e.shared.denials // and not the session
	time.AfterFunc(denyTime, func() { denials.Add(1) })
}

// NotePrimaryOnly has read-only transactions that begin so begin on the primary for a while.
func (e *sessionEnv) NotePrimaryOnly(first *lb.Verdict) {
	e.shared.primaryOnlyReads.add(first, e.time())
}

// IsPrimaryOnly reports such a one.
func (e *sessionEnv) IsPrimaryOnly(first *lb.Verdict) bool {
	return e.shared.primaryOnlyReads.has(first, e.time)
}

// NoteNoLastValue saves the server questions that it answers with an error.
func (e *sessionEnv) NoteNoLastValue(v *lb.Verdict) { e.shared.noLastVal.add(v, e.time()) }

// HasNoLastValue reports such a statement.
func (e *sessionEnv) HasNoLastValue(v *lb.Verdict) bool { return e.shared.noLastVal.has(v, e.time) }

// ClockOff reports a standby whose clock is not the primary's. Where that one may not be asked reads go on.
func (e *sessionEnv) ClockOff(standby string) bool {
	r := e.shared.routing.Load()
	return r != nil && r.primary == primaryOpen && slices.ContainsFunc(r.standbys, func(c lb.Candidate) bool { return c.Name == standby && c.ClockOff })
}

// CloseIdle closes the connections to that server that nobody uses, and those that listen for DDL.
// The server waits for their end for a while by itself.
func (e *sessionEnv) CloseIdle(slot session.Slot) {
	e.shared.ddlWatch.suspend()
	if sv := e.session.mu.servers[slot]; sv != nil {
		backend := sv.serverConn.Backend
		e.session.spawn(func() { e.shared.pools.CloseIdle(backend) })
	}
}

// NoteWrites notes the user's last write, and those to the tables.
func (e *sessionEnv) NoteWrites(tables []lb.Tables) {
	if e.session.client.readOnly {
		return
	}
	mark := e.Mark()
	e.userWrite = e.shared.lastWrites.note(e.userWrite, userDatabase{e.session.client.User, e.session.client.Database}, mark)
	if len(tables) > 0 {
		e.writes = e.shared.writes.note(e.writes, e.session.client.Database, tables, mark)
	}
}

// beginBehindWrites has the session begin where the user's last one ended.
func (e *sessionEnv) startAfterLastWrite(start *session.Start) {
	if e.session.client.readOnly {
		return
	}
	if e.shared.cfg.Load().Balance.Consistency == lb.ConsistencyUser {
		start.FirstReadWaits = true
		return
	}
	start.Mark, start.Written = e.shared.lastWrites.of(userDatabase{e.session.client.User, e.session.client.Database})
	start.FirstReadWaits = start.Written
}

// LastWrite returns the round of sampling that a standby must have replayed for a read of these
// tables. Without a primary nobody can say where a write was; reads go on.
func (e *sessionEnv) LastWrite(tables lb.Tables) (round uint64) {
	if r := e.shared.routing.Load(); r == nil || r.primary == primaryAbsent || !e.ReadsOwnWrites() {
		return 0
	}
	e.writes, round = e.shared.writes.last(e.writes, e.session.client.Database, tables)
	if round != session.InFlight && e.shared.cfg.Load().Balance.Consistency != lb.ConsistencyUser {
		return 0
	}
	return round
}

// SetWritesInFlight notes what the session is committing, where a standby may show it long before the
// primary does.
func (e *sessionEnv) SetWritesInFlight(tables []lb.Tables) {
	if len(tables) == 0 {
		e.commit.end()
		return
	}
	if r := e.shared.routing.Load(); r == nil || !r.commitsWait || e.session.client.readOnly {
		return
	}
	if sv := e.session.mu.servers[session.Primary]; sv != nil {
		e.commit.begin(e.shared.writes.of(e.session.client.Database, tables), tables, sv.serverConn.PID)
	}
}

// counters returns what counts for the server in a slot; nil: there is none.
func (e *sessionEnv) counters(slot session.Slot) *counterShard {
	sv := e.session.mu.servers[slot]
	if sv == nil {
		return nil
	}
	c := &e.slotCounters[slot]
	if c.shard == nil || c.backend != sv.serverConn.Backend {
		c.backend, c.shard = sv.serverConn.Backend, &e.shared.metrics.of(sv.serverConn.Backend)[e.shard]
	}
	return c.shard
}

// Completed counts a statement by its command tag.
func (e *sessionEnv) Completed(slot session.Slot, tag []byte) {
	if c := e.counters(slot); c != nil {
		c.completed(e.session.effectiveSlot(slot), tag)
	}
	e.session.clock.committed = e.session.clock.committed || string(tag) == "COMMIT"
}

// Failed counts an error.
func (e *sessionEnv) Failed(slot session.Slot, fatal bool) {
	if c := e.counters(slot); c != nil {
		c.failed(fatal)
	}
}

// SuspectPrimary asks for a write probe.
func (e *sessionEnv) SuspectPrimary() {
	if !e.session.client.readOnly {
		e.shared.suspectErrors.Add(1)
	}
}

// Routed notes when a batch was sent.
func (e *sessionEnv) Routed(session.Slot) { e.batchSentAt = e.time() }

// Answered measures how long it took.
func (e *sessionEnv) Answered(slot session.Slot) {
	e.catalogWait = nil
	if slot == session.Standby {
		e.lastStandbyResponse = e.time()
	}
	e.shared.metrics.duration[routeOf(e.session.effectiveSlot(slot))].observe(e.shard, time.Duration(e.time()-e.batchSentAt))
	e.database.add(statQueries, 1)
	e.database.addDuration(statQueryTime, e.batchSentAt, e.time())
	if !e.session.mu.core.InTransaction() {
		e.database.add(statTransactions, 1)
		e.database.addDuration(statTransactionTime, cmp.Or(e.session.clock.transaction.Load(), e.batchSentAt), e.time())
	}
	e.session.clock.answered = true
}
