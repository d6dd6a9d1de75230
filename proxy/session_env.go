package proxy

import (
	"bytes"
	"cmp"
	"slices"
	"time"
	"unique"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/consistency"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// sessionEnv gives one session's state machine access to the rest of the proxy, by implementing core.Env.
// It is used only while the session's lock is held. Its timestamps come from monotonic.Now.
type sessionEnv struct {
	cluster  *upstream.Cluster
	database *upstream.Database
	session  *clientSession
	now      int64 // cached time for the current calls into the session core; 0 if not read yet
	shard    int   // index of the metrics shard that this session updates
	// slotCounters caches, for each slot, the counters of the backend that was last attached there.
	slotCounters [core.Standby + 1]struct {
		backend string
		shard   *stats.BackendShard
	}
	stats *stats.DatabaseShard // counters of the session's database
	user  *stats.User          // counters of its database and role; does not change once the session is registered

	settings lb.LexSettings
	rotation lb.Turn
	// redirectTarget is the target of the first matching entry of balance.redirects. It is empty if none
	// matches.
	redirectTarget    string
	redirects         *lb.Redirects // the redirects from which redirectTarget was computed
	readBackendChosen bool          // true after a server was chosen for reads
	pickedStandby     bool          // true after keepOrPickStandby has picked one by weight
	readBackend       string        // server chosen for reads; empty means the primary
	readBackendSince  int64         // when readBackend was chosen or last kept
	avoided           string        // standby to which the session recently failed to connect
	avoidedUntil      int64         // time until which the avoided standby is not tried again
	// readBackendWeights are the weights by which readBackend was chosen.
	readBackendWeights weights
	fresh              *freshReads // nil until a read must wait for all commits

	prepare prepareState
	hostUse *hostUse // nil unless a read-only session has run a statement while a host differed

	catalogWait *readOnlyWait     // nil unless a read-only session is waiting for a catalog reload
	exports     *upstream.Exports // nil unless the open transaction has exported a snapshot
	vacancy     *vacancy          // nil unless the batch needs a database for itself

	userWrite           *consistency.LastWrite // record of the user's last write; nil until the session writes
	loginRound          uint64                 // see startWithoutPrimary
	commit              consistency.Commit     // the session's commit in progress
	lastStandbyResponse int64                  // when a standby last completed a batch for this session
	batchSentAt         int64                  // when the current batch was sent
	movableTxBegan      int64                  // when the last transaction began that could move to the primary
}

// standbyAvoidTime is how long a session avoids a standby after it failed to connect to it.
const standbyAvoidTime = time.Second

func newSessionEnv(s *clientSession) *sessionEnv {
	c := s.cluster
	e := &sessionEnv{
		cluster:  c,
		database: c.Database(s.client.Database),
		session:  s,
		user:     c.Metrics.Users.Other(),
		settings: lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true},
		rotation: lb.NewTurn(s.id % idRange),
		prepare:  prepareState{untilSample: uint8(s.id % sampleEvery)}, // many sessions run only a few statements
	}
	c.Connector.OfferGuest(s.client.role(), s.client.Database, s.client.serverCredential())
	if l := s.client.loop.Load(); l != nil { // use the loop's own shard, to avoid contention between CPUs
		e.useShard(uint64(l.index))
	} else {
		e.useShard(s.id)
	}
	e.stats.Add(stats.Logins, 1)
	if s.client.transactionMode {
		c.NoteTransactionMode()
	}
	return e
}

// useShard makes the session update the counters of the event loop or session with number n.
func (e *sessionEnv) useShard(n uint64) {
	e.shard = e.cluster.Metrics.Shard(n)
	e.stats = e.database.Stats.Shard(e.shard)
	clear(e.slotCounters[:])
}

// setTime sets the cached time for the following calls into the session core. An event loop passes the start
// time of its iteration. Passing 0 clears the cache, so that the next call of time reads the clock.
func (e *sessionEnv) setTime(now int64) { e.now = now }

// time returns the cached monotonic time, reading the clock if none is cached.
func (e *sessionEnv) time() int64 {
	if e.now == 0 {
		e.now = monotonic.Now()
	}
	return e.now
}

// updateRedirect recomputes redirectTarget if balance.redirects has been reloaded.
func (e *sessionEnv) updateRedirect() {
	if now := e.cluster.Settings().Redirects; now != e.redirects {
		e.redirects = now
		e.redirectTarget, _ = now.Match(e.session.client.User, e.session.client.Database, e.session.client.sentAppName)
	}
}

// ParameterStatus records a parameter that a server has reported. own is true if the client sees the value
// too. In that case it also updates the settings that affect how the client's query strings are tokenized.
func (e *sessionEnv) ParameterStatus(slot core.Slot, name, value []byte, own bool) {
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
		e.settings.SafeEncoding, e.settings.Encoding = safeEncoding(value), unique.Make(string(value)).Value()
	}
}

