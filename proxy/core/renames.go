package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// PREPARE, DEALLOCATE and DISCARD ALL change what a statement's name means. The core records such a change when the server
// has made it, and resolves no name until then:
//
//  1. The next batch waits for the ReadyForQuery (pipeline.go).
//  2. Within a batch, the core adds a Flush, and the next message waits for the responses. A Sync does not wait.
//  3. A batch that has made such a change does not run again, because its earlier messages would find the new meaning.
//  4. In a query string with several statements, each command tag confirms one change.

// renamingEffects is the set of effects of these commands.
const renamingEffects = lb.EffectPrepare | lb.EffectDeallocate | lb.EffectDiscardAll

// renaming is the progress of rule 2 in the current batch.
type renaming uint8

const (
	notRenaming renaming = iota
	renamingUnflushed
	renamingFlushed
)

// isRenaming reports whether the current batch has such a command whose result is not known yet.
func (n *statements) isRenaming() bool { return n.renaming != notRenaming }

// awaitsRenames applies rule 2. It returns false once the next message may be classified.
func (c *Core) awaitsRenames() bool {
	if c.statements.renaming == renamingUnflushed {
		c.statements.renaming = renamingFlushed
		c.input.queue(message{typ: pgwire.Flush, wellFormed: true, off: c.input.queuedLen, replacement: pgwire.AppendFlush(nil)})
		c.router.addToBatch(&c.input.queued[len(c.input.queued)-1])
		return true
	}
	if c.stalled = c.exchange.busy() != None || c.exchange.replayPending(); !c.stalled {
		c.statements.renaming = notRenaming
	}
	return c.stalled
}

// untrackedVerdict is the verdict on a statement whose PREPARE was one of several in a query string. It proves nothing. The
// session is pinned to the connection that has the statement.
var untrackedVerdict = &lb.Verdict{Statements: 1}

// renameCompleted applies rules 3 and 4 to a statement that has completed on s with the given command tag.
func (x *exchange) renameCompleted(s *server, e *pendingResponse, tag []byte) {
	if e.verdict.Effects&lb.EffectUnknownInSession == 0 && !e.verdict.Unread { // applyEffects records the change
		x.replay.resultSent = x.replay.resultSent || e.kind == pgwire.Execute
		return
	}
	name := ""
	if names := e.verdict.Renames; int(e.renamed) < len(names) {
		name = names[e.renamed]
	}
	switch string(tag) {
	case "DEALLOCATE ALL", "DISCARD ALL":
		x.dropStatement(s, "")
	case "DEALLOCATE":
		if name != "" {
			x.dropStatement(s, name)
		}
	case "PREPARE":
		if name != "" {
			x.addStatement(s, &statement{name: name, version: x.statements.nextVersion(), verdict: untrackedVerdict})
		}
	default:
		return
	}
	e.renamed++
}

// addStatement records that PREPARE has created st on s.
func (x *exchange) addStatement(s *server, st *statement) {
	x.statements.set(st.name, st)
	s.undoVersions()
	s.setVersion(st.name, st.version)
	s.redoVersions()
}

// dropStatement records that s has dropped the named statement, or all named statements if name is "".
func (x *exchange) dropStatement(s *server, name string) {
	x.statements.drop(name)
	s.deallocated(name)
}
