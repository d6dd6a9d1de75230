package core

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestLongText checks that a statement too long to queue has the same effects on the session as a short one.
func TestLongText(t *testing.T) {
	long := strings.Repeat("x", 3*maxQueued)
	done := []string{"C INSERT 0 1", "Z I"}
	p := newSharing(t)
	p.want("INSERT", p.step([]string{"Q INSERT INTO t VALUES ('" + long + "')"}, done), true)
	if p.core.settings.pins != 0 {
		t.Errorf("an INSERT pins the session: %b", p.core.settings.pins)
	}
	if p.core.input.body.to != None {
		t.Error("the connection counts as one that has got half a message")
	}
	p.want("prepared", p.step([]string{"P s INSERT INTO t VALUES ('" + long + "')", "S"}, []string{"1", "Z I"}), true)
	p.want("executed", p.step([]string{"B - s", "E - 0", "S"}, []string{"1", "2", "C INSERT 0 1", "Z I"}), true)
	p.want("temporary table", p.step([]string{"Q CREATE TEMP TABLE t (n int) /*" + long + "*/"}, []string{"C CREATE TABLE", "Z I"}), false)
	if p.core.settings.pins&pinReads != pinTemporary|pinNeedsQuery && p.core.settings.pins&pinReads != pinTemporary {
		t.Errorf("a temporary table pins the session as %b", p.core.settings.pins)
	}
}

// TestHugeText checks that the core queries the session's state after a statement too long to classify, and
// that the session can then move to another connection.
func TestHugeText(t *testing.T) {
	p := newSharing(t)
	p.step([]string{"Q SET app.tenant = 'A'"}, []string{"C SET", "Z I"})
	p.step([]string{"Q BEGIN"}, []string{"Z I", "C BEGIN", "Z T"})
	p.step([]string{"Q INSERT INTO t VALUES ('" + strings.Repeat("x", maxLongStatement) + "')"}, []string{"C INSERT 0 1", "Z T"})
	p.unread = pgwire.AppendQuery(nil, "COMMIT")
	p.client()
	p.server(Primary, append(serverMessage(t, "C COMMIT"), serverMessage(t, "Z I")...))
	answer := func(row string) (question string) {
		released(p.core)
		p.take(nil)
		question = p.got[Primary].String()
		p.got[Primary].Reset()
		for _, line := range []string{"row " + row, "C SELECT 1", "Z I"} {
			p.server(Primary, serverMessage(t, line))
		}
		return question[max(0, len(question)-2000):]
	}
	if q := answer("|timezone"); !strings.Contains(q, "pg_settings") {
		t.Fatalf("not asked for the changed settings: %q", q)
	}
	if q := answer("|timezone|CET|B"); !strings.Contains(q, "'timezone'") || !strings.Contains(q, "'app.tenant'") {
		t.Fatalf("not asked for their values: %q", q)
	}
	released(p.core)
	p.core.StopLingering()
	answer("7") // result of the lastval query
	d := released(p.core)
	if len(d) != 1 || d[0].Disposal == Reuse {
		t.Fatalf("given back: %+v, want a connection that nobody uses again", d)
	}
	p.unread = pgwire.AppendQuery(nil, "SELECT 1")
	p.client()
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 100, Fresh: true})
	p.client()
	for _, want := range []string{"'timezone', 'CET'", "'app.tenant', 'B'"} {
		if got := p.got[Primary].String(); !strings.Contains(got, want) {
			t.Errorf("the next connection gets %q, want %s", got, want)
		}
	}
}
