package core

import (
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// With constants: true in pool.prepare, a simple query that is a plain read runs through a prepared statement too, and so
// does a read by key. The constants whose values vary become its parameters. The rules of auto_prepare.go apply.
//
// The server receives Bind, Describe, Execute and Sync. Without BindComplete, their responses are those of a simple query. The
// session loses its unnamed statement, as it does with any simple query.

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
	m, ruled := &c.input.queued[0], c.env.ReplacesConstants()
	if !ruled && !m.verdict.Keyed || !isPreparable(m.verdict) || m.n != len(base) || m.n > maxPlainRead || !c.exchange.atRest() && !c.exchange.atRestWithTenant() ||
		c.exchange.conn(c.input.batch.slot).input != inputMessages {
		return nil
	}
	mode, terms := c.prepareTerms(m.verdict.Keyed, ruled)
	if mode != PrepareOn {
		return nil
	}
	if c.buffers.query == nil {
		c.buffers.query = new(parameterized)
	}
	q, sql := c.buffers.query, m.sqlText(base)
	if m.n != pgwire.HeaderLen+len(sql)+1 || !c.env.FindParameters(sql, terms.ByKey, &q.found) {
		return nil
	}
	// failingCasts would come too late for the first execution, whose plan is generic under force_generic_plan.
	if terms.ByKey && slices.ContainsFunc(q.found.List, func(c lb.Constant) bool { return c.MayOverflow(sql) }) {
		return nil
	}
	q.st.parse = appendParameterizedParse(q.st.parse[:0], sql, q.found.List)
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
// of the query.
func (x *exchange) sendParameterized(slot Slot, a *autoStatement, m *message, b []byte, constants []lb.Constant) {
	s := x.server[slot]
	x.statements.confirm(m.changeSeq)
	s.out.written(appendConstantsBind(s.out.buffer(), a.name, b[pgwire.HeaderLen:], constants))
	s.guardBind(a, nil)
	s.out.write(describeMessage)
	s.push(pendingResponse{kind: pgwire.Describe})
	x.send(slot, &message{typ: pgwire.Execute, verdict: m.verdict}, executeMessage, -1, false)
	s.allowSecondTry(a)
	x.send(slot, &message{typ: pgwire.Sync}, syncMessage, -1, false)
}
