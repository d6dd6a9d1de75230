package core

import (
	"fmt"
	"strings"
	"testing"
)

// TestFirstReadsWait checks which of a new session's reads wait for a standby that is not known to have caught up.
// Every wait times out.
func TestFirstReadsWait(t *testing.T) {
	const transaction = "BEGIN; SELECT 1; COMMIT"
	for name, c := range map[string]struct {
		script, want string
		readBefore   bool   // the session's first read is over, and has not timed out
		written      uint64 // see Env.LastWrite
	}{
		"the first read":                {script: "SELECT 1; SELECT 2", want: "[SELECT 1]"},
		"the first transaction":         {script: transaction + "; BEGIN; SELECT 2", want: "[SELECT 1]", readBefore: true},
		"a transaction after a wait":    {script: "SELECT 0; " + transaction, want: "[SELECT 0]"},
		"a write that has completed":    {script: transaction, want: "[SELECT 1]", written: 1},
		"a write that is still running": {script: transaction, want: "[]", written: InFlight},
	} {
		p := newPlay(t)
		p.core.Begin(Start{FirstReadWaits: true, Written: true})
		p.core.router.readPosition.firstRead, p.core.router.readPosition.primaryReads = !c.readBefore, 0
		p.env.choose, p.env.untilWrite, p.env.written = "h2", true, c.written
		p.core.Attach(Primary, Attachment{Backend: "h1", ID: 1, Server: 1})
		p.take(nil)
		var waited []string
		for sql := range strings.SplitSeq(c.script, "; ") {
			p.unread = append(p.unread, clientMessage(t, "Q "+sql)...)
			if p.client(); p.core.Requests().Sample {
				waited = append(waited, sql)
			}
			p.core.StopWaiting()
			p.take(nil)
			for p.client(); p.core.exchange.conn(Primary).pending() > 0; p.client() {
				status := "Z I"
				if p.core.exchange.status() != 'I' && sql != "COMMIT" {
					status = "Z T"
				}
				p.server(Primary, append(serverMessage(t, "C "+sql), serverMessage(t, status)...))
			}
		}
		if got := fmt.Sprint(waited); got != c.want {
			t.Errorf("%s: the reads %s waited, want %s", name, got, c.want)
		}
	}
}
