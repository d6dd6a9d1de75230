package core

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// An exported snapshot exists on one server, until the transaction that exported it ends. A transaction that imports it
// (SET TRANSACTION SNAPSHOT) must therefore run there:
//
//  1. The core reports each identifier in the result of a statement that may have exported a snapshot.
//  2. PostgreSQL accepts an import only before the transaction's first query. The core keeps the statements up to that
//     point, the prelude. It rolls the transaction back, and repeats the prelude like a deferred BEGIN (until_write.go).
//  3. A read-only session replaces its one connection. Any other session continues as with a REPEATABLE READ transaction
//     on that standby (standby_tx.go), unless the snapshot is the primary's.
//  4. A session that cannot leave its connection, or cannot reach that server, gets PostgreSQL's error.
//  5. Two servers can generate the same identifier, which ends with a count of the transaction's exports. A read-only
//     session therefore first exports a different number of snapshots on each server. If identifiers are equal
//     nevertheless, the later export fails.

// snapshotID matches the result of pg_export_snapshot (ExportSnapshot in PostgreSQL's snapmgr.c).
var snapshotID = regexp.MustCompile(`[0-9A-F]{8}-[0-9A-F]{8}-[0-9]+`)

const (
	exportFunction = "pg_export_snapshot"
	maxExportRow   = 512  // bytes of a row that are searched for identifiers
	maxPrelude     = 2048 // bytes

	// modeEffects are the effects of BEGIN, SET TRANSACTION and SET LOCAL.
	modeEffects = lb.EffectBegin | lb.EffectReadOnly | lb.EffectIsolation | lb.EffectSetLocal | lb.EffectMeaning | lb.EffectCustom | lb.EffectToDefault
)

// callsExport reports whether the statement that s is answering names the export function, so that noteExports needs all its
// rows. Of other results, it may get only the first.
func (s *server) callsExport() bool {
	if s.txState == txOutside {
		return false
	}
	e := s.next()
	return e != nil && e.verdict != nil && !e.verdict.Quiet && strings.Contains(e.verdict.Summary, exportFunction)
}

// noteExports applies rules 1 and 5 to a row of a statement with the verdict v. It returns false if it has closed the connection.
func (c *Core) noteExports(s *server, v *lb.Verdict, row []byte) bool {
	if v == nil || v.Quiet || s.txState == txOutside {
		return true
	}
	named := s.callsExport()
	if row = row[:min(len(row), maxExportRow)]; v.Clean && !named || bytes.Count(row, []byte("-")) < 2 {
		return true
	}
	for _, id := range snapshotID.FindAll(row, -1) {
		// Another function may only have read the identifier from a table.
		if !c.env.NoteExport(string(id), s.backend) && named {
			c.closeConn(s.slot, "another server has exported a snapshot with the same identifier")
			return false
		}
	}
	return true
}

// skipSnapshots applies rule 5 before the queued batch of a read-only session.
func (x *exchange) skipSnapshots() {
	s := x.server[Primary]
	if !x.readOnlySession.on || len(s.prelude) == 0 || s.tx != pgwire.TxInTransaction || s.clientPending > 0 {
		return
	}
	if m := loneStatement(x.input.queued); m != nil && m.verdict.Statements == 1 && strings.Contains(m.verdict.Summary, exportFunction) {
		s.injectQuery("SELECT pg_catalog."+exportFunction+"() FROM pg_catalog.generate_series(0, "+strconv.Itoa(x.env.BackendIndex(s.backend))+")", purposeNone)
		s.prelude = s.prelude[:0]
	}
}

// notePrelude updates s.prelude for a statement that is being sent. b holds the bytes of m.
func (s *server) notePrelude(m *message, b []byte) {
	v := m.verdict
	begins := v != nil && v.Effects&lb.EffectBegin != 0
	if !begins && len(s.prelude) == 0 || v != nil && v.Effects == 0 && needsNoData(v) { // such as SHOW
		return
	}
	kept := s.prelude
	s.prelude = s.prelude[:0]
	if v == nil || v.Evaluates || v.ReadWrite || v.Effects == 0 || v.Effects&^(modeEffects|lb.EffectSet) != 0 || m.received < m.n {
		return
	}
	if begins {
		if s.inTx() || s.unsynced || s.openOutcome.statements > 0 {
			return
		}
		kept = s.prelude
	}
	sql := m.st.sqlText()
	if m.typ == pgwire.Query {
		sql, _, _ = pgwire.CString(b[pgwire.HeaderLen:])
	}
	if len(sql) > 0 && len(kept)+len(sql) < maxPrelude {
		s.prelude = append(append(kept, sql...), 0)
	}
}

