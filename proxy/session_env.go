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

// sessionEnv gives one session's state machine access to the rest of the proxy, by implementing session.Env.
// It is used only while the session's lock is held. Its timestamps come from the function monotonic.
type sessionEnv struct {
	shared  *sessions
	session *clientSession
	now     int64 // cached time for the current calls into the session core; 0 if not read yet
	shard   int   // index of the metrics shard that this session updates
	// slotCounters caches, for each slot, the counters of the backend that was last attached there.
	slotCounters [session.Standby + 1]struct {
		backend string
		shard   *counterShard
	}
	database *databaseShard // counters of the session's database

	settings lb.LexSettings
	catalog  *databaseCatalog
	rotation lb.Turn
	// redirectTarget is the target of the first matching entry of balance.redirects. It is empty if none
	// matches.
	redirectTarget    string
	redirects         *lb.Redirects // the redirects from which redirectTarget was computed
	readBackendChosen bool          // true after a server was chosen for reads
	readBackend       string        // server chosen for reads; empty means the primary
	readBackendSince  int64         // when readBackend was chosen
	avoided           string        // standby to which the session recently failed to connect
	avoidedUntil      int64         // time until which the avoided standby is not tried again

	catalogWait *readOnlyWait // nil unless a read-only session is waiting for a catalog reload

	userWrite           *userLastWrite // record of the user's last write; nil until the session writes
	writes              *tableWrites   // write history of the session's database; nil until it is needed
	commit              sessionCommit  // the session's commit in progress
	lastStandbyResponse int64          // when a standby last completed a batch for this session
	batchSentAt         int64          // when the current batch was sent
}

// standbyAvoidTime is how long a session avoids a standby after it failed to connect to it.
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
	if l := s.client.loop; l != nil { // use the loop's own shard, to avoid contention between CPUs
		e.shard = l.index % sh.metrics.shards
	}
	e.database = sh.databases.shardFor(s.client.Database, e.shard)
	e.database.add(statLogins, 1)
	return e
}

// setTime sets the cached time for the following calls into the session core. An event loop passes the start
// time of its iteration. Passing 0 clears the cache, so that the next call of time reads the clock.
func (e *sessionEnv) setTime(now int64) { e.now = now }

// time returns the cached monotonic time, reading the clock if none is cached.
func (e *sessionEnv) time() int64 {
	if e.now == 0 {
		e.now = monotonic()
	}
	return e.now
}

// updateRedirect recomputes redirectTarget if balance.redirects has been reloaded.
func (e *sessionEnv) updateRedirect() {
	if now := e.shared.redirects.Load(); now != e.redirects {
		e.redirects = now
		e.redirectTarget, _ = now.Match(e.session.client.User, e.session.client.Database, e.session.client.sentAppName)
	}
}

// scratch is an lb.Scratch with padding, so that two CPUs never write to the same cache line.
type scratch struct {
	lb.Scratch
	_ [128]byte
}

// scratches is shared by all sessions, because a recently used buffer is likely to be in the CPU cache.
var scratches = sync.Pool{New: func() any { return new(scratch) }}

// ParameterStatus records a parameter that a server has reported. own is true if the client sees the value
// too. In that case it also updates the settings that affect how the client's query strings are tokenized.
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

// safeEncoding reports whether the named encoding never uses ASCII bytes inside multibyte characters. All
// server encodings are safe (PostgreSQL manual, "Character Set Support").
func safeEncoding(name []byte) bool {
	for _, unsafe := range []string{"SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "UHC", "GB18030", "JOHAB"} {
		if bytes.EqualFold(name, []byte(unsafe)) {
			return false
		}
	}
	return true
}

// Show returns the SELECT that emulates one of pgpool-II's SHOW commands.
func (e *sessionEnv) Show(name string) string { return (&reporter{e.shared}).sql(name, e.session) }

// Samples returns the latest sampled WAL positions. It returns nil if they were not taken for the current
// primary and timeline.
func (e *sessionEnv) Samples() *cluster.Samples {
	samples, state := e.shared.sampler.Samples(), e.shared.cluster.State()
	if samples == nil || samples.Primary != state.Primary || samples.Timeline != state.Timeline {
		return nil
	}
	return samples
}

// Mark returns the number of the most recently started round of WAL position sampling.
func (e *sessionEnv) Mark() uint64 { return e.shared.sampler.Mark() }

// RequestSample requests a new round of WAL position sampling.
func (e *sessionEnv) RequestSample() { e.shared.sampler.Request() }

// ReadsOwnWrites reports whether the session's reads must reflect its own writes and everything that it has
// already seen.
func (e *sessionEnv) ReadsOwnWrites() bool {
	if e.session.client.readOnly {
		return false // a read-only session never writes, and uses one server at a time
	}
	switch e.shared.cfg.Load().Balance.Consistency {
	case lb.ConsistencyUser, lb.ConsistencySession:
		return true
	case lb.ConsistencyEventual, lb.ConsistencyPrimary:
	}
	return false
}

// MonotonicReads reports whether a read must never return older data than the session has already seen.
func (e *sessionEnv) MonotonicReads() bool { return e.ReadsOwnWrites() }

// KeepsListening reports whether listen.on_failover is "keep".
func (e *sessionEnv) KeepsListening() bool {
	return e.shared.cfg.Load().Listen.OnFailover == ListenKeep
}

// Synchronous reports whether pgproxy manages synchronous replication in this cluster.
func (e *sessionEnv) Synchronous() bool { return e.shared.cluster.State().Guarantee != nil }