// SharesReadOnlyDefault implements core.Env. If the probes have yet to see the value, it presumes that servers which agreed
// have both been reloaded.
func (e *sessionEnv) SharesReadOnlyDefault(standby string, on bool) bool {
	seen := e.cluster.Observations()
	primary := seen[e.cluster.State().Primary]
	return primary.Ready && (primary.DefaultsToReadOnly == on || primary.DefaultsToReadOnly == seen[standby].DefaultsToReadOnly)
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
func (e *sessionEnv) Show(name string) string {
	return (&reporter{e.session.upstream}).sql(name, e.session)
}

// Samples returns the WAL positions by which reads are routed, or nil if there are none.
func (e *sessionEnv) Samples() *cluster.Samples { return e.cluster.Positions() }

// Mark returns the number of the most recently started round of WAL position sampling.
func (e *sessionEnv) Mark() uint64 { return e.cluster.Sampler.Mark() }

// ReadsOwnWrites reports whether the session's reads must reflect its own writes and everything that it has
// already seen.
func (e *sessionEnv) ReadsOwnWrites() bool {
	if e.session.client.readOnly {
		return false // a read-only session never writes, and uses one server at a time
	}
	switch e.cluster.Settings().Balance.Consistency {
	case lb.ConsistencyCluster, lb.ConsistencyUser, lb.ConsistencySession:
		return true
	case lb.ConsistencyEventual, lb.ConsistencyPrimary:
	}
	return false
}

// MonotonicReads reports whether a read must never return older data than the session has already seen.
func (e *sessionEnv) MonotonicReads() bool { return e.ReadsOwnWrites() }

// KeepsListening reports whether listen.on_failover is "keep".
func (e *sessionEnv) KeepsListening() bool {
	return e.cluster.Settings().KeepListening
}

// Synchronous reports whether pgproxy manages synchronous replication in this cluster.
func (e *sessionEnv) Synchronous() bool { return e.cluster.State().Guarantee != nil }

// PrimaryHidesWarnings implements core.Env.
func (e *sessionEnv) PrimaryHidesWarnings() bool {
	r := e.cluster.Routing.Load()
	return r != nil && r.HidesWarnings
}

// ClockOff reports whether the standby's clock may differ from the primary's, that is, is not known to agree
// with it. It returns false while the primary is unavailable or paused, so that reads can continue on the
// standby.
func (e *sessionEnv) ClockOff(standby string) bool {
	r := e.cluster.Routing.Load()
	off := func(c lb.Candidate) bool { return c.Name == standby && c.ClockOff }
	return r != nil && e.cluster.Availability() == upstream.PrimaryOpen &&
		(slices.ContainsFunc(r.Standbys, off) || slices.ContainsFunc(r.FarStandbys, off))
}

// HostDifferences implements core.Env.
func (e *sessionEnv) HostDifferences() lb.HostDifferences {
	if r := e.cluster.Routing.Load(); r != nil {
		return r.Hosts
	}
	return nil
}

// NoteWrites records a completed write, both as the user's last write and for the given tables. It does
// nothing for a read-only session.
func (e *sessionEnv) NoteWrites(tables []lb.Tables) {
	if e.session.client.readOnly {
		return
	}
	e.userWrite = e.database.NoteWrites(e.userWrite, e.session.client.User, tables)
}

// startAfterLastWrite fills in start so that the new session's first read sees the earlier writes of the same
// user. It does nothing for a read-only session.
func (e *sessionEnv) startAfterLastWrite(start *core.Start) {
	if e.session.client.readOnly {
		return
	}
	if e.cluster.Consistency() == lb.ConsistencyUser {
		start.FirstReadWaits = true
		return
	}
	start.Mark, start.Written = e.database.LastWriteBy(e.session.client.User)
	start.FirstReadWaits = start.Written
}

// startWithoutPrimary replaces startAfterLastWrite for a session that cannot start on the primary. No standby may be known
// to have the user's last write, so only the reads of recently written tables wait for it.
func (e *sessionEnv) startWithoutPrimary() {
	if mark, written := e.database.LastWriteBy(e.session.client.User); written {
		e.loginRound = mark + 1
	}
}

// LastWrite returns how far a standby must have caught up to serve a read of these tables. The result is the
// number of a round of WAL position sampling, or core.InFlight while a commit to the tables is in
// progress. It is 0 if the writes to the tables impose no wait.
func (e *sessionEnv) LastWrite(tables lb.Tables) (round uint64) {
	if e.ReadsAllWrites() {
		return e.lastPossibleWrite(tables)
	}
	if !e.ReadsOwnWrites() {
		return 0
	}
	if e.PrimaryAbsent() {
		round = e.database.LastSeenWriteTo(tables)
	} else {
		round = e.database.LastWriteTo(tables)
	}
	if round != core.InFlight && e.cluster.Consistency() != lb.ConsistencyUser {
		return min(round, e.loginRound)
	}
	return round
}

// SetWritesInFlight records the tables that the session may be committing to; an empty list clears them. They
// are tracked only under synchronous replication, where a commit can be visible on a standby long before it
// is on the primary.
func (e *sessionEnv) SetWritesInFlight(tables []lb.Tables) {
	if len(tables) == 0 {
		e.commit.End()
		return
	}
	if r := e.cluster.Routing.Load(); r == nil || !r.CommitsWait || e.session.client.readOnly {
		return
	}
	if sv := e.session.mu.servers[core.Primary]; sv != nil {
		e.database.BeginCommit(&e.commit, tables, sv.serverConn.PID)
	}
}

// counters returns the session's shard of the counters for the server in slot, or nil if the slot is empty.
func (e *sessionEnv) counters(slot core.Slot) *stats.BackendShard {
	sv := e.session.mu.servers[slot]
	if sv == nil {
		return nil
	}
	c := &e.slotCounters[slot]
	if c.shard == nil || c.backend != sv.serverConn.Backend {
		c.backend, c.shard = sv.serverConn.Backend, &e.cluster.Metrics.ForBackend(sv.serverConn.Backend)[e.shard]
	}
	return c.shard
}

// Completed counts a statement by its command tag.
func (e *sessionEnv) Completed(slot core.Slot, tag []byte) {
	if c := e.counters(slot); c != nil {
		c.Completed(e.session.effectiveSlot(slot), tag)
	}
	e.session.clock.committed = e.session.clock.committed || string(tag) == "COMMIT"
}

// Failed counts an error from the server in slot.
func (e *sessionEnv) Failed(slot core.Slot, fatal bool) {
	if c := e.counters(slot); c != nil {
		c.Failed(fatal)
	}
}

// SentError implements core.Env.
func (e *sessionEnv) SentError() { e.user.Failed() }

// SuspectPrimary counts an error that suggests that the primary cannot write. The count is reported by
// Traffic and can trigger a write probe.
func (e *sessionEnv) SuspectPrimary() {
	if !e.session.client.readOnly {
		e.session.upstream.suspectErrors.Add(1)
	}
}

// Routed records the time at which a query or pipeline was sent to a server, for the duration metrics.
func (e *sessionEnv) Routed(core.Slot) {
	e.batchSentAt = e.time()
	e.session.noteRouted()
}

// Answered updates the duration metrics and statistics when a server has completed a batch.
func (e *sessionEnv) Answered(slot core.Slot) {
	e.catalogWait = nil
	e.endVacancy()
	if slot == core.Standby {
		e.lastStandbyResponse = e.time()
	}
	if e.fresh != nil {
		e.fresh.answered(slot, e.time(), time.Duration(e.time()-e.batchSentAt))
	}
	e.cluster.Metrics.BatchDone(e.shard, e.session.effectiveSlot(slot), time.Duration(e.time()-e.batchSentAt))
	e.stats.Add(stats.Queries, 1)
	e.stats.AddDuration(stats.QueryTime, e.batchSentAt, e.time())
	if !e.session.mu.core.InTransaction() {
		e.countTransaction(e.batchSentAt)
	}
	e.session.clock.answered = true
}

// countTransaction counts a transaction that ends now. began is its start, unless the session's clock has one.
func (e *sessionEnv) countTransaction(began int64) {
	took := max(e.time()-cmp.Or(e.session.clock.transaction.Load(), began), 0)
	e.stats.Add(stats.Transactions, 1)
	e.stats.Add(stats.TransactionTime, uint64(took))
	e.user.TransactionEnded(e.shard, time.Duration(took))
}

// checkVisibility starts a check that every commit visible on the given standby is also visible on the
// primary, unless this request was already submitted. The session core receives the result. s.mu must be
// held.
func (s *clientSession) checkVisibility(question core.ShownQuestion) {
	if question.Number == s.mu.visibilityRequest || s.over() {
		return
	}
	s.mu.visibilityRequest = question.Number
	asked := monotonic.Now()
	since, passedCommit := s.env.lastStandbyResponse, s.env.fresh != nil && s.env.fresh.passedCommit
	s.cluster.Visibility.Submit(question.Standby, consistency.VisibilityRequest{Since: since, CountsOwn: passedCommit, Done: func(shows bool) {
		s.callCore(func(machine *core.Core) {
			if f, now := s.env.fresh, monotonic.Now(); f != nil {
				f.primaryBehind = !shows
				f.passedCommit = f.passedCommit && (!shows || s.env.lastStandbyResponse != since)
				f.series.Waited(now, time.Duration(now-asked))
			}
			machine.ShownChecked(question.Number, shows)
		})
	}})
}
