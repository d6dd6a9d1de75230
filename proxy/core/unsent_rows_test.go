package core

import (
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestUnreadRows checks that a read is replayed on the primary if the standby shuts down between a row and
// its CommandComplete. The row arrives together with the error, so the client has not received it.
func TestUnreadRows(t *testing.T) {
	p := newPlay(t)
	step := func(cmd, input string) string {
		cmd, args, _ := strings.Cut(cmd, " ")
		d := &datadriven.TestData{Cmd: cmd, Input: input}
		for arg := range strings.FieldsSeq(args) {
			key, value, _ := strings.Cut(arg, "=")
			d.CmdArgs = append(d.CmdArgs, datadriven.CmdArg{Key: key, Vals: []string{value}})
		}
		return p.command(t, d)
	}
	step("env choose=h2 round=1 lsn=1 h2=1", "")
	step("attach primary", "")
	step("client", "Q SELECT x FROM t")
	step("attach standby", "")
	if got, want := step("standby", "T\nD 1\nD 2\nFATAL 57P01"), "client< T\n"; got != want {
		t.Errorf("after the standby's end: got %q, want %q", got, want)
	}
	if got, want := step("lost standby", ""), "primary< Q SELECT x FROM t\n"; got != want {
		t.Errorf("after the loss: got %q, want %q", got, want)
	}
	if got, want := step("primary", "T\nD 1\nD 2\nC SELECT 2\nZ I"), "client< D 1\nclient< D 2\nclient< C SELECT 2\nclient< Z I\n"; got != want {
		t.Errorf("the primary's answer: got %q, want %q", got, want)
	}
}
