package core

import (
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestResultBegunInPipeline checks that the rows of an answered batch do not count for the next one, even if the pipeline
// cannot be repeated. Otherwise the proxy would not blame that batch for a crash.
func TestResultBegunInPipeline(t *testing.T) {
	p := newPlay(t)
	p.command(t, &datadriven.TestData{Cmd: "attach", CmdArgs: []datadriven.CmdArg{{Key: "primary"}}})
	p.command(t, &datadriven.TestData{Cmd: "client", Input: "Q DELETE FROM t RETURNING 1\nQ SELECT 1 FROM t"})
	for _, step := range []struct {
		response string
		begun    bool
	}{{"D 1", true}, {"C DELETE 1\nZ I", false}, {"D 1", true}} {
		if p.command(t, &datadriven.TestData{Cmd: "primary", Input: step.response}); p.core.ResultBegun() != step.begun {
			t.Errorf("ResultBegun = %t after %q", !step.begun, step.response)
		}
	}
}
