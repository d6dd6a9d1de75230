package failover

import (
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// runScripts runs all scripts of TestDecide. It calls step with the position of each directive
// and the resulting State.
func runScripts(t *testing.T, step func(pos string, s *cluster.State)) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		s := &script{now: testStart}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s.run(t, d)
			step(d.Pos, &s.state)
			return d.Expected
		})
	})
}

// reword gives the text "reworded" to each code, until the test ends.
func reword(t *testing.T) {
	source, err := os.ReadFile("../internal/cluster/cause/codes.go")
	if err != nil {
		t.Fatal(err)
	}
	original := maps.Clone(cause.Wording)
	t.Cleanup(func() { cause.Wording = original })
	for _, m := range regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1) {
		if code := cause.Code(m[1]); code != cause.Quoted {
			cause.Wording[code] = "reworded"
		}
	}
}

// checkSameStates runs the scripts before and after a rewording, and checks that they lead to the same stored
// states. It calls check with each state of the second run.
func checkSameStates(t *testing.T, check func(pos string, s *cluster.State)) {
	encode := func(s *cluster.State) string {
		data, err := cluster.EncodeState(*s)
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	want := make(map[string]string)
	runScripts(t, func(pos string, s *cluster.State) { want[pos] = encode(s) })
	reword(t)
	runScripts(t, func(pos string, s *cluster.State) {
		got := encode(s)
		if got != want[pos] {
			t.Errorf("%s: the state is %s, want %s", pos, got, want[pos])
		}
		check(pos, s)
	})
}

// TestRewordingChangesNoDecision gives all causes the same text, by changing only cause.Wording. No decision and no
// stored state may change, and both the operator and the public must see the new text.
func TestRewordingChangesNoDecision(t *testing.T) {
	failovers := 0
	checkSameStates(t, func(pos string, s *cluster.State) {
		for _, e := range append(diagnosis.PublicState(s).Events, s.Events...) {
			if e.Kind != cluster.EventFailoverBegins {
				continue
			}
			if failovers++; e.Why() != "reworded" {
				t.Errorf("%s: the reason of the failover is %q, want the new text", pos, e.Why())
			}
		}
	})
	if failovers == 0 {
		t.Error("no script has a failover")
	}
}

// TestDecisionsArePublic checks that the status page shows the reasons of all events in the scripts. A reason needs
// a code for that, unless the frozen phrases of package public cover it.
func TestDecisionsArePublic(t *testing.T) {
	// foreign matches the error messages that the scripts invent for agents and servers, and the names of processes.
	foreign := regexp.MustCompile(`it did not work|its disk is full|its data_dir takes|too little space|use the DRBD disk|connection refused$`)
	checked := 0
	runScripts(t, func(pos string, s *cluster.State) {
		for i, e := range diagnosis.PublicState(s).Events {
			full, shown := s.Events[i].Text(), e.Cause.Or(e.Reason)
			if checked++; strings.Contains(shown, public.Hidden) && !foreign.MatchString(full) {
				t.Errorf("%s: %q is shown as %q, want all of it", pos, full, e.Text())
			}
		}
	})
	if checked < 100 {
		t.Errorf("the scripts have %d events, want at least 100", checked)
	}
}
