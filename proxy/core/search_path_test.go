package core

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
)

// TestPathOfTransaction checks that a connection is not passed to another session if functions were compiled
// on it under a transaction-local search_path.
func TestPathOfTransaction(t *testing.T) {
	for sql, carried := range map[string]bool{
		"SELECT 1":                                         true,
		"SET LOCAL search_path = a":                        false,
		"SET LOCAL ROLE a":                                 false,
		"SET LOCAL work_mem = 100":                         true,
		"SET work_mem = 100":                               true,
		"SELECT set_config('search_path', $1, true)":       false,
		"SELECT set_config('role', 'a', true)":             false,
		"SELECT set_config('app.search_path', 'a', true)":  true,
		"SELECT set_config('statement_timeout', $1, true)": true,
	} {
		p := newSharing(t)
		p.env.traits = lb.Traits{TypesByPath: true}
		p.step([]string{"Q BEGIN"}, []string{"C BEGIN", "Z T"})
		p.step([]string{"Q " + sql}, []string{"C SELECT 1", "Z T"})
		p.step([]string{"Q SELECT f()"}, []string{"C SELECT 1", "Z T"})
		if got := p.core.exchange.server[Primary].cleanliness != connUnusable; got != carried {
			t.Errorf("%s: goes to the next session: %v", sql, got)
		}
	}
}

// TestPathInFlight checks that a connection is not passed to another session if a batch changes search_path
// and then calls a function, before the server has answered the change.
func TestPathInFlight(t *testing.T) {
	for sql, carried := range map[string]bool{
		"SET work_mem = 100":  true,
		"SET search_path = a": false,
		"SET ROLE a":          false,
		"SELECT set_config('search_path', 'a', false)": false,
		"SELECT set_config('app.tenant', 'a', false)":  true,
		"RESET ALL": true,
	} {
		p := newSharing(t)
		p.env.traits = lb.Traits{TypesByPath: true}
		p.step([]string{"P - " + sql, "B - -", "E -", "P - SELECT f()", "B - -", "E -", "S"}, nil)
		if got := p.core.exchange.server[Primary].cleanliness != connUnusable; got != carried {
			t.Errorf("%s: goes to the next session: %v", sql, got)
		}
	}
}

// TestPathOfSession checks that in session mode a connection is not reused after functions that depend on
// search_path were compiled on it.
func TestPathOfSession(t *testing.T) {
	for _, typed := range []bool{true, false} {
		p := &sharing{newPlay(t), t}
		p.env.traits = lb.Traits{TypesByPath: typed}
		p.step([]string{"Q SELECT f()"}, []string{"C SELECT 1", "Z I"})
		if got := p.core.exchange.releaseState(Primary, false).Disposal == Reuse; got == typed {
			t.Errorf("types by path %v: reusable %v", typed, got)
		}
	}
}

// TestPathOfOthers checks that a session never calls a function that another session may have compiled for a
// different search_path.
func TestPathOfOthers(t *testing.T) {
	const refused = "40001"
	for _, row := range []struct {
		name string
		sent []string // one batch per element
		want string   // "" if the last batch is sent, refused if it fails, "another" if it needs another connection
	}{
		{"the login's", []string{"Q SELECT f()"}, ""},
		{"nothing set", []string{"Q BEGIN", "Q SELECT f()"}, ""},
		{"another setting", []string{"Q BEGIN", "Q SET LOCAL work_mem = 100", "Q SELECT f()"}, ""},
		{"no function", []string{"Q BEGIN", "Q SET LOCAL search_path = b", "Q SAVEPOINT s"}, ""},
		{"SET LOCAL", []string{"Q BEGIN", "Q SET LOCAL search_path = b", "Q SELECT f()"}, refused},
		{"SET", []string{"Q BEGIN", "Q SET search_path = b", "Q SELECT f()"}, refused},
		{"SET ROLE", []string{"Q BEGIN", "Q SET LOCAL ROLE b", "Q SELECT f()"}, refused},
		{"SET SCHEMA", []string{"Q BEGIN", "Q SET LOCAL SCHEMA 'b'", "Q SELECT f()"}, refused},
		{"one text", []string{"Q SET LOCAL search_path = b; SELECT f()"}, "another"},
		{"what may set anything", []string{"Q SELECT asks_path()"}, "another"},
	} {
		t.Run(row.name, func(t *testing.T) {
			p := newSharing(t)
			p.env.traits = lb.Traits{TypesByPath: true}
			compiled := &ConnState{path: loginPath}
			last := len(row.sent) - 1
			for i, line := range row.sent {
				p.unread = append(p.unread, clientMessage(t, line)...)
				p.client()
				if p.core.Requests().Conn.Slot == Primary {
					if suits := p.core.Suits(compiled); suits != (row.want != "another") {
						t.Fatalf("%s: suits %v", line, suits)
					} else if !suits {
						return
					}
					p.ids++
					p.core.Attach(Primary, Attachment{Backend: "h1", ID: p.ids, State: compiled})
					p.client()
				}
				if i < last {
					p.server(Primary, append(serverMessage(t, "C SET"), serverMessage(t, "Z T")...))
					p.client()
				}
			}
			report := p.report()
			if got := strings.Contains(report, "40001"); got != (row.want == refused) {
				t.Fatalf("refused %v:\n%s", got, report)
			}
			if row.want == "" {
				return
			}
			p.unread = clientMessage(t, "Q ROLLBACK")
			p.client()
			p.unread = clientMessage(t, "Q SELECT f()")
			p.client()
			if !p.core.Suits(compiled) {
				t.Error("a single statement behind it finds no connection that suits")
			}
			p.core.Attach(Primary, Attachment{Backend: "h1", ID: 9, State: compiled})
			p.client()
			p.server(Primary, append(serverMessage(t, "C SELECT 1"), serverMessage(t, "Z I")...))
			p.core.Settle()
			p.unread = clientMessage(t, "Q BEGIN")
			p.client()
			if p.core.Requests().Conn.Slot != Primary || p.core.Suits(compiled) {
				t.Error("the next transaction begins where it may have to be refused again")
			}
		})
	}
}
