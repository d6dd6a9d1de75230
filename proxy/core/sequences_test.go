package core

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestLastvalAfterError checks that SELECT lastval() has PostgreSQL's result after a failed statement.
func TestLastvalAfterError(t *testing.T) {
	unused := []string{"E 55000", "Z I"}
	for _, c := range []struct {
		name                    string
		client, server, lastval []string
		want                    string
	}{
		{"unknown portal", []string{"E other", "S"}, []string{"E 34000", "Z I"}, unused, "7"},
		{"two messages", []string{"E other", "E other", "S"}, []string{"E 34000", "Z I"}, unused, "7"},
		{"error before nextval", []string{"Q SELECT nextval('t')"}, []string{"E 42809", "Z I"}, unused, "7"},
		{"error after nextval", []string{"Q SELECT nextval('t') / 0"}, []string{"E 22012", "Z I"}, []string{"value 8", "C SELECT 1", "Z I"}, "8"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newSharing(t)
			p.core.sequences.last = "7"
			for _, line := range c.client {
				p.unread = append(p.unread, clientMessage(t, line)...)
			}
			p.client()
			p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Fresh: true})
			p.client()
			for _, line := range c.server {
				p.server(Primary, serverMessage(t, line))
			}
			p.core.Settle()
			p.unread = clientMessage(t, "Q SELECT lastval()") // it arrives before the server has answered the core
			p.client()
			for _, line := range c.lastval {
				p.server(Primary, serverMessage(t, line))
			}
			p.client()
			got := decode([]byte(p.got[Primary].String()), false)
			if !slices.ContainsFunc(got, func(line string) bool { return strings.HasPrefix(line, "Q SELECT "+c.want+"::") }) {
				t.Errorf("the primary got %q, want a query for the constant %s", got, c.want)
			}
		})
	}
}

// TestNoLastvalAfterDDL checks that the older value does not stand in for that of a sequence that may be gone.
func TestNoLastvalAfterDDL(t *testing.T) {
	insert, ddl := &lb.Verdict{}, &lb.Verdict{Effects: lb.EffectDDL}
	for _, statements := range [][]*lb.Verdict{{ddl, insert, insert}, {insert, ddl}} {
		q, s := sequences{last: "7"}, &server{}
		for _, v := range statements {
			q.invalidateLastval(s, v)
		}
		s.usedSequences = false
		if q.handleLastvalError(nil, s, "55000"); q.last != "" {
			t.Errorf("lastval is %q after %d statements, want none", q.last, len(statements))
		}
	}
}

// TestStandbyKeepsLastval checks that no statement on a standby makes the session forget its lastval.
func TestStandbyKeepsLastval(t *testing.T) {
	p := newSharing(t)
	p.core.sequences.last = "7"
	p.core.exchange.noteResidue(&server{slot: Standby}, nil)
	if got := p.core.sequences.last; got != "7" {
		t.Errorf("lastval is %q, want 7", got)
	}
}
