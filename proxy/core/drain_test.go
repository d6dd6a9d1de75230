package core

import (
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestDrainKeepsReplayWaiting checks that a read whose retry is waiting asks for another connection when a drain takes
// its own. A script cannot show this, because it calls Core.Client after every step.
func TestDrainKeepsReplayWaiting(t *testing.T) {
	p := newPlay(t)
	p.env.set(t, "choose", "h2")
	p.env.set(t, "confirms", "1")
	for _, step := range [][2]string{
		{"client", "Q SELECT 1"}, {"attach standby"}, {"standby", "C SELECT 1\nZ I"}, {"client", "Q SELECT 1 FROM t"}, {"lost standby"}, {"attach primary"},
	} {
		command, slot, _ := strings.Cut(step[0], " ")
		p.command(t, &datadriven.TestData{Cmd: command, CmdArgs: []datadriven.CmdArg{{Key: slot}}, Input: step[1]})
	}
	if !p.core.exchange.replayPending() {
		t.Fatal("the retry was sent, want it to wait for the visibility check")
	}
	p.core.SetDraining(true)
	if got := p.core.Requests().Conn.Slot; got != Primary {
		t.Errorf("requested connection = %v, want primary", got)
	}
}
