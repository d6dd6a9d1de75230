package core

import (
	"bytes"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A command is a statement that changes at most the state that the core itself keeps for the session. Outside a transaction,
// the core can answer a whole batch of commands without a server. Client-side pools depend on that: they send such a batch
// after the application's commit, and report its failure as the application's.
//
//  1. Housekeeping, which no server would reject, is answered as soon as it would have to wait in a queue.
//  2. Other commands wait like any batch. If that wait fails, they succeed with a warning, and the next batch cannot run
//     before the primary has accepted them (deferred_settings.go).
//  3. An empty query is a client's health check, so it gets no such answer while there is no primary.
//  4. A session with advisory locks gets no such answer, which would suggest that it still has them. Nor does a session whose
//     connection may have settings that the core could not restore.

// command is one statement of such a batch.
type command struct {
	verdict *lb.Verdict
	sql     []byte
	tag     string // "" for an empty query
	sets    bool   // it is a SET or RESET that may change a setting, or be rejected
}

const (
	unlockTag     = "SELECT 1"
	discardAllTag = "DISCARD ALL"
)

// housekeepingTags maps the lb.Verdict.Summary of a statement to its command tag.
var housekeepingTags = map[string]string{
	"reset all": "RESET", "close all": "CLOSE CURSOR ALL", "unlisten *": "UNLISTEN",
	"deallocate all": "DEALLOCATE ALL", "deallocate prepare all": "DEALLOCATE ALL",
	"discard all": discardAllTag, "discard plans": "DISCARD PLANS", "discard sequences": discardSequences,
	"discard temp": "DISCARD TEMP", "discard temporary": "DISCARD TEMP",
	"select pg_advisory_unlock_all ()": unlockTag, "select pg_catalog.pg_advisory_unlock_all ()": unlockTag,
}

// roleResets are housekeeping in a session that has not changed its role.
var roleResets = []string{"reset role", "reset session authorization", "set session authorization default"}

// mayBeCommand is a quick test that is true for each message of a command, and false for those of reads and writes.
func (m *message) mayBeCommand() bool {
	v := m.statementVerdict()
	if m.portal != nil {
		v = m.portal.verdict
	}
	return v != nil && (!v.Evaluates || v.Effects&lb.EffectUnpin != 0) && v.Effects&(lb.EffectBegin|lb.EffectPrepare|lb.EffectExecute) == 0
}

// keepCommands copies a Query that has to wait and may consist of commands. base is the client input that starts with it.
func (c *Core) keepCommands(base []byte) {
	if c.input.hasCommandQuery() {
		c.buffers.commands = append(c.buffers.commands[:0], base[:c.input.queuedLen]...)
	}
}

func (in *input) hasCommandQuery() bool {
	return len(in.queued) == 1 && in.queued[0].typ == pgwire.Query && in.queued[0].mayBeCommand()
}

// AnswerHousekeeping is called when the session's batch has entered a queue. It answers the batch and withdraws any request
// for a connection if rule 1 applies, and reports whether it does.
func (c *Core) AnswerHousekeeping() bool {
	waits := c.phase == sessionOpen && (c.router.requestedSlot() != None || c.Queued()) && !c.exchange.replayPending()
	if !waits || c.env.PrimaryAbsent() && slices.ContainsFunc(c.input.queued, runsNothing) || !c.answerQueuedCommands(nil) {
		return false
	}
	c.router.clearRequest()
	c.router.waitForSample(false)
	c.listenOnOwnConn()
	return true
}

func runsNothing(m message) bool { return m.runs() && m.verdict != nil && m.verdict.Statements == 0 }

// answerQueuedCommands is answerCommands for the queued messages.
func (c *Core) answerQueuedCommands(refusal []byte) bool {
	in, x := &c.input, &c.exchange
	var base []byte
	if in.hasCommandQuery() {
		base = c.buffers.commands
	}
	// Without the second condition, a batch whose transaction pgproxy has just given up would count as outside.
	outside := x.status() == pgwire.TxIdle && (!x.inFailure() || in.batch.endsLostTx) && !x.inStandbyTx()
	if !outside || in.batch.begun() || x.busy() != None || !x.answerCommands(in.queued, base, refusal) {
		return false
	}
	in.discardQueued()
	return true
}

// answerCommands answers the messages if they are a whole batch of commands, and reports whether they are. base holds the
// bytes of a Query. refusal is the ErrorResponse with which their wait has failed, or nil if only rule 1 applies.
func (x *exchange) answerCommands(messages []message, base, refusal []byte) bool {
	commands, ok := x.commandsIn(messages, base)
	defers := slices.ContainsFunc(commands, x.settings.needsPrimary)
	if !ok || defers && refusal == nil || refusal != nil && slices.ContainsFunc(messages, runsNothing) {
		return false
	}
	reports, ok := x.settings.applyCommands(commands)
	if !ok {
		return false
	}
	var answer []byte
	if defers {
		x.readOnlySession.set = x.readOnlySession.on
		answer = pgwire.AppendNotice(nil, "WARNING", errorField(refusal, 'C'), errorField(refusal, 'M'),
			"The change will be made before the next statement. If the server rejects it, the session ends.", "")
	}
	for i := range messages {
		m := &messages[i]
		answer = x.confirmControl(answer, m)
		for m.runs() && len(commands) > 0 {
			answer, commands = x.completeCommand(answer, commands[0]), commands[1:]
			if m.typ == pgwire.Execute {
				break
			}
		}
	}
	x.statements.forgetPortals()
	x.toClient(None, append(answer, reports...))
	x.sendReady()
	return true
}

// commandsIn returns the statements that the messages run. ok is false unless they are a whole batch of commands.
func (x *exchange) commandsIn(messages []message, base []byte) (commands []command, ok bool) {
	unrestorable := x.server[Primary].attached() && x.settings.pinned(pinUnknown|pinUndecided)
	confirming := x.server[Primary].setupPending > 0 && x.settings.pinned(pinDeferred)
	if len(messages) == 0 || unrestorable || confirming || x.settings.pinned(pinLock) {
		return nil, false
	}
	if m := &messages[0]; m.typ != pgwire.Query {
		commands, ok = executedCommands(messages)
	} else if len(messages) == 1 && m.received == m.n && base != nil {
		commands, ok = x.statements.splitCommands(m.verdict, m.sqlText(base))
	}
	for i := range commands {
		ok = ok && x.recognize(commands, i) && (commands[i].tag != unlockTag || messages[0].typ == pgwire.Query)
	}
	return commands, ok
}

// splitCommands returns the statements of a query string with the verdict v.
func (n *statements) splitCommands(v *lb.Verdict, sql []byte) (commands []command, ok bool) {
	if v.Statements <= 1 {
		return []command{{verdict: v, sql: sql}}, true
	}
	for piece := range bytes.SplitSeq(lb.WithoutComments(sql), []byte(";")) {
		if piece = bytes.TrimSpace(piece); len(piece) > 0 {
			commands = append(commands, command{verdict: n.verdictOn(piece), sql: piece})
		}
	}
	return commands, len(commands) == v.Statements // a semicolon between quotes makes too many pieces
}

// executedCommands returns the statements of a whole batch in the extended protocol. ok is false if a message could fail.
func executedCommands(messages []message) (commands []command, ok bool) {
	var bound *statement
	for i := range messages {
		m := &messages[i]
		switch {
		case m.endsBatch():
			return commands, m.typ == pgwire.Sync && i == len(messages)-1 && !m.replacesFlush && bound == nil
		case m.received < m.n, m.typ == pgwire.Parse && (m.st == nil || m.name != "" && m.prev != nil):
			return nil, false
		case m.typ == pgwire.Flush, m.typ == pgwire.Close && bound == nil:
		case m.typ == pgwire.Describe && !m.stmt && m.portal == bound && bound != nil:
		case m.st.sqlText() == nil, bound != nil && (m.st != bound || m.typ == pgwire.Close):
			return nil, false
		case m.typ != pgwire.Execute:
			bound = m.st
		case bound == nil:
			return nil, false
		default:
			commands, bound = append(commands, command{verdict: bound.verdict, sql: bound.sqlText()}), nil
		}
	}
	return nil, false
}

// recognize fills in statement i of a batch, and reports whether it is a command.
func (x *exchange) recognize(batch []command, i int) bool {
	const settingOnly = lb.EffectSet | lb.EffectToDefault | lb.EffectMeaning | lb.EffectCustom | lb.EffectTemp
	c, alone := &batch[i], len(batch) == 1
	v, summary := c.verdict, strings.TrimRight(c.verdict.Summary, ";")
	switch {
	case v.Statements != 1:
		return v.Statements == 0 && v.Read
	case x.settings.onlyOnPrimary(v):
		return false
	case v.Effects&lb.EffectSet != 0:
		if c.tag = "SET"; strings.HasPrefix(summary, "reset") {
			c.tag = "RESET"
		}
		mayHaveRole := slices.ContainsFunc(batch[:i], func(c command) bool { return c.sets }) || x.settings.has("role") || x.settings.has(sessionAuthorization)
		c.sets = mayHaveRole || !slices.Contains(roleResets, summary)
		return v.Effects&^settingOnly == 0 && (!x.readOnlySession.on || v.SurelyReadOnly())
	case v.Effects&lb.EffectEnd != 0:
		c.tag = "ROLLBACK"
		return i == 0 && v.ValidControl && (v.Rollback || x.input.batch.endsLostTx)
	case v.Effects == lb.EffectDeallocate && v.Name != "":
		c.tag = "DEALLOCATE"
		return alone && strings.ReplaceAll(summary, `"`, "") == "deallocate "+v.Name && x.statements.lookup([]byte(v.Name)) != nil
	}
	c.tag = housekeepingTags[summary]
	return c.tag != "" && (c.tag != discardAllTag || alone)
}

// completeCommand carries out the part of a command that does not concern settings, and appends its response.
func (x *exchange) completeCommand(answer []byte, c command) []byte {
	if c.verdict.Effects&(lb.EffectDeallocate|lb.EffectDiscardAll) != 0 {
		x.statements.drop(c.verdict.Name)
	}
	switch c.tag {
	case "":
		return pgwire.AppendEmpty(answer, pgwire.EmptyQueryResponse)
	case discardAllTag, discardSequences:
		x.sequences.discardLater(x.server[Primary])
	case unlockTag:
		// The result has one column of type void (OID 2278), whose text is empty.
		const column = "pg_advisory_unlock_all\x00" + "\x00\x00\x00\x00\x00\x00" + "\x00\x00\x08\xe6\x00\x04" + "\xff\xff\xff\xff\x00\x00"
		answer = pgwire.AppendMessage(answer, pgwire.RowDescription, []byte("\x00\x01"+column))
		answer = pgwire.AppendMessage(answer, pgwire.DataRow, []byte{0, 1, 0, 0, 0, 0})
	case "ROLLBACK":
		if !x.input.batch.endsLostTx {
			answer = pgwire.AppendNotice(answer, "WARNING", pgerrcode.NoActiveSQLTransaction, "there is no transaction in progress", "", "")
		}
	}
	return pgwire.AppendCommandComplete(answer, c.tag)
}
