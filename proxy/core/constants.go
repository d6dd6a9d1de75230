package core

import (
	"encoding/binary"
	"strconv"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// With constants: true in pool.prepare, a simple query that is a plain read runs through a prepared statement too. The
// constants whose values vary become its parameters. The rules of auto_prepare.go apply, and also these:
//
//  1. The server receives Bind, Describe, Execute and Sync. Without BindComplete, their responses are those of a simple
//     query. The session loses its unnamed statement, as it does with any simple query.
//  2. After any error before the first row, except a cancellation or timeout, the client's query runs. So does it after
//     a notice of the parser or the planner, which later executions would lack.
//  3. After such a notice, or if the client's query succeeds despite such an error, the statement is not prepared again for
//     this version of the schema.

// parameterized is the memory in which the core turns a simple query into a statement with parameters.
type parameterized struct {
	found lb.Constants
	st    statement
}

// isSimpleQuery reports whether the queue holds a whole batch that consists of one Query.
func (in *input) isSimpleQuery() bool {
	return in.queued[0].typ == pgwire.Query && !in.batch.begun() && !in.batch.examined
}

// prepareQuery is prepareRead for a queue for which isSimpleQuery is true.
func (c *Core) prepareQuery(base []byte) *autoStatement {
	if !c.env.ReplacesConstants() {
		return nil
	}
	m := &c.input.queued[0]
	if !isPlainRead(m.verdict) || m.verdict.ReadsSetting || m.n != len(base) || m.n > maxPlainRead || !c.exchange.atRest() && !c.exchange.atRestWithTenant() ||
		c.exchange.conn(c.input.batch.slot).input != inputMessages {
		return nil
	}
	if c.buffers.query == nil {
		c.buffers.query = new(parameterized)
	}
	q, sql := c.buffers.query, m.sqlText(base)
	if m.n != pgwire.HeaderLen+len(sql)+1 || !c.env.FindParameters(sql, &q.found) {
		return nil
	}
	q.st.parse = appendParameterizedParse(q.st.parse[:0], sql, q.found.List)
	mode, terms := c.env.PrepareTerms()
	if mode != PrepareOn { // the configuration has just been reloaded
		return nil
	}
	auto := c.prepareStatement(&q.st, terms, base)
	if auto != nil {
		c.env.NoteParameters(len(q.found.List))
	}
	return auto
}

// appendParameterizedParse appends a Parse of the unnamed statement, with a parameter for each of the constants of sql.
func appendParameterizedParse(dst, sql []byte, constants []lb.Constant) []byte {
	start, from := len(dst), 0
	dst = append(dst, pgwire.Parse, 0, 0, 0, 0, 0)
	for i, c := range constants {
		dst = strconv.AppendInt(append(append(dst, sql[from:c.Start]...), '$'), int64(i+1), 10)
		if from = c.End; from < len(sql) && sql[from] >= 'A' { // a keyword may directly follow a string
			dst = append(dst, ' ')
		}
	}
	dst = binary.BigEndian.AppendUint16(append(append(dst, sql[from:]...), 0), uint16(len(constants)))
	for _, c := range constants {
		dst = binary.BigEndian.AppendUint32(dst, c.Type)
	}
	binary.BigEndian.PutUint32(dst[start+1:], uint32(len(dst)-start-1))
	return dst
}

// appendConstantsBind appends a Bind of the named statement to the unnamed portal, with the constants of sql as its
// parameters. All formats are text.
func appendConstantsBind(dst []byte, name string, sql []byte, constants []lb.Constant) []byte {
	start := len(dst)
	dst = append(append(append(dst, pgwire.Bind, 0, 0, 0, 0, 0), name...), 0, 0, 0)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(constants)))
	for _, c := range constants {
		value := len(dst) + 4
		dst = c.AppendValue(append(dst, 0, 0, 0, 0), sql)
		binary.BigEndian.PutUint32(dst[value-4:], uint32(len(dst)-value))
	}
	dst = append(dst, 0, 0)
	binary.BigEndian.PutUint32(dst[start+1:], uint32(len(dst)-start-1))
	return dst
}

var (
	describeMessage = []byte(describeUnnamedPortal)
	executeMessage  = []byte(executeUnnamedPortal)
	syncMessage     = pgwire.AppendSync(nil)
)

// sendParameterized replaces send for the Query m, whose bytes are b. It runs the statement a with the given constants
// of the query (rule 1).
func (x *exchange) sendParameterized(slot Slot, a *autoStatement, m *message, b []byte, constants []lb.Constant) {
	s := x.server[slot]
	x.statements.confirm(m.changeSeq)
	s.out.written(appendConstantsBind(s.out.buffer(), a.name, b[pgwire.HeaderLen:], constants))
	s.push(pendingResponse{kind: pgwire.Bind, hidden: true, auto: a})
	s.out.write(describeMessage)
	s.push(pendingResponse{kind: pgwire.Describe})
	x.send(slot, &message{typ: pgwire.Execute, verdict: m.verdict}, executeMessage, -1, false)
	s.responses[len(s.responses)-1].auto = a
	x.send(slot, &message{typ: pgwire.Sync}, syncMessage, -1, false)
}

// runsParameterized reports whether the prepared plain read in flight stands for a simple query.
func (x *exchange) runsParameterized() bool {
	return len(x.replay.messages) > x.replay.done && x.replay.messages[x.replay.done].typ == pgwire.Query
}

// mayPass reports whether an error with this SQLSTATE may be due to the state of its server rather than to the statement.
func mayPass(code string) bool {
	return recoveryError(code) && code != pgerrcode.FeatureNotSupported || code == pgerrcode.LockNotAvailable
}

// suspectStatement records that the client's query is about to run, because the statement a has failed.
func (x *exchange) suspectStatement(a *autoStatement) { x.writableCold().suspect = a }

// judgeSuspect is called when a client batch has ended. It applies rule 3 if that was the client's query.
func (x *exchange) judgeSuspect(failed bool) {
	a := x.cold.suspect
	if a == nil {
		return
	}
	if x.cold.suspect = nil; !failed {
		x.noteUnfit(a)
	}
}

// noteUnfit keeps the statement a from being prepared again (rule 3).
func (x *exchange) noteUnfit(a *autoStatement) {
	x.env.NoteUnfit(a.hash, a.terms.Proof)
}