// noteImport sets batch.imports if m imports a snapshot that needs a particular server. base is the client's input.
func (c *Core) noteImport(m *message, base []byte) {
	const imports = lb.EffectSetLocal | lb.EffectIsolation
	if v := m.verdict; v != nil && v.Effects&imports == imports && m.runs() && c.input.batch.slot == None {
		if id := snapshotID.Find(m.sqlText(base)); id != nil {
			name := c.env.SnapshotServer(string(id))
			c.input.batch.imports, c.writableRare().snapshotOn = name != "", name
		}
	}
}

// SnapshotServer returns the server that the current batch needs for its import of a snapshot, or "". A read-only session
// must be given a connection to that server if possible.
func (c *Core) SnapshotServer() string {
	if !c.input.batch.imports {
		return ""
	}
	return c.rare.snapshotOn
}

// followSnapshot applies rules 2 to 4 to the queued batch, which has yet to be routed. It returns false if the batch must wait.
func (c *Core) followSnapshot() bool {
	b, x, to := &c.input.batch, &c.exchange, Standby
	if x.refusesWrites() {
		to = Primary
	}
	s, p := x.conn(to), x.conn(Primary)
	elsewhere := s.attached() && s.backend != c.rare.snapshotOn
	switch {
	case b.connectFailures > 0, p.input == inputCopy, p.unsynced:
		b.imports = false
		return true
	case b.followsSnapshot:
	case x.busy() != None || p.pending() > 0 || x.conn(Standby).pending() > 0:
		return false
	case !c.mayImportOn(to, elsewhere):
		b.imports = false
		return true
	case x.txSlot() != None && (x.txSlot() != to || elsewhere):
		if !x.deferPrelude() {
			b.imports = false
		}
		return !b.imports
	default:
		if b.followsSnapshot = true; elsewhere {
			c.releaseConn(to)
		}
	}
	if to == Standby {
		c.router.toSnapshotStandby(c.rare.snapshotOn)
	}
	return true
}

// mayImportOn reports whether the session can run the queued batch in the given slot. replaces is true if that slot needs
// another connection.
func (c *Core) mayImportOn(slot Slot, replaces bool) bool {
	if slot == Primary {
		return !replaces || !c.settings.pinned(pinBound) && c.statements.allRetained(false)
	}
	queued, inTx, ended := c.input.queued, c.InTransaction(), false
	for i := range queued {
		m := &queued[i]
		if ended && m.typ != pgwire.Sync { // the standby may be too far behind for anything but this transaction
			return false
		}
		if v := m.verdict; v != nil {
			ends := v.Effects&lb.EffectEnd != 0
			if v.Asks || v.ReadWrite || v.Evaluates && !v.Read || ends && v.Statements > 1 || v.Effects&^(modeEffects|lb.EffectEnd|lb.EffectUnpin) != 0 {
				return false
			}
			inTx, ended = inTx || v.Effects&lb.EffectBegin != 0, ends && m.runs()
		}
	}
	whole := queued[len(queued)-1].endsBatch() && !c.router.tooLarge()
	return inTx && whole && !c.settings.pinned(pinReads) && !c.exchange.standbyTx().hasState
}

// deferPrelude rolls back the open transaction and puts its prelude into the replay buffer. It does nothing and returns false
// if the transaction has done more.
func (x *exchange) deferPrelude() bool {
	s := x.server[x.txSlot()]
	if len(s.prelude) == 0 || s.tx != pgwire.TxInTransaction {
		return false
	}
	x.replay.reset(replayBuffer{slot: Standby})
	for sql := range bytes.SplitSeq(s.prelude[:len(s.prelude)-1], []byte{0}) {
		raw := pgwire.AppendQuery(nil, string(sql))
		begins := len(x.replay.messages) == 0
		x.replay.insertAnswered(message{typ: pgwire.Query, n: len(raw), received: len(raw), verdict: x.env.Classify(sql), beginsBalanced: begins}, raw)
	}
	s.injectQuery("ROLLBACK", purposeRollback)
	s.rollingBack, s.prelude = true, s.prelude[:0]
	x.txOnStandby = standbyTransaction{parked: true, sets: slices.ContainsFunc(x.replay.messages, changesSetting)}
	x.tx.deferBegin()
	return true
}

// toSnapshotStandby chooses the named standby, although it may lack what the session has seen. As after a notification,
// its responses therefore do not show that it has caught up.
func (pl *router) toSnapshotStandby(name string) {
	pl.wantedStandby, pl.readPosition.notified = name, true
}
