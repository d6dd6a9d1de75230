package core

import (
	"bytes"
	"slices"
	"strings"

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
	result
	verdict *lb.Verdict
	sql     []byte
	sets    bool // it is a SET or RESET that may change a setting, or be rejected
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
	defers := setsAny(commands)
	if !ok || defers && refusal == nil || refusal != nil && slices.ContainsFunc(messages, runsNothing) {
		return false
	}
	reports, ok := x.settings.applyCommands(commands)
	if !ok {
		return false
	}
	if x.settings.pinned(pinDeferred) {
		x.readOnlySession.set = x.readOnlySession.on
	}
	if defers {
		x.warnOf(refusal, "The change will be made before the next statement. If the server rejects it, the session ends.")
	}
	results := make([]result, len(commands))
	for i := range commands {
		results[i] = commands[i].result
	}
	if messages[0].typ == pgwire.Query {
		x.respond(messages, results...)
		x.completeCommands(commands)
	} else {
		for i := range commands { // a command drops the statements of earlier messages, but not those of later ones
			n := statementLen(messages)
			x.respond(messages[:n], results[i])
			x.completeCommands(commands[i : i+1])
			messages = messages[n:]
		}
		x.respond(messages)
	}
	x.statements.forgetPortals()
	x.toClient(None, reports)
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
	if messages[0].typ != pgwire.Query {
		commands, ok = executedCommands(messages)
	} else if m := loneStatement(messages); m != nil && base != nil {
		commands, ok = x.statements.splitCommands(m.verdict, m.sqlText(base))
	}
	for i := range commands {
		ok = ok && x.fillCommand(commands, i) && (commands[i].tag != unlockTag || messages[0].typ == pgwire.Query)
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

// executedCommands returns the statements that a batch in the extended protocol runs. ok is false unless the whole batch
// follows the rules of recognize.go.
func executedCommands(messages []message) (commands []command, ok bool) {
	for !endsAfter(messages, 0) {
		n := statementLen(messages)
		if n == 0 || messages[n-1].typ != pgwire.Execute {
			return nil, false
		}
		st := messages[n-1].st
		commands, messages = append(commands, command{verdict: st.verdict, sql: st.sqlText()}), messages[n:]
	}
	return commands, true
}

// fillCommand fills in statement i of a batch, and reports whether it is a command.
func (x *exchange) fillCommand(batch []command, i int) bool {
	const settingOnly = lb.EffectSet | lb.EffectToDefault | lb.EffectMeaning | lb.EffectCustom | lb.EffectTemp
	c, alone := &batch[i], len(batch) == 1
	v, summary := c.verdict, bareSummary(c.verdict)
	switch {
	case v.Statements != 1:
		return v.Statements == 0 && v.Read
	case x.settings.onlyOnPrimary(v):
		return false
	case v.Effects&lb.EffectSet != 0:
		if c.tag = "SET"; strings.HasPrefix(summary, "reset") {
			c.tag = "RESET"
		}
		mayHaveRole := setsAny(batch[:i]) || x.settings.hasRole()
		c.sets = mayHaveRole || !slices.Contains(roleResets, summary)
		return v.Effects&^settingOnly == 0 && (!x.readOnlySession.on || v.SurelyReadOnly())
	case v.Effects&lb.EffectEnd != 0:
		c.tag, c.noTx = "ROLLBACK", !x.input.batch.endsLostTx
		return i == 0 && v.ValidControl && (v.Rollback || x.input.batch.endsLostTx)
	case v.Effects == lb.EffectDeallocate && v.Name != "":
		c.tag = "DEALLOCATE"
		return alone && strings.ReplaceAll(summary, `"`, "") == "deallocate "+v.Name && x.statements.lookup([]byte(v.Name)) != nil
	}
	c.tag = housekeepingTags[summary]
	return c.tag != "" && (c.tag != discardAllTag || alone)
}

// completeCommands carries out the part of the commands that does not concern settings.
func (x *exchange) completeCommands(commands []command) {
	for _, c := range commands {
		if c.verdict.Effects&(lb.EffectDeallocate|lb.EffectDiscardAll) != 0 {
			x.statements.drop(c.verdict.Name)
		}
		if c.tag == discardAllTag || c.tag == discardSequences {
			x.sequences.discardLater(x.server[Primary])
		}
	}
}
