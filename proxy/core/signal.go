package core

import (
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
	"github.com/pgproxy/pgproxy/lb"
)

// A client may pass the process ID from a login to pg_cancel_backend or pg_terminate_backend (lb.Verdict.Signals). No
// server knows where that session works, so the proxy delivers the signal:
//
//  1. The Query or Bind waits until the proxy has looked for the session. Without one, it is sent unchanged.
//  2. Otherwise the server runs signalsql.Call.Rewrite, under the caller's role and in its transaction.
//  3. The row of that statement permits the signal. An Execute counts only if no message but Describe and Flush has
//     followed its Bind, because SQL could replace the portal with a cursor.
//  4. A replay sends the client's own messages, because the rewritten ones may name a process of the lost server.

// signalCall is one run of a statement that sends a signal.
type signalCall struct {
	call    signalsql.Call
	conn    connUse // the caller's connection, for which target is valid
	stage   signalStage
	target  *signalsql.Target
	deliver func()
	portal  string
}

type signalStage uint8

const (
	signalSearching signalStage = iota
	signalFound
	signalBound // the Bind has been sent
	signalSent  // the Query or Execute has been sent
)

// Signals reports whether a queued message prepares or runs a lone call of pg_cancel_backend or pg_terminate_backend.
func (c *Core) Signals() bool {
	for i := range c.input.queued {
		if c.input.queued[i].signals {
			return true
		}
	}
	return false
}

// signalReady reports whether m, whose bytes are b, may be sent (rule 1). It leaves rareState.signal set only if m must go
// through sendSignal.
func (c *Core) signalReady(m *message, b []byte) bool {
	batch, s := &c.input.batch, c.exchange.conn(Primary)
	run := c.writableRare().signal
	c.rare.signal = nil
	if batch.slot != Primary || s.input != inputMessages || m.refused != notRefused || m.received < m.n {
		return true
	}
	if run == nil || run.conn != s.use || !m.searched && !(batch.begun() && run.continuesWith(m, b)) {
		if run = c.beginSignal(m, b); run == nil {
			return true
		}
		m.searched = true
	}
	if run.stage == signalSearching || run.target != nil {
		c.rare.signal = run
	}
	return run.stage != signalSearching
}

// continuesWith reports whether m may follow the call's Bind (rule 3).
func (run *signalCall) continuesWith(m *message, b []byte) bool {
	if run.stage != signalBound {
		return false
	}
	portal, _, _ := pgwire.CString(b[pgwire.HeaderLen:])
	return m.typ == pgwire.Describe || m.typ == pgwire.Flush || m.typ == pgwire.Execute && string(portal) == run.portal
}

// beginSignal starts the search for the target of m. It returns nil unless m is the Query or Bind of a valid call.
func (c *Core) beginSignal(m *message, b []byte) *signalCall {
	if !m.signals || m.typ != pgwire.Query && m.typ != pgwire.Bind {
		return nil
	}
	run, body := &signalCall{conn: c.exchange.conn(Primary).use}, b[pgwire.HeaderLen:]
	sql, _, _ := pgwire.CString(body)
	parameter := func(int) string { return "" }
	if m.typ == pgwire.Bind { // its first string names the portal
		run.portal, sql = string(sql), m.st.sqlText()
		parameter = func(n int) string { return boundInteger(body, m.st.declaredTypes(), n) }
	}
	var ok bool
	if run.call, ok = signalsql.Parse(string(lb.WithoutComments(sql)), parameter); !ok {
		return nil
	}
	c.env.FindSignalTarget(run.call, func(target *signalsql.Target, deliver func()) {
		run.stage, run.target, run.deliver = signalFound, target, deliver
	})
	return run
}

// boundInteger returns parameter n in the body of a Bind as text. types holds the declared OIDs. It returns "" for a
// missing value, and for a binary one that is not a natural number.
func boundInteger(body, types []byte, n int) string {
	values := boundValues(body)
	if n < 1 || n > len(values) || len(values[n-1]) == 0 {
		return ""
	}
	_, formats, _ := pgwire.CString(body)
	_, formats, _ = pgwire.CString(formats)
	// A single format code applies to all parameters. Without any, this reads their count of 0, which means text.
	value, code := values[n-1], min(n, int(binary.BigEndian.Uint16(formats)))
	if binary.BigEndian.Uint16(formats[2*code:]) == 0 {
		return string(value)
	}
	const bigint, smallint, integer = 20, 21, 23 // OIDs in pg_type
	if len(value) > 8 || value[0] >= 0x80 ||
		len(types) >= 4*n && !slices.Contains([]uint32{0, bigint, smallint, integer}, binary.BigEndian.Uint32(types[4*n-4:])) {
		return ""
	}
	var wide [8]byte
	copy(wide[8-len(value):], value)
	return strconv.FormatUint(binary.BigEndian.Uint64(wide[:]), 10)
}

// sendSignal sends a message of run (rule 2). It takes a copy of the message because of rule 4.
func (x *exchange) sendSignal(run *signalCall, m message, b []byte) {
	s := x.server[Primary]
	switch m.typ {
	case pgwire.Query:
		m.replacement = pgwire.AppendQuery(nil, run.call.Rewrite(*run.target))
	case pgwire.Bind:
		var types []uint32
		for rest := m.st.declaredTypes(); len(rest) >= 4; rest = rest[4:] {
			types = append(types, binary.BigEndian.Uint32(rest))
		}
		// The client's own unnamed statement is prepared again at its next use.
		s.inject(pgwire.AppendParse(nil, "", run.call.Rewrite(*run.target), types),
			pendingResponse{kind: pgwire.Parse, st: reservedName, named: true, prevVersion: s.unnamed})
		s.setVersion("", staleVersion)
		head, cut := bindTo(nil, b, m.n, "")
		m.replacement, m.st, m.name, m.prepared = append(head, b[cut:]...), nil, "", true
	}
	run.stage = signalBound
	if x.send(Primary, &m, b, -1, false); m.runs() {
		s.responses[len(s.responses)-1].signal, run.stage = run, signalSent
	}
}
