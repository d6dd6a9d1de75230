package session

import (
	"strings"
	"testing"
)

// TestFirstTransactionWaits checks that only a session's first transaction waits for a standby, although an earlier
// read has already waited.
func TestFirstTransactionWaits(t *testing.T) {
	p := newPlay(t)
	p.core.Begin(Start{FirstReadWaits: true})
	p.env.set(t, "choose", "h2")
	p.env.set(t, "until-write", "")
	p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Server: 1})
	p.take(nil)
	for i, step := range []struct {
		sql, responses string
		waits          bool
	}{
		{"SHOW search_path", "C SHOW,Z I", false},
		{"SELECT 1", "C SELECT 1,Z I", true},
		{"BEGIN", "", false},
		{"SELECT 2", "C BEGIN,Z T,C SELECT 1,Z T", true},
		{"COMMIT", "C COMMIT,Z I", false},
		{"BEGIN", "", false},
		{"SELECT 3", "C BEGIN,Z T,C SELECT 1,Z T", false},
	} {
		p.unread = append(p.unread, clientMessage(t, "Q "+step.sql)...)
		p.client()
		if got := p.report(); strings.Contains(got, "waits for a sample") != step.waits {
			t.Fatalf("step %d (%s) waits: %v, want %v\n%s", i, step.sql, !step.waits, step.waits, got)
		}
		p.core.StopWaiting()
		p.take(nil)
		for line := range strings.FieldsFuncSeq(step.responses, func(r rune) bool { return r == ',' }) {
			p.client()
			p.server(Primary, serverMessage(t, line))
		}
		p.report()
	}
}