// DenyOnStandby routes statements with the same fingerprint as sql to the primary for denyTime.
func (e *sessionEnv) DenyOnStandby(sql []byte) {
	now := e.time()
	e.shared.classifier.Load().Deny(e.session.client.Database, e.settings, sql, now, now+int64(denyTime))
	e.shared.denials.Add(1)
	denials := &e.shared.denials // capture only the counter, so that the timer does not keep the session in memory
	time.AfterFunc(denyTime, func() { denials.Add(1) })
}

// NotePrimaryOnly records that a standby could not finish a read-only transaction. first is the verdict on
// that transaction's first query. For denyTime, read-only transactions that start with the same query go to
// the primary.
func (e *sessionEnv) NotePrimaryOnly(first *lb.Verdict) {
	e.shared.primaryOnlyReads.add(first, e.time())
}

// IsPrimaryOnly reports whether a standby recently failed to finish a read-only transaction that began with
// the same query.
func (e *sessionEnv) IsPrimaryOnly(first *lb.Verdict) bool {
	return e.shared.primaryOnlyReads.has(first, e.time)
}

// NoteNoLastValue records that pgproxy's own query for lastval() failed after the statement with verdict v,
// so that the failing query is not repeated for denyTime.
func (e *sessionEnv) NoteNoLastValue(v *lb.Verdict) { e.shared.noLastVal.add(v, e.time()) }

// HasNoLastValue reports whether pgproxy's own query for lastval() recently failed after the statement with
// verdict v.
func (e *sessionEnv) HasNoLastValue(v *lb.Verdict) bool { return e.shared.noLastVal.has(v, e.time) }

// ClockOff reports whether the standby's clock may differ from the primary's, that is, is not known to agree
// with it. It returns false while the primary is unavailable or paused, so that reads can continue on the
// standby.
func (e *sessionEnv) ClockOff(standby string) bool {
	r := e.shared.routing.Load()
	return r != nil && r.primary == primaryOpen && slices.ContainsFunc(r.standbys, func(c lb.Candidate) bool { return c.Name == standby && c.ClockOff })
}

// CloseIdle closes the idle connections to the server in slot and all connections that listen for DDL. It is
// called before statements such as DROP DATABASE. It does not wait for the connections to close, because
// PostgreSQL itself waits a few seconds for other sessions to exit.
func (e *sessionEnv) CloseIdle(slot session.Slot) {
	e.shared.ddlWatch.suspend()
	if sv := e.session.mu.servers[slot]; sv != nil {
		backend := sv.serverConn.Backend
		e.session.spawn(func() { e.shared.pools.CloseIdle(backend) })
	}
}

// NoteWrites records a completed write, both as the user's last write and for the given tables. It does
// nothing for a read-only session.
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

// startAfterLastWrite fills in start so that the new session's first read sees the earlier writes of the same
// user. It does nothing for a read-only session.
func (e *sessionEnv) startAfterLastWrite(start *session.Start) {
	if e.session.client.readOnly {
		return
	}
	if e.shared.cfg.Load().Balance.Consistency == lb.ConsistencyUser {
		start.FirstReadWaits = true
		return
	}
	start.Mark, start.Written = e.shared.lastWrites.lookup(userDatabase{e.session.client.User, e.session.client.Database})
	start.FirstReadWaits = start.Written
}

// LastWrite returns how far a standby must have caught up to serve a read of these tables. The result is the
// number of a round of WAL position sampling, or session.InFlight while a commit to the tables is in
// progress. A round number is returned only if balance.consistency is "user".
//
// It returns 0 if the writes to the tables impose no wait. That includes the time without a primary, because
// the WAL position of a write cannot be sampled then and reads must continue.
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

// SetWritesInFlight records the tables that the session may be committing to; an empty list clears them. They
// are tracked only under synchronous replication, where a commit can be visible on a standby long before it
// is on the primary.
func (e *sessionEnv) SetWritesInFlight(tables []lb.Tables) {
	if len(tables) == 0 {
		e.commit.end()
		return
	}
	if r := e.shared.routing.Load(); r == nil || !r.commitsWait || e.session.client.readOnly {
		return
	}
	if sv := e.session.mu.servers[session.Primary]; sv != nil {
		e.commit.begin(e.shared.writes.entryFor(e.session.client.Database, tables), tables, sv.serverConn.PID)
	}
}

// counters returns the session's shard of the counters for the server in slot, or nil if the slot is empty.
func (e *sessionEnv) counters(slot session.Slot) *counterShard {
	sv := e.session.mu.servers[slot]
	if sv == nil {
		return nil
	}
	c := &e.slotCounters[slot]
	if c.shard == nil || c.backend != sv.serverConn.Backend {
		c.backend, c.shard = sv.serverConn.Backend, &e.shared.metrics.forBackend(sv.serverConn.Backend)[e.shard]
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

// Failed counts an error from the server in slot.
func (e *sessionEnv) Failed(slot session.Slot, fatal bool) {
	if c := e.counters(slot); c != nil {
		c.failed(fatal)
	}
}

// SuspectPrimary counts an error that suggests that the primary cannot write. The count is reported by
// Traffic and can trigger a write probe.
func (e *sessionEnv) SuspectPrimary() {
	if !e.session.client.readOnly {
		e.shared.suspectErrors.Add(1)
	}
}

// Routed records the time at which a query or pipeline was sent to a server, for the duration metrics.
func (e *sessionEnv) Routed(session.Slot) { e.batchSentAt = e.time() }

// Answered updates the duration metrics and statistics when a server has completed a batch.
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
