package core

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// TestVerdictEndsWithItsSchema checks that a prepared statement is classified again after a schema change.
func TestVerdictEndsWithItsSchema(t *testing.T) {
	use := []string{"B - s", "E -", "S"}
	answer := []string{"2", "C SELECT 1", "Z I"}
	for _, end := range []string{"", "Q EXECUTE s"} {
		p := newSharing(t)
		p.want("prepared", p.step([]string{"P s SELECT f()", "S"}, []string{"1", "Z I"}), true)
		p.want("used", p.step(use, append([]string{"1", "Z I"}, answer...)), true)
		p.env.catalog = lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "f", Volatile: true, Opaque: true}}})
		p.env.schema++
		if end != "" {
			p.want("by SQL after the migration", p.step([]string{end}, []string{"1", "C SELECT 1", "Z I"}), false)
			continue
		}
		p.want("after the migration", p.step(use, append([]string{"1", "Z I"}, answer...)), false)
	}
}

// TestProofIsOlderThanTheVerdicts checks that a connection is marked for a reset if the schema changed while
// the classified batch was waiting for it.
func TestProofIsOlderThanTheVerdicts(t *testing.T) {
	// the second connection is reset before the batch
	for _, carried := range []*ConnState{nil, {inherited: residueAny}} {
		testOldProof(t, carried)
	}
}

func testOldProof(t *testing.T, carried *ConnState) {
	t.Helper()
	p := newPlay(t)
	p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
	p.unread = clientMessage(t, "Q SELECT f()")
	p.client()
	if p.core.Requests().Conn.Slot != Primary {
		t.Fatalf("wants %v", p.core.Requests().Conn.Slot)
	}
	p.env.proof, p.env.awaited = p.env.proof+1, true
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, State: carried})
	p.client()
	if carried != nil {
		p.server(Primary, append(serverMessage(t, "C RESET"), serverMessage(t, "Z I")...))
	}
	for _, a := range []string{"T", "C SELECT 1", "Z I"} {
		p.server(Primary, serverMessage(t, a))
	}
	gone := released(p.core)
	if len(gone) != 1 || !gone[0].State.NeedsReset() {
		t.Errorf("given back %+v, want a connection to be reset", gone)
	}
}

// TestParametersOfUserTypes checks that a statement with a parameter of a user-defined type depends on the
// schema, even if its SQL names no type.
func TestParametersOfUserTypes(t *testing.T) {
	for _, c := range []struct {
		types []uint32
		want  bool
	}{{nil, false}, {[]uint32{23, 1043}, false}, {[]uint32{0, 16384}, true}} {
		p := newPlay(t)
		p.core.classify(pgwire.Parse, pgwire.AppendParse(nil, "s", "SELECT $1, $2", c.types))
		m := p.core.classify(pgwire.Bind, clientMessage(t, "B - s"))
		if tables, ok := m.reads(); !ok || tables.Schema != c.want {
			t.Errorf("with parameters of the types %d: reads %+v, want Schema %t", c.types, tables, c.want)
		}
	}
}
