package core

import (
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// TestUnclassifiedIsResolved checks that calling a function that is missing from the catalog pins the session
// until the function can be classified.
func TestUnclassifiedIsResolved(t *testing.T) {
	answer := []string{"T", "C SELECT 1", "Z I"}
	for _, harmless := range []bool{true, false} {
		p := newSharing(t)
		p.want("known", p.step([]string{"Q SELECT f()"}, answer), true)
		p.env.proof = 0 // the schema has changed
		p.want("unknown", p.step([]string{"Q SELECT later()"}, answer), false)
		if pins := p.core.Pins(); len(pins) != 1 || pins[0].Reason != "catalog load" {
			t.Errorf("pinned by %v", pins)
		}
		p.want("still unknown", p.step([]string{"Q SELECT f()"}, answer), false)
		p.env.catalog = lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{
			{Name: "f", Volatile: true}, {Name: "later", Volatile: true, Opaque: !harmless},
		}})
		p.want("known now", p.step([]string{"Q SELECT f()"}, answer), harmless)
	}
}

// TestUnclassifiedEndsWithQuery checks that the core stops waiting and schedules a state query if a function
// is still missing after the catalog was read. Each new unknown function starts a new wait.
func TestUnclassifiedEndsWithQuery(t *testing.T) {
	answer := []string{"T", "C SELECT 1", "Z I"}
	p := newSharing(t)
	p.env.proof = 0
	p.want("unknown", p.step([]string{"Q SELECT first()"}, answer), false)
	p.env.readings = 3
	p.env.catalog = lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "first", Volatile: true}}})
	p.want("known now", p.step([]string{"Q SELECT 1"}, answer), true)
	p.want("the next one", p.step([]string{"Q SELECT second()"}, answer), false)
	if p.core.settings.pins&pinUnclassified == 0 {
		t.Error("the catalog has not been read since, and nobody waits for that")
	}
	p.env.readings = 5
	p.want("still unknown", p.step([]string{"Q SELECT 1"}, answer), false)
	if p.core.settings.pins&(pinUnclassified|pinNeedsQuery) != pinNeedsQuery {
		t.Errorf("pinned by %b, want a question to the server", p.core.settings.pins)
	}
}

// TestUnclassifiedPostponesQuery checks that the state query after a DROP is sent as soon as all statements
// are classified.
func TestUnclassifiedPostponesQuery(t *testing.T) {
	p := newSharing(t)
	p.env.proof = 0
	p.want("temporary", p.step([]string{"Q CREATE TEMP TABLE x ()"}, []string{"C CREATE TABLE", "Z I"}), false)
	p.want("unknown", p.step([]string{"Q SELECT later()"}, []string{"C SELECT 1", "Z I"}), false)
	p.want("dropped", p.step([]string{"Q DROP TABLE x"}, []string{"C DROP TABLE", "Z I"}), false)
	p.env.catalog = lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "later", Volatile: true}}})
	p.core.Settle()
	if owed := p.core.exchange.server[Primary].next(); owed == nil || owed.purpose != purposeState {
		t.Error("nobody asks whether the temporary table is still there")
	}
}

// TestLossDuringUnclassified checks that losing the server in a transaction ends the session only if,
// according to the current catalog, an earlier statement left session state.
func TestLossDuringUnclassified(t *testing.T) {
	for _, harmless := range []bool{true, false} {
		p := newSharing(t)
		p.env.proof = 0
		p.want("unknown", p.step([]string{"Q SELECT later()"}, []string{"T", "C SELECT 1", "Z I"}), false)
		p.want("in a transaction", p.step([]string{"Q BEGIN"}, []string{"C BEGIN", "Z T"}), false)
		p.want("in a transaction", p.step([]string{"Q INSERT INTO t VALUES (1)"}, []string{"C INSERT 0 1", "Z T"}), false)
		p.env.catalog = lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "later", Volatile: true, Opaque: !harmless}}})
		p.core.ServerLost(Primary, LossPlain)
		if goesOn := p.core.phase == sessionOpen; goesOn != harmless {
			t.Errorf("after a harmless function %v: the session goes on: %v", harmless, goesOn)
		}
	}
}

// TestNamedClientsShareStatements checks that a session's application_name does not prevent it from sharing
// prepared statements.
func TestNamedClientsShareStatements(t *testing.T) {
	p := newPlay(t)
	p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10, Renames: true, AppName: "app"})
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true, Name: "app"})
	p.unread = append(clientMessage(t, "P s INSERT INTO t VALUES (1)"), clientMessage(t, "S")...)
	p.client()
	p.server(Primary, slices.Concat(serverMessage(t, "1"), serverMessage(t, "t"), serverMessage(t, "n"), serverMessage(t, "Z I")))
	gone := released(p.core)
	if len(gone) != 1 || !gone[0].Clean || len(gone[0].State.names) != 1 {
		t.Fatalf("given back %+v, want a connection with the statement", gone)
	}
}
