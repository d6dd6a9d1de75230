package core

import (
	"strings"
	"testing"
)

// TestNotifiedBehindFlush checks that a notification between two parts of a batch moves the second part to
// the primary, where the announced change is visible.
func TestNotifiedBehindFlush(t *testing.T) {
	p := newPlay(t)
	p.core.Begin(Start{Statements: NewStatements(), MaxStatements: 10})
	for _, sample := range [][2]string{{"choose", "h2"}, {"round", "9"}, {"lsn", "1"}, {"h2", "1"}} {
		p.env.set(t, sample[0], sample[1])
	}
	attach := func(slot Slot, id uint64) {
		p.core.Attach(slot, Attachment{Backend: "h2", ID: id, Server: uint64(slot)})
		p.take(nil)
		p.client()
	}
	send := func(lines ...string) string {
		for _, line := range lines {
			p.unread = append(p.unread, clientMessage(t, line)...)
		}
		p.client()
		return p.report()
	}
	answer := func(slot Slot, lines ...string) {
		for _, line := range lines {
			p.server(slot, serverMessage(t, line))
		}
		p.client()
		p.report()
	}
	send("Q LISTEN x")
	attach(Primary, 1)
	answer(Primary, "C LISTEN", "Z I")
	answer(Primary, "row listen", "C SELECT 1", "Z I")
	send("Q SELECT 1")
	attach(Standby, 2)
	answer(Standby, "T", "C SELECT 1", "Z I")
	send("P - SELECT x FROM t", "D S -", "H")
	attach(Standby, 3)
	answer(Standby, "1", "t", "n", "Z I")
	p.env.set(t, "mark", "20") // no standby is known to have replayed the announced change
	answer(Primary, "A")
	if got := send("B - -", "E - 0", "S"); strings.Contains(got, "standby< B") || !strings.Contains(got, "primary< P") {
		t.Errorf("the batch does not move to the primary:\n%s", got)
	}
}
